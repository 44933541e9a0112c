//! The errors that end the kubelet.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("container runtime {endpoint}: {error}")]
    Runtime { endpoint: String, error: String },
    #[error(
        "the container runtime at {endpoint} does not serve CRI v1. Docker's containerd.io package switches it off: \
         remove \"cri\" from disabled_plugins in /etc/containerd/config.toml and restart containerd. If it is not \
         listed there, `ctr plugins ls` shows why it failed; containerd must be 1.6 or newer"
    )]
    CriUnavailable { endpoint: String },
    #[error("{0}")]
    Machine(#[from] std::io::Error),
    #[error("{0}")]
    Preflight(String),
    #[error("the kubelet's server: {0}")]
    Tls(String),
    #[error("no address for this node: give its IP")]
    Address,
    #[error("--kubeconfig is missing")]
    Kubeconfig,
    #[error("{0}")]
    Api(#[from] api_client::Error),
}

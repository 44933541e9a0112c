//! The flags that are passed on to the parts. [`crate::parts`] checks them.

use std::path::{Path, PathBuf};

use clap::Args;

use super::{cloud, wireguard};
use crate::yaml::{self, Node};

/// The value name of lists that the configuration file may also give as a mapping.
pub(crate) const PAIR: &str = "NAME=VALUE";

/// The content of the YAML file that a flag names. The configuration file may have it inline.
#[derive(Clone, Debug)]
pub struct Document(pub Node);

fn document(path: &str) -> Result<Document, String> {
    yaml::read(Path::new(path)).map(Document).map_err(|error| format!("{error:#}"))
}

/// The settings of the parts that run on every node.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct NodePartOptions {
    /// A file with KubeletConfiguration fields.
    #[arg(long, env = "RUDDER_KUBELET_CONFIG", value_name = "FILE", value_parser = document)]
    pub kubelet_config: Option<Document>,

    /// A label that the node registers with. May be repeated.
    #[arg(long, env = "RUDDER_NODE_LABEL", value_name = PAIR, value_delimiter = ',')]
    pub node_label: Vec<String>,

    /// A taint that the node registers with, as in dedicated=db:NoSchedule. May be repeated.
    #[arg(long, env = "RUDDER_NODE_TAINT", value_name = "TAINT", value_delimiter = ',')]
    pub node_taint: Vec<String>,

    /// A kube-proxy flag, as in masquerade-all=true. May be repeated.
    #[arg(long, env = "RUDDER_PROXY_ARG", value_name = PAIR, value_delimiter = ' ', allow_hyphen_values = true)]
    pub proxy_arg: Vec<String>,

    /// Kubernetes feature gates for all parts on this machine, as in Name=true.
    #[arg(long, env = "RUDDER_FEATURE_GATES", value_name = PAIR, value_delimiter = ',')]
    pub feature_gates: Vec<String>,

    /// A file with registry mirrors, credentials and TLS settings.
    #[arg(long, env = "RUDDER_REGISTRIES", value_name = "FILE", value_parser = document)]
    pub registries: Option<Document>,

    /// A directory of image archives, which are imported and never cleaned up. [default: images in --data-dir]
    #[arg(long, env = "RUDDER_IMAGES_DIR", value_name = "DIRECTORY")]
    pub images_dir: Option<PathBuf>,

    #[command(flatten)]
    pub cloud: cloud::Options,
}

/// The settings of the parts that run on servers.
#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct ServerPartOptions {
    /// A kube-apiserver flag, as in oidc-client-id=kubernetes. May be repeated.
    #[arg(long, env = "RUDDER_APISERVER_ARG", value_name = PAIR, value_delimiter = ' ', allow_hyphen_values = true)]
    pub apiserver_arg: Vec<String>,

    /// A kube-controller-manager flag, as in node-monitor-grace-period=20s. May be repeated.
    #[arg(
        long,
        env = "RUDDER_CONTROLLER_MANAGER_ARG",
        value_name = PAIR,
        value_delimiter = ' ',
        allow_hyphen_values = true
    )]
    pub controller_manager_arg: Vec<String>,

    /// A kube-scheduler flag, as in config=/etc/rudder/scheduler.yaml. May be repeated.
    #[arg(long, env = "RUDDER_SCHEDULER_ARG", value_name = PAIR, value_delimiter = ' ', allow_hyphen_values = true)]
    pub scheduler_arg: Vec<String>,

    /// A flag of the embedded store, as in quota-backend-bytes=8589934592. May be repeated.
    #[arg(long, env = "RUDDER_STORE_ARG", value_name = PAIR, value_delimiter = ' ', allow_hyphen_values = true)]
    pub store_arg: Vec<String>,

    /// A directory of manifests, which are applied and kept applied.
    #[arg(long, env = "RUDDER_MANIFESTS_DIR", value_name = "DIRECTORY", default_value = "/etc/rudder/manifests")]
    pub manifests_dir: PathBuf,

    #[command(flatten)]
    pub built_ins: crate::built_ins::Options,

    #[command(flatten)]
    pub wireguard: wireguard::Options,
}

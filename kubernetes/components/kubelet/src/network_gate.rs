//! Lets the node's network delay a pod's containers, so that a NetworkPolicy applies from their first packet.

use std::{fmt, sync::Arc, time::Duration};

use api_types::core::Pod;
use futures::future::BoxFuture;

/// After this time the pod's status says what it waits for, and the kubelet tries again.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("the node has not applied the pod's network policies yet")]
pub(crate) struct GateTimeout;

#[derive(Clone)]
pub struct NetworkGate(Arc<dyn Fn(&Pod, &[String]) -> BoxFuture<'static, ()> + Send + Sync>);

impl NetworkGate {
    /// `wait` gets a pod and the addresses of its sandbox before each of its containers is created. It is not called
    /// for pods on the host network.
    pub fn new<F>(wait: impl Fn(&Pod, &[String]) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self(Arc::new(move |pod, addresses| Box::pin(wait(pod, addresses))))
    }

    pub(crate) async fn pass(&self, pod: &Pod, addresses: &[String]) -> Result<(), GateTimeout> {
        tokio::time::timeout(TIMEOUT, self.0(pod, addresses)).await.map_err(|_| GateTimeout)
    }
}

impl fmt::Debug for NetworkGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NetworkGate")
    }
}

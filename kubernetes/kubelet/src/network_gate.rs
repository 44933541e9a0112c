//! Lets the node's network hold back a pod's containers, so that a NetworkPolicy holds from their first packet.

use std::{fmt, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use schema::Object;

/// After this time the pod's status says what it waits for, and the kubelet asks again.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct NetworkGate(Arc<dyn Fn(&Object, &[String]) -> BoxFuture<'static, ()> + Send + Sync>);

impl NetworkGate {
    /// `wait` gets a pod and the addresses of its sandbox before each of its containers is created. Pods on the host's
    /// network do not pass the gate.
    pub fn new<F>(wait: impl Fn(&Object, &[String]) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self(Arc::new(move |pod, addresses| Box::pin(wait(pod, addresses))))
    }

    pub(crate) async fn pass(&self, pod: &Object, addresses: &[String]) -> Result<(), String> {
        let passed = tokio::time::timeout(PATIENCE, self.0(pod, addresses)).await;
        passed.map_err(|_| "the node has not applied the pod's network policies yet".into())
    }
}

impl fmt::Debug for NetworkGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NetworkGate")
    }
}

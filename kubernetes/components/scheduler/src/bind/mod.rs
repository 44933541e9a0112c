//! The binding cycle of an assumed pod: its devices and volumes first (PreBind), then the pod itself (Bind).

mod claim_waiters;
mod claims;
mod quorum;
pub mod status;
mod volumes;

use std::{sync::Arc, time::Duration};

use api_client::{Client, EventRecorder};
use api_types::{
    ApiObject, RawJson, Str,
    core::{Binding, ObjectReference, Pod},
    meta::ObjectMeta,
};
pub use claim_waiters::ClaimWaiters;
pub use claims::{ClaimBinder, release_left_over};
pub use quorum::Quorum;
use tokio::{
    sync::{OwnedSemaphorePermit, SetOnce},
    time::{sleep, timeout},
};
pub use volumes::VolumeBinder;

use crate::{
    cache::{ClaimBinding, VolumeBindings},
    extender::{Extender, ExtenderError},
    framework::ObjectKey,
};

/// How long, and how often, the pod is read after a Binding without a clear response. A stop waits for this.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);
const CONFIRM_RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("running PreBind plugin \"VolumeBinding\": {0}")]
    Volumes(#[from] volumes::Error),
    #[error("running PreBind plugin \"DynamicResources\": {0}")]
    Claims(#[from] claims::Error),
    #[error("too many other pods of the gang did not get their volumes or devices")]
    Gang,
    #[error("the binding was cancelled: {0}")]
    Cancelled(&'static str),
    #[error(transparent)]
    Extender(#[from] ExtenderError),
    #[error("running Bind plugin \"DefaultBinder\": {0}")]
    DefaultBinder(#[from] api_client::Error),
}

/// Ends a pod's wait for volumes and devices. It holds the reason, or `None` if the wait has ended first.
#[derive(Default)]
pub struct Cancellation(SetOnce<Option<&'static str>>);

impl Cancellation {
    /// Returns false if it is too late, so that the pod may be bound.
    pub fn cancel(&self, reason: &'static str) -> bool {
        self.decide(Some(reason)).is_some()
    }

    fn decide(&self, reason: Option<&'static str>) -> Option<&'static str> {
        let _ = self.0.set(reason);
        self.0.get().copied().flatten()
    }

    async fn run(&self, wait: impl Future<Output = Result<(), BindError>>) -> Result<(), BindError> {
        tokio::select! {
            biased;
            _ = self.0.wait() => {}
            result = wait => result?,
        }
        self.decide(None).map_or(Ok(()), |reason| Err(BindError::Cancelled(reason)))
    }
}

/// The steps before the Binding, for a pod with claims, unbound volumes or a gang.
pub struct PreBind {
    pub claims: ClaimBinder,
    pub volumes: VolumeBinder,
    pub quorum: Option<Arc<Quorum>>,
    pub recorder: EventRecorder,
    pub cancellation: Arc<Cancellation>,
}

impl PreBind {
    /// The write `permit` is given back before the waiting begins, which may take minutes.
    pub async fn run(
        mut self: Box<Self>,
        claims: &[ClaimBinding],
        volumes: &VolumeBindings,
        node_name: &str,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<(), BindError> {
        let reserved = self.claims.reserve(claims).await;
        drop(permit);
        let prepare = self.cancellation.run(async {
            reserved?;
            if !volumes.is_empty() {
                self.volumes.bind(volumes).await?;
            }
            Ok(self.claims.wait_for_devices(&self.recorder, node_name).await?)
        });
        let result = match &self.quorum {
            None => prepare.await,
            Some(quorum) => {
                let result = tokio::select! {
                    biased;
                    result = prepare => result,
                    () = quorum.missed() => Err(BindError::Gang),
                };
                quorum.report(result.is_ok());
                if result.is_ok() && !quorum.is_reached().await { Err(BindError::Gang) } else { result }
            }
        };
        if result.is_err() {
            self.claims.roll_back().await;
        }
        result
    }
}

/// Publishes the node of a pod that may wait in PreBind for minutes. An autoscaler then keeps that node, and the next
/// scheduler keeps the pod's place on it. The binding does not depend on this write.
pub async fn publish_nomination(client: &Client, pod: &Pod, node_name: &str) {
    let patch = status::nominated(pod, node_name);
    if let Err(error) = client.api::<Pod>().patch_status(pod.namespace(), pod.name(), &patch).await {
        tracing::info!(pod = %ObjectKey::of(pod), %error, "failed to set the nominated node");
    }
}

/// Creates the pod's Binding, or has the extender do it.
pub async fn bind_pod(
    client: &Client,
    extender: Option<&Extender>,
    pod: &Pod,
    node_name: &Str,
) -> Result<(), BindError> {
    if let Some(extender) = extender {
        // Boxing keeps this rare case out of the size of every binding task.
        match Box::pin(extender.bind_pod(pod, node_name)).await {
            Err(error) if extender.is_ignorable => tracing::warn!(%error, "binding the pod without the extender"),
            result => return Ok(result?),
        }
    }
    let binding = Binding {
        metadata: ObjectMeta { uid: pod.metadata.uid.clone(), ..ObjectMeta::named(pod.namespace(), pod.name()) },
        target: ObjectReference { kind: "Node".into(), name: node_name.clone(), ..ObjectReference::default() },
        ..Binding::default()
    };
    let sent =
        client.api::<Pod>().create_subresource::<RawJson>(pod.namespace(), pod.name(), "binding", &binding).await;
    let Err(error) = sent else { return Ok(()) };
    // The Binding may have been stored. Forgetting the pod now would give its place on the node to another.
    let is_unclear = error.code().is_none_or(|code| code >= 500);
    if is_unclear && Box::pin(timeout(CONFIRM_TIMEOUT, is_bound_to(client, pod, node_name))).await == Ok(true) {
        return Ok(());
    }
    Err(error.into())
}

/// Asks the API server until it answers.
async fn is_bound_to(client: &Client, pod: &Pod, node_name: &Str) -> bool {
    loop {
        match client.api::<Pod>().get(pod.namespace(), pod.name()).await {
            Ok(live) => return live.uid() == pod.uid() && live.spec.node_name == *node_name,
            Err(error) if error.is_not_found() => return false,
            Err(_) => sleep(CONFIRM_RETRY).await,
        }
    }
}

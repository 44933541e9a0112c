//! The binding cycle of an assumed pod: its volumes first (PreBind), then the pod itself (Bind).

pub mod status;
mod volumes;

use api_client::Client;
use api_types::{
    ApiObject, RawJson, Str,
    core::{Binding, ObjectReference, Pod},
    meta::ObjectMeta,
};
pub use volumes::VolumeBinder;

use crate::extender::{Extender, ExtenderError};

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error("running PreBind plugin \"VolumeBinding\": {0}")]
    Volumes(#[from] volumes::Error),
    #[error(transparent)]
    Extender(#[from] ExtenderError),
    #[error("running Bind plugin \"DefaultBinder\": {0}")]
    DefaultBinder(#[from] api_client::Error),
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
        return Ok(Box::pin(extender.bind_pod(pod, node_name)).await?);
    }
    let binding = Binding {
        metadata: ObjectMeta { uid: pod.metadata.uid.clone(), ..ObjectMeta::named(pod.namespace(), pod.name()) },
        target: ObjectReference { kind: "Node".into(), name: node_name.clone(), ..ObjectReference::default() },
        ..Binding::default()
    };
    client.api::<Pod>().create_subresource::<RawJson>(pod.namespace(), pod.name(), "binding", &binding).await?;
    Ok(())
}

//! RuntimeClass handlers, and checks for features that only some runtimes have.

use api_types::{core::Pod, node::RuntimeClass};
use tonic::Status;

use crate::{
    host::Host,
    runtime::{RpcError, cri},
};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to get RuntimeClass {name}: {source}")]
    RuntimeClass { name: String, source: api_client::Error },
    #[error("{}", .0.message())]
    RuntimeStatus(#[source] Status),
    #[error(transparent)]
    Rpc(RpcError),
    #[error("can't set `spec.hostUsers: false`, runtime does not support user namespaces")]
    UserNamespaces,
    #[error("can't set `spec.hostUsers: false`, RuntimeClass handler \"{0}\" does not support user namespaces")]
    HandlerUserNamespaces(String),
    #[error("lifecycle.stopSignal is not supported by the container runtime")]
    StopSignal,
}

/// The handler of the pod's RuntimeClass. It is empty for the runtime's default.
pub async fn handler(host: &Host, pod: &Pod) -> Result<String, Error> {
    let Some(name) = pod.spec.runtime_class_name.as_ref().and_then(|name| name.non_empty()) else {
        return Ok(String::new());
    };
    let class = host.client.api::<RuntimeClass>().get("", name).await;
    class.map(|class| class.handler.into()).map_err(|source| Error::RuntimeClass { name: name.into(), source })
}

/// A runtime that does not list the handler has no features for it.
pub async fn of_handler(host: &Host, handler: &str) -> Result<cri::RuntimeHandlerFeatures, Error> {
    let status = host.runtime.status().await.map_err(Error::RuntimeStatus)?;
    let listed = status.runtime_handlers.into_iter().find(|listed| listed.name == handler);
    Ok(listed.and_then(|listed| listed.features).unwrap_or_default())
}

pub async fn check_user_namespaces(host: &Host, handler: &str) -> Result<(), Error> {
    match (of_handler(host, handler).await?.user_namespaces, handler) {
        (true, _) => Ok(()),
        (false, "") => Err(Error::UserNamespaces),
        (false, handler) => Err(Error::HandlerUserNamespaces(handler.into())),
    }
}

/// A runtime does not announce support for `stopSignal`; one that has it shows the signal in the container's status.
/// Otherwise the new container is removed.
pub async fn check_stop_signal(host: &Host, id: &str, signal: i32) -> Result<(), Error> {
    let rpc = |status| Error::Rpc(RpcError(status));
    if signal == 0 || host.runtime.container_status(id).await.map_err(rpc)?.stop_signal == signal {
        return Ok(());
    }
    host.runtime.remove_container(id).await.map_err(rpc)?;
    Err(Error::StopSignal)
}

//! Registers the plugin behind one socket, and deregisters it when the socket is gone.

use std::{path::Path, sync::Arc, time::Duration};

use ::host::backoff::Backoff;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use tracing::{debug, info, warn};

use super::{
    Handler, Plugin,
    api::{InfoRequest, RegistrationStatus, registration_client::RegistrationClient},
    connect,
};
use crate::runtime::rpc_text;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Short, because a socket appears a moment before its plugin listens on it.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(120);
/// The failure that is logged as a warning.
const REPORTED_FAILURE: u32 = 5;

/// The handlers by plugin type.
pub type Handlers = Vec<(&'static str, Arc<dyn Handler>)>;

/// Returns after `removed` is cancelled. A handler's call is never interrupted.
pub async fn follow(socket: &Path, handlers: &Handlers, removed: CancellationToken) {
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    let mut failures = 0_u32;
    let tracker = ::host::failures::Tracker::new("kubelet plugins");
    while !removed.is_cancelled() {
        match register(socket, handlers, &removed).await {
            Ok((handler, plugin)) => {
                tracker.succeeded();
                info!(plugin = plugin.name, socket = %socket.display(), "plugin registered");
                removed.cancelled().await;
                handler.deregister(&plugin).await;
                return info!(plugin = plugin.name, socket = %socket.display(), "plugin deregistered");
            }
            Err(error) if failures == REPORTED_FAILURE => {
                warn!(error, socket = %socket.display(), "cannot register a plugin, retrying");
                let socket = socket.display();
                tracker.failed(format!("{socket} is not registered; delete it if its plugin is gone: {error}"));
            }
            Err(error) => debug!(error, socket = %socket.display(), "cannot register a plugin"),
        }
        removed.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await;
        failures = failures.saturating_add(1);
    }
}

async fn register<'a>(
    socket: &Path,
    handlers: &'a Handlers,
    removed: &CancellationToken,
) -> Result<(&'a dyn Handler, Plugin), String> {
    let mut client = RegistrationClient::new(connect(socket));
    let info = call("GetInfo", client.get_info(InfoRequest {}), removed).await?;
    let endpoint = if info.endpoint.is_empty() { socket.to_owned() } else { info.endpoint.into() };
    let plugin = Plugin { name: info.name, endpoint, versions: info.supported_versions };
    let registered = match handlers.iter().find(|(kind, _)| *kind == info.r#type) {
        Some((_, handler)) => match handler.register(&plugin).await {
            Ok(()) => Ok(handler.as_ref()),
            Err(error) => Err(format!("RegisterPlugin error -- plugin registration failed with err: {error}")),
        },
        None => Err(format!("RegisterPlugin error -- no handler registered for plugin type: {}", info.r#type)),
    };
    let error = registered.as_ref().err().cloned().unwrap_or_default();
    let status = RegistrationStatus { plugin_registered: registered.is_ok(), error };
    let notified = call("NotifyRegistrationStatus", client.notify_registration_status(status), removed).await;
    let handler = registered?;
    if let Err(error) = notified {
        handler.deregister(&plugin).await;
        return Err(error);
    }
    Ok((handler, plugin))
}

async fn call<T>(
    method: &str,
    response: impl Future<Output = Result<Response<T>, Status>>,
    removed: &CancellationToken,
) -> Result<T, String> {
    match removed.run_until_cancelled(tokio::time::timeout(CALL_TIMEOUT, response)).await {
        Some(Ok(Ok(response))) => Ok(response.into_inner()),
        Some(Ok(Err(status))) => Err(format!("{method}: {}", rpc_text(&status))),
        Some(Err(_)) => Err(format!("{method}: no response in {CALL_TIMEOUT:?}")),
        None => Err("the socket was removed".into()),
    }
}

//! Plugin registration. A CSI driver, DRA driver or device plugin creates a socket below `plugins_registry`; the
//! kubelet asks it for its type and name, and passes it to the [`Handler`] of that type until the socket is removed.
//!
//! | file | job |
//! |---|---|
//! | `watcher` | finds the sockets, and keeps one task for each |
//! | `registration` | that task: the calls to the plugin and to its handler |

mod registration;
#[cfg(test)]
mod tests;
mod watcher;

#[allow(clippy::all, reason = "generated")]
pub mod api {
    tonic::include_proto!("pluginregistration");
}

use std::{
    io,
    path::{Path, PathBuf},
};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

pub use watcher::run;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plugin {
    pub name: String,
    /// The socket of the plugin's own service.
    pub endpoint: PathBuf,
    pub versions: Vec<String>,
}

/// The user of one type of plugin. Calls for one socket come in order. Calls for different sockets are concurrent, also
/// for the same name, as in a rolling update.
pub trait Handler: Send + Sync {
    /// Validates and registers the plugin. An error is sent to the plugin, and the call is repeated with backoff.
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>>;

    /// Called once after each successful `register`, unless the kubelet stops first.
    fn deregister<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, ()>;
}

/// A channel to a plugin's socket. It connects on the first call, and again after the plugin has restarted.
pub fn connect(socket: &Path) -> Channel {
    let socket = socket.to_owned();
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { Ok::<_, io::Error>(TokioIo::new(UnixStream::connect(socket).await?)) }
    }))
}

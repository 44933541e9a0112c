//! A gRPC client for local plugins on Unix sockets: KMS plugins, external token signers and egress proxies.

use std::{path::PathBuf, time::Duration};

use http::{Uri, uri::PathAndQuery};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tonic::{
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

/// h2 closes a connection whose unread small frames take more memory than half of this window. With this size, a slow
/// reader's stream window fills first.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// Why a gRPC call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    #[error(transparent)]
    Method(#[from] http::uri::InvalidUri),
    #[error(transparent)]
    Status(Box<tonic::Status>),
    #[error("context deadline exceeded")]
    Timeout,
}

/// A channel that connects on first use and reconnects after the plugin restarts.
pub struct Socket(Channel);

/// The path of a socket. `@name` is an abstract socket.
pub fn address(name: &str) -> PathBuf {
    name.strip_prefix('@').map_or_else(|| name.to_owned(), |name| format!("\0{name}")).into()
}

impl Socket {
    pub fn new(name: &str) -> Socket {
        let path = address(name);
        let connector = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://localhost").initial_connection_window_size(CONNECTION_WINDOW);
        Socket(endpoint.connect_with_connector_lazy(connector))
    }

    /// Returns a client that is ready for one call.
    pub async fn client(&self) -> Result<Grpc<Channel>, CallError> {
        let mut client = Grpc::new(self.0.clone());
        client.ready().await?;
        Ok(client)
    }

    /// Makes a unary call. `method` has the form `/package.Service/Method`.
    pub async fn ask<Q, A>(&self, method: &str, request: Q, timeout: Duration) -> Result<A, CallError>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        let path = PathAndQuery::try_from(method)?;
        let response = async {
            let mut client = self.client().await?;
            let response = client.unary(tonic::Request::new(request), path, ProstCodec::<Q, A>::default()).await;
            response.map(tonic::Response::into_inner).map_err(|status| CallError::Status(Box::new(status)))
        };
        let response = tokio::time::timeout(timeout, response).await;
        response.unwrap_or(Err(CallError::Timeout))
    }
}

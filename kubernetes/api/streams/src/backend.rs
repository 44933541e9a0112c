//! Requests to the backend: a kubelet, a container runtime, a pod or a service.

use http::{HeaderMap, HeaderValue, Request, Response, header, request::Parts};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::debug;

use crate::{Body, BoxError, body::empty};

/// The header that negotiates the stream protocol on top of SPDY.
pub const PROTOCOL_VERSION: &str = "x-stream-protocol-version";

pub async fn send<C>(request: Request<Body>, connection: C) -> Result<Response<Incoming>, BoxError>
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, driver) = hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
    tokio::spawn(async move {
        if let Err(error) = driver.with_upgrades().await {
            debug!(%error, "proxied connection ended");
        }
    });
    Ok(sender.send_request(request).await?)
}

/// Builds the SPDY upgrade request for the backend from the client's WebSocket request.
pub fn spdy_request(parts: &Parts, protocols: &[String]) -> Result<Request<Body>, BoxError> {
    let mut headers: HeaderMap = parts.headers.clone();
    for name in [header::SEC_WEBSOCKET_KEY, header::SEC_WEBSOCKET_PROTOCOL, header::SEC_WEBSOCKET_VERSION] {
        headers.remove(name);
    }
    headers.remove(header::SEC_WEBSOCKET_EXTENSIONS);
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("SPDY/3.1"));
    headers.remove(PROTOCOL_VERSION);
    for protocol in protocols {
        headers.append(PROTOCOL_VERSION, HeaderValue::from_str(protocol)?);
    }
    let mut request = Request::post(parts.uri.clone()).body(empty())?;
    *request.headers_mut() = headers;
    Ok(request)
}

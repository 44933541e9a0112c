//! Proxies one request over a dedicated connection.

use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tracing::debug;

use crate::{Body, BoxError, Streams, backend::send, exec, relay::relay, tunnel, websocket};

/// Hop-by-hop headers, which a proxy must not forward.
const HOP_BY_HOP_HEADERS: [&str; 7] =
    ["connection", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"];

/// Sends the request over `connection` and returns the response. An upgraded connection is relayed until either side
/// closes it. The request's URI must already be the backend's. `streams` is set for exec and attach.
pub async fn forward<C>(
    mut request: Request<Body>,
    connection: C,
    streams: Option<Streams>,
) -> Result<Response<Body>, BoxError>
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    if !request.headers().contains_key(header::HOST) {
        let host = request.uri().host().unwrap_or("localhost").to_owned();
        request.headers_mut().insert(header::HOST, HeaderValue::from_str(&host)?);
    }
    let Some(client) = upgrade_of(&mut request) else {
        HOP_BY_HOP_HEADERS.iter().for_each(|name| drop(request.headers_mut().remove(*name)));
        let mut response = send(request, connection).await?;
        HOP_BY_HOP_HEADERS.iter().for_each(|name| drop(response.headers_mut().remove(*name)));
        return Ok(response.map(|body| body.map_err(BoxError::from).boxed_unsync()));
    };

    if websocket::is_requested(request.headers()) {
        if let Some(streams) = streams
            && websocket::offers(request.headers(), exec::PROTOCOL)
        {
            return exec::translate(request, client, connection, streams);
        }
        if tunnel::is_requested(request.headers()) {
            return tunnel::open(request, client, connection).await;
        }
    }
    let mut response = send(request, connection).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let server = hyper::upgrade::on(&mut response);
        tokio::spawn(async move {
            if let Err(error) = join(client, server).await {
                debug!(%error, "upgraded connection ended");
            }
        });
    }
    Ok(response.map(|body| body.map_err(BoxError::from).boxed_unsync()))
}

async fn join(client: OnUpgrade, server: OnUpgrade) -> Result<(), BoxError> {
    let (client, server) = tokio::try_join!(client, server)?;
    Ok(relay(TokioIo::new(client), TokioIo::new(server)).await?)
}

/// The client's pending upgrade, or `None` if this is not an upgrade request.
fn upgrade_of(request: &mut Request<Body>) -> Option<OnUpgrade> {
    request.headers().contains_key(header::UPGRADE).then(|| hyper::upgrade::on(request))
}

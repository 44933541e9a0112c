//! The path at which a worker offers a way to its kubelet, in case this server cannot dial it.
//!
//! | method | bodies |
//! |---|---|
//! | GET | the response has a `c` for each connection that is wanted, and a final `d` once a direct dial works |
//! | POST | the two directions of one such connection, over which the server runs its usual TLS |
//!
//! Neither side names a node or an address: the client certificate says whose kubelet it is.

use std::{future::ready, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, StreamExt as _},
};
use http::{Method, Request, Response};
use http_body_util::{BodyDataStream, StreamBody};
use hyper::body::Frame;
use tokio_util::io::{ReaderStream, StreamReader};
use tower::util::BoxCloneSyncService;

use super::{
    body::{self, Body, BoxError},
    state::Server,
    subresources::kubelet::Kubelet,
};
use crate::{api::User, authorization::node::node_name};

pub const PATH: &str = "/rudder/tunnel/v1";
const CALL: &[u8] = b"c";
const DIRECT: &[u8] = b"d";
const BUFFER_BYTES: usize = 32 << 10;
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(250);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Expects the authenticated node in the request's extensions.
pub fn service(server: Arc<Server>) -> BoxCloneSyncService<Request<Body>, Response<Body>, BoxError> {
    BoxCloneSyncService::new(tower::service_fn(move |request| ready(Ok::<_, BoxError>(serve(&server, request)))))
}

fn serve(server: &Arc<Server>, request: Request<Body>) -> Response<Body> {
    let (parts, incoming) = request.into_parts();
    let closed = server.registry.stopping.child_token();
    let chunks: BoxStream<'static, io::Result<Bytes>> = match parts.extensions.get::<User>().and_then(node_name) {
        Some(node) if parts.method == Method::GET => {
            let reached: BoxFuture<'static, ()> = Box::pin(reached_directly(server.clone(), node.to_owned()));
            let calls = server.tunnels.open(node, closed.clone()).map(|()| Bytes::from_static(CALL));
            calls.take_until(reached).chain(stream::iter([Bytes::from_static(DIRECT)])).map(Ok).boxed()
        }
        Some(node) if parts.method == Method::POST => {
            let reader = StreamReader::new(BodyDataStream::new(incoming).map_err(io::Error::other));
            let (writer, outgoing) = tokio::io::duplex(BUFFER_BYTES);
            server.tunnels.answer(node, Box::new(tokio::io::join(reader, writer)));
            ReaderStream::with_capacity(outgoing, BUFFER_BYTES).boxed()
        }
        _ => return body::response(405, "text/plain", ""),
    };
    let frames = chunks.take_until(closed.cancelled_owned()).map_ok(Frame::data).map_err(BoxError::from);
    Response::new(Body::new(StreamBody::new(frames)))
}

/// The probe includes the handshake, because another machine may have the node's private address on this side.
async fn reached_directly(server: Arc<Server>, node: String) {
    let mut pause = PROBE_PAUSE_MIN;
    loop {
        if let Ok(kubelet) = Kubelet::of(&server, &node).await
            && kubelet.dial(&server, &kubelet.host, false).await.is_ok()
        {
            return;
        }
        // Neither a kubelet that begins to listen nor a new route gives an event.
        tokio::time::sleep(pause).await;
        pause = (pause * 3 / 2).min(PROBE_PAUSE_MAX);
    }
}

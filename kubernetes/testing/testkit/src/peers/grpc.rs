//! A gRPC server on a Unix socket, for fake plugins.

use std::{convert::Infallible, future::ready};

use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::StreamBody;
use hyper::{
    body::{Bytes, Frame, Incoming},
    server::conn::http2,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::UnixListener;
use tonic::{Streaming, codec::Codec as _};
use tonic_prost::ProstCodec;

/// Serves until the runtime stops. `handler` gets the method's name and the stream of its requests (one for a unary
/// call), and returns encoded messages.
pub fn start<Q: Message + Default + 'static>(
    socket: &str,
    handler: impl Fn(&str, BoxStream<'static, Q>) -> BoxStream<'static, Vec<u8>> + Clone + Send + 'static,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let method = request.uri().path().rsplit('/').next().unwrap_or("").to_owned();
        let decoder = ProstCodec::<(), Q>::default().decoder();
        let requests = Streaming::new_request(decoder, request.into_body(), None, None);
        let responses = handler(&method, requests.filter_map(|request| ready(request.ok())).boxed()).map(|message| {
            let length = u32::try_from(message.len()).expect("a message is shorter than 4 GiB");
            // The first byte marks the message as uncompressed.
            Frame::data(Bytes::from([&[0][..], &length.to_be_bytes(), &message].concat()))
        });
        let status = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))]);
        let frames = responses.chain(stream::iter([Frame::trailers(status)])).map(Ok::<_, Infallible>);
        ready(Response::builder().header("content-type", "application/grpc").body(StreamBody::new(frames)))
    });
    let listener = UnixListener::bind(socket).expect("the test machine's tmpfs is writable");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let builder = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
}

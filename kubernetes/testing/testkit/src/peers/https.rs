//! An HTTPS server that the API server under test calls.

use std::{convert::Infallible, sync::Arc};

use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::{
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Serves until the runtime stops. Returns its self-signed certificate for `names`.
pub async fn start(
    address: &str,
    names: &[&str],
    handler: impl Fn(Request<Bytes>) -> Response<String> + Send + Sync + 'static,
) -> String {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let generated = rcgen::generate_simple_self_signed(names).expect("a certificate");
    let secret = generated.signing_key.serialize_der().try_into().expect("a key");
    let config =
        ServerConfig::builder().with_no_client_auth().with_single_cert(vec![generated.cert.der().clone()], secret);
    let tls = TlsAcceptor::from(Arc::new(config.expect("the key matches")));
    let handler = Arc::new(handler);
    let service = service_fn(move |request: Request<Incoming>| {
        let handler = handler.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            Ok::<_, Infallible>(handler(Request::from_parts(head, body)))
        }
    });
    let listener = TcpListener::bind(address).await.expect("the port is free on the test machine");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = tls.accept(stream).await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
            }
        }
    });
    generated.cert.pem()
}

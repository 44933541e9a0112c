//! A mock HTTPS backend for the API server to call, on the loopback address.

use std::{convert::Infallible, sync::Arc};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::{Server, connections::identity};

/// Starts the backend and returns its port and `caBundle`.
pub async fn start(name: &str, handler: fn(Request<Bytes>) -> Response<String>) -> (u16, String) {
    start_as(identity(name), handler).await
}

pub async fn start_as(own: apiserver::Identity, handler: fn(Request<Bytes>) -> Response<String>) -> (u16, String) {
    let chain = vec![CertificateDer::from_pem_slice(&own.certificates).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(&own.key).unwrap();
    let mut config = ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
    // Go's servers offer HTTP/2. A call of an admission or conversion webhook that accepts the offer fails here, since
    // it would be tied to one replica.
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let tls = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let service = service_fn(move |request: Request<Incoming>| async move {
        let (head, body) = request.into_parts();
        assert!(head.version != http::Version::HTTP_2 || head.headers["user-agent"] != "kube-apiserver-admission");
        Ok::<_, Infallible>(handler(Request::from_parts(head, body.collect().await.unwrap().to_bytes())))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = tls.accept(stream).await {
                let builder = auto::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service).into_owned());
            }
        }
    });
    (port, BASE64_STANDARD.encode(own.certificates))
}

/// Makes the backend the endpoint of `a.default.svc`. `urls` are the store's endpoints.
pub async fn behind_service(server: &Server, urls: Vec<String>, port: u16) {
    let service = json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 443}]}});
    server.create("/api/v1/namespaces/default/services", &service).await;
    set_endpoints(urls, &[port]).await;
}

/// Makes the backends with these ports the endpoints of `a.default.svc`.
pub async fn set_endpoints(urls: Vec<String>, ports: &[u16]) {
    // Write to the store directly, because validation rejects loopback endpoints.
    let subset = |port| json!({"addresses": [{"ip": "127.0.0.1"}], "ports": [{"port": port}]});
    let endpoints =
        json!({"kind": "Endpoints", "apiVersion": "v1", "subsets": Vec::from_iter(ports.iter().map(subset))});
    let put = client::Put::new("/registry/services/endpoints/default/a", endpoints.to_string());
    client::Client::connect(urls).unwrap().txn(client::Txn::new().then(client::Op::put(put))).await.unwrap();
}

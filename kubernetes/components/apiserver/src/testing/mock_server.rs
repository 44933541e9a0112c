//! A mock HTTP server on the loopback interface, for tests.

use std::{net::SocketAddr, sync::Arc};

use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{net::TcpListener, task::AbortHandle};

/// The server stops when this value is dropped.
pub struct MockServer {
    pub address: SocketAddr,
    /// The request bodies received so far; null for an empty body.
    pub requests: Arc<Mutex<Vec<Value>>>,
    pub heads: Arc<Mutex<Vec<http::request::Parts>>>,
    task: AbortHandle,
}

impl Drop for MockServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl MockServer {
    /// `answer` maps a request's path and body to the response body. The HTTP status is that body's `code`, or 200.
    /// Its `headers` become those of the response.
    pub async fn start(answer: impl Fn(&str, &Value) -> Value + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("this machine has a free port");
        let address = listener.local_addr().expect("it listens");
        let requests: Arc<Mutex<Vec<Value>>> = Arc::default();
        let answer = Arc::new(answer);
        let seen = requests.clone();
        let heads: Arc<Mutex<Vec<_>>> = Arc::default();
        let seen_heads = heads.clone();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let seen = seen.clone();
                let answer = answer.clone();
                let seen_heads = seen_heads.clone();
                let service = service_fn(move |request: Request<Incoming>| {
                    let seen = seen.clone();
                    let answer = answer.clone();
                    let seen_heads = seen_heads.clone();
                    async move {
                        let path = request.uri().path().to_owned();
                        let (head, body) = request.into_parts();
                        seen_heads.lock().push(head);
                        let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
                        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
                        let answer = answer(&path, &body);
                        seen.lock().push(body);
                        let code = answer["code"].as_u64().and_then(|code| u16::try_from(code).ok()).unwrap_or(200);
                        let mut response = Response::builder().status(code);
                        for (name, value) in answer["headers"].as_object().into_iter().flatten() {
                            response = response.header(name, value.as_str().unwrap_or_default());
                        }
                        response.body(Full::new(bytes::Bytes::from(answer.to_string())))
                    }
                });
                let connection = hyper::server::conn::http1::Builder::new();
                tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { address, requests, heads, task: task.abort_handle() }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

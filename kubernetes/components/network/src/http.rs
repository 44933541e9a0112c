//! A minimal HTTP server for health checks and metrics.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{net::TcpListener, sync::Semaphore};

/// The number of connections that one server handles at a time. Further clients wait.
const MAX_CONNECTIONS: usize = 64;

pub type HttpResponse = Response<Full<Bytes>>;

pub fn response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(content_type));
    response.headers_mut().insert("x-content-type-options", http::HeaderValue::from_static("nosniff"));
    response
}

pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    trust::net::bind_exactly(address, false)?.listen(1024)
}

/// Responds to each request with what `handler` returns for its path.
pub async fn serve(listener: TcpListener, handler: impl Fn(&str) -> HttpResponse + Send + Sync + 'static) {
    let handler = Arc::new(handler);
    let clients = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = clients.clone().acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            continue;
        };
        let handler = handler.clone();
        host::task::spawn(async move {
            let service = service_fn(|request: Request<Incoming>| {
                let response = handler(request.uri().path());
                async move { Ok::<_, Infallible>(response) }
            });
            // A failed connection affects only its client.
            let _ =
                http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service).await;
            drop(permit);
        });
    }
}

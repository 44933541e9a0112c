//! The client against mock servers, and its example against the real API server.

mod caches;
mod connections;
mod example;
mod kubeconfigs;
mod leases;

use api_client::{Body, BoxError, Client, Service, body};
use http::{Request, Response};
use serde_json::{Value, json};

fn client<F>(serve: impl Fn(Request<Body>) -> F + Clone + Send + Sync + 'static) -> Client
where
    F: Future<Output = Result<Response<Body>, BoxError>> + Send + 'static,
{
    Client::over(Service::new(tower::service_fn(serve)))
}

fn ok(document: &Value) -> Response<Body> {
    Response::new(body(document.to_string()))
}

fn status(code: u16) -> Response<Body> {
    Response::builder().status(code).body(body(json!({"kind": "Status", "code": code}).to_string())).unwrap()
}

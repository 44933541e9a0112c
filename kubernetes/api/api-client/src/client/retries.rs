//! Repeats the requests that an overloaded server has asked to come back, for callers that have no retry of their own.

use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, header::RETRY_AFTER};
use http_body_util::BodyExt as _;
use tokio::time::{Instant, sleep};
use tower::ServiceExt as _;

use super::Client;
use crate::{Body, BoxError, Service, body};

/// As in client-go.
const RETRIES_MAX: u32 = 10;
/// No try begins later than this, so that the caller gets the server's answer and not a timeout.
const LAST_TRY: Duration = Duration::from_secs(30);

type Responding = BoxFuture<'static, Result<Response<Body>, BoxError>>;

impl Client {
    /// Repeats a request that gets 429 with `Retry-After`, which has had no effect. Controllers do without this,
    /// because their workers must stay free for other objects. The bodies of requests are kept in memory.
    pub fn with_retries(mut self) -> Self {
        let service = self.service;
        self.service = Service::new(tower::service_fn(move |request: Request<Body>| -> Responding {
            Box::pin(send(service.clone(), request))
        }));
        self
    }
}

async fn send(service: Service, request: Request<Body>) -> Result<Response<Body>, BoxError> {
    let (parts, content) = request.into_parts();
    let request = Request::from_parts(parts, content.collect().await?.to_bytes());
    let began = Instant::now();
    let mut retries = if is_proxied(request.uri().path()) { 0 } else { RETRIES_MAX };
    loop {
        let responding: Responding = Box::pin(service.clone().oneshot(request.clone().map(body)));
        let response = responding.await?;
        let delay = requested_delay(&response).filter(|delay| retries > 0 && began.elapsed() + *delay <= LAST_TRY);
        let Some(delay) = delay else { return Ok(response) };
        drop(response);
        retries -= 1;
        // The server has named the time.
        sleep(delay).await;
    }
}

fn requested_delay(response: &Response<Body>) -> Option<Duration> {
    let seconds: u32 = response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    (response.status() == StatusCode::TOO_MANY_REQUESTS).then_some(Duration::from_secs(seconds.into()))
}

/// Whether the response comes from a pod or a Service, whose 429 is an answer like any other.
fn is_proxied(path: &str) -> bool {
    path.split_once("/api/v1/namespaces/").is_some_and(|(_, rest)| rest.split('/').nth(3) == Some("proxy"))
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    /// The error's code and the seconds that a request takes, while the server refuses it for `seconds`.
    async fn refused(path: &str, status: u16, retry_after: &'static str, seconds: u64) -> (Option<u16>, u64) {
        let began = Instant::now();
        let server = tower::service_fn(move |request: Request<Body>| async move {
            assert_eq!(request.into_body().collect().await?.to_bytes(), "{}");
            let status = if began.elapsed().as_secs() < seconds { status } else { 200 };
            Ok::<_, BoxError>(Response::builder().status(status).header(RETRY_AFTER, retry_after).body(body(""))?)
        });
        let client = Client::over(Service::new(server)).with_retries();
        let result = client.request_bytes(Method::POST, path, Some(b"{}".to_vec())).await;
        (result.err().and_then(|error| error.code()), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_comes_back_as_asked_but_not_for_ever() {
        let pods = "/api/v1/namespaces/proxy/pods";
        assert_eq!(refused(pods, 429, "2", 5).await, (None, 6));
        assert_eq!(refused(pods, 429, "1", 1000).await, (Some(429), 10));
        assert_eq!(refused(pods, 429, "14", 1000).await, (Some(429), 28));
        assert_eq!(refused(pods, 429, "", 5).await, (Some(429), 0));
        assert_eq!(refused(pods, 504, "1", 5).await, (Some(504), 0));
        assert_eq!(refused("/api/v1/namespaces/a/pods/b:80/proxy/c", 429, "1", 5).await, (Some(429), 0));
    }
}

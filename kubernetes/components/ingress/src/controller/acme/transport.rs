//! The HTTP clients: for the authority, and for the check that the nodes answer a challenge.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use api_client::BoxError;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use http::{
    Method, Request, Response, StatusCode,
    header::{HOST, RETRY_AFTER},
    uri::Scheme,
};
use http_body_util::BodyExt as _;
use http_client::{Client, Proxies, Redirects, Settings, read_body};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem};
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::time::{Instant, sleep, timeout};
use trust::ServerVerifier;

use super::{Failure, backoff::HOUR};
use crate::plan::acme::{Authority, challenge_path};

const RESPONSE_BYTES: usize = 256 * 1024;
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(30);
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// A response with the status 429 or 503.
#[derive(Clone, Copy)]
pub struct Refusal {
    pub seconds: i64,
    /// A rate limit may be that of one domain, but an overload concerns all orders.
    pub is_overload: bool,
}

/// It keeps the authority's last `Retry-After`, which the ACME library does not report with its errors.
#[derive(Clone)]
pub struct Transport {
    client: Client,
    refusal: Arc<Mutex<Option<Refusal>>>,
}

impl Transport {
    /// Trusts the authority's CA certificates, or else the machine's.
    pub fn new(authority: &Authority, proxies: Proxies) -> Result<Self, Failure> {
        let verifier = ServerVerifier::new(match &authority.ca {
            Some(pem) => CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect(),
            None => trust::system_roots(),
        });
        if verifier.trusts_nobody() {
            return Err(Failure::NoRoots);
        }
        Ok(Self { client: client(verifier, Redirects::WITHOUT_DOWNGRADE, proxies), refusal: Arc::default() })
    }

    /// Shares the connections, but not the refusals.
    pub fn fork(&self) -> Self {
        Self { client: self.client.clone(), refusal: Arc::default() }
    }

    pub fn refusal(&self) -> Option<Refusal> {
        *self.refusal.lock()
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, BoxError> {
        let (head, body) = request.into_parts();
        let is_post = head.method == Method::POST;
        let url = head.uri.clone();
        if url.scheme() != Some(&Scheme::HTTPS) {
            return Err(format!("{url} is not an https:// URL").into());
        }
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let response = exchange(&self.client, request, AUTHORITY_TIMEOUT).await;
        let response = response.map_err(|error| format!("{url}: {error}"))?;
        let is_overload = response.status() == StatusCode::SERVICE_UNAVAILABLE;
        if is_overload || response.status() == StatusCode::TOO_MANY_REQUESTS {
            let asked = response.headers().get(RETRY_AFTER).and_then(|value| seconds_in(value.to_str().ok()?));
            let seconds = asked.unwrap_or(if is_overload { 60 } else { HOUR });
            *self.refusal.lock() = Some(Refusal { seconds, is_overload });
        }
        let (parts, body) = response.into_parts();
        // The library expects a problem document, and only of a POST. Of anything else it reports a syntax error.
        let is_problem = || is_post && serde_json::from_slice::<Problem>(&body).is_ok();
        if !parts.status.is_success() && !is_problem() {
            return Err(format!("{url} responds with {}", parts.status).into());
        }
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let sent = self.clone().send(request);
        Box::pin(async { sent.await.map_err(instant_acme::Error::Other) })
    }
}

fn client(verifier: ServerVerifier, redirects: Redirects, proxies: Proxies) -> Client {
    Client::new(Settings { redirects, proxies, ..Settings::new(verifier.into_client().with_no_client_auth()) })
}

async fn exchange(client: &Client, request: Request<Bytes>, limit: Duration) -> Result<Response<Bytes>, BoxError> {
    let response = timeout(limit, async { read_body(client.send(request).await?, RESPONSE_BYTES).await }).await;
    Ok(response.map_err(|_| "the request timed out")??)
}

/// `Retry-After` is a number of seconds or a date.
fn seconds_in(value: &str) -> Option<i64> {
    value.parse().ok().or_else(|| {
        let left = httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).unwrap_or_default();
        i64::try_from(left.as_secs() + 1).ok()
    })
}

/// Waits until all nodes give the answer. After `patience`, those that cannot be reached are passed over, because a
/// lost node stays Ready for a while.
pub async fn await_answers(nodes: &[SocketAddr], host: &str, answer: &str, patience: Duration) -> Result<(), Failure> {
    let client =
        &client(ServerVerifier::new(Vec::new()), Redirects { statuses: &[], ..Redirects::ALL }, Proxies::default());
    let path = challenge_path(answer).ok_or(Failure::Challenge)?;
    let is_right = |node: &SocketAddr| {
        let request = Request::get(format!("http://{node}{path}")).header(HOST, host).body(Bytes::new());
        async move {
            let response = exchange(client, request.ok()?, NODE_TIMEOUT).await.ok()?;
            Some(response.status() == StatusCode::OK && response.body() == answer)
        }
    };
    let deadline = Instant::now() + patience;
    loop {
        let results = join_all(nodes.iter().map(&is_right)).await;
        if !results.is_empty() && results.iter().all(|result| *result == Some(true)) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return match results.iter().position(|result| *result == Some(false)) {
                Some(wrong) => Err(Failure::WrongAnswer(nodes[wrong])),
                None if results.contains(&Some(true)) => Ok(()),
                None => Err(Failure::NoAnswer),
            };
        }
        // Nodes do not report which table their proxy has, so only a request can tell.
        sleep(Duration::from_millis(250)).await;
    }
}

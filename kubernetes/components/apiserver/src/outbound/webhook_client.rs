//! An HTTP client for webhooks and token issuers.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use api_client::Token;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_client::{Client, Proxies, Redirects, Settings, parse_url, read_body, without_password};
use hyper::body::Incoming;
use rustls::pki_types::ServerName;
use schema::codec::{Encoding, Strictness};
use serde_json::Value;

use super::{
    WebhookError,
    routes::{Balancer, ClusterDialer},
};
use crate::{
    budget,
    loopback::View,
    transport::{
        Peer,
        dial::{Trust, client_config},
    },
};

/// How many bytes a response may have, beyond twice the size of its request. A conversion returns all that it gets.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The number of attempts after transient failures, and the initial backoff.
const ATTEMPTS_MAX: u32 = 5;
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);

/// How often one attempt is repeated because of `Retry-After`, as in client-go.
const RETRIES_AFTER_MAX: usize = 10;

/// Both begin as upstream's do, since the logs and rules of other servers know those.
pub(super) static USER_AGENT: LazyLock<HeaderValue> = LazyLock::new(|| {
    let agent = format!("kube-apiserver/{} rudder/{}", schema::version::GIT_VERSION, env!("CARGO_PKG_VERSION"));
    agent.try_into().expect("versions are valid in a header")
});
const ADMISSION_USER_AGENT: &str = "kube-apiserver-admission";

/// A client for one server, with a connection pool.
pub struct WebhookClient {
    transport: Arc<Transport>,
    url: String,
    /// Sent with every request.
    headers: HeaderMap,
    token: Option<Token>,
    initial_backoff: Duration,
}

struct Transport {
    client: Client,
    /// Set if the server is a Service whose endpoint is picked for each call.
    balancer: Option<Balancer>,
}

impl Transport {
    /// Sends a request and reads its response. It follows redirects, and `Retry-After` for a POST.
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, http_client::Error> {
        let bytes_max = RESPONSE_BYTES_MAX + 2 * request.body().len();
        let mut retries = 0..RETRIES_AFTER_MAX;
        loop {
            let response = Redirects::ALL.follow(request.clone(), |request| self.round_trip(request)).await?;
            let response = read_body(response, bytes_max).await?;
            match retry_after(&response) {
                Some(delay) if request.method() == Method::POST && retries.next().is_some() => {
                    tokio::time::sleep(delay).await;
                }
                _ => return Ok(response),
            }
        }
    }

    async fn round_trip(&self, request: Request<Bytes>) -> Result<Response<Incoming>, http_client::Error> {
        match &self.balancer {
            Some(balancer) if balancer.serves(request.uri()) => balancer.round_trip(request).await,
            _ => self.client.round_trip(request).await,
        }
    }
}

/// The delay that an overloaded server asks for. As in client-go, a date does not count.
fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let is_overloaded = response.status() == StatusCode::TOO_MANY_REQUESTS || response.status().is_server_error();
    let seconds = response.headers().get(header::RETRY_AFTER).filter(|_| is_overloaded)?;
    seconds.to_str().ok()?.parse().ok().map(Duration::from_secs)
}

fn settings(peer: &Peer, view: &Arc<dyn View>) -> Result<Settings, WebhookError> {
    let otherwise = if peer.trusts_anyone { Trust::Insecure } else { Trust::System };
    let tls = client_config(peer.ca.as_deref().map_or(otherwise, Trust::CaBundle), peer.identity.as_ref())?;
    let mut settings = Settings::new(tls);
    // As upstream, since HTTP/2 would send all calls to one replica.
    settings.http2 = !peer.is_from_api_object;
    if let Some(name) = &peer.server_name {
        let parsed = ServerName::try_from(name.clone()).map_err(|_| WebhookError::ServerName(name.clone()))?;
        settings.server_name = Some(parsed);
    }
    match &peer.proxy_url {
        Some(url) => settings.proxies = Proxies::always(url.parse()?),
        None => settings.dialer = Some(Arc::new(ClusterDialer::new(view, peer.network))),
    }
    Ok(settings)
}

impl WebhookClient {
    /// The client holds `view` weakly, so the caller must keep it alive.
    pub fn new(peer: &Peer, view: &Arc<dyn View>) -> Result<Self, WebhookError> {
        let settings = settings(peer, view)?;
        let balancer = peer.proxy_url.is_none().then(|| Balancer::new(&peer.url, &settings, view)).flatten();
        let agent =
            if peer.is_from_api_object { HeaderValue::from_static(ADMISSION_USER_AGENT) } else { USER_AGENT.clone() };
        let mut headers = peer.headers.clone();
        headers.insert(header::USER_AGENT, agent);
        Ok(Self {
            transport: Arc::new(Transport { client: Client::new(settings), balancer }),
            url: with_clean_path(&peer.url),
            headers,
            token: peer.token.clone(),
            initial_backoff: INITIAL_BACKOFF,
        })
    }

    pub(crate) fn with_initial_backoff(self, initial_backoff: Duration) -> Self {
        Self { initial_backoff, ..self }
    }

    /// Posts JSON and ignores the response body.
    pub(crate) async fn post_ignoring_response(&self, json: Bytes, timeout: Duration) -> Result<(), WebhookError> {
        let result = self.send(Method::POST, &self.url, self.token.as_ref(), json, timeout).await;
        result.map(drop)
    }

    /// Posts an object and decodes the response. Error messages match those of Go's clients.
    pub async fn post(&self, object: &Value, timeout: Duration) -> Result<Value, WebhookError> {
        self.request_json(Method::POST, &self.url, Bytes::from(object.to_string()), timeout).await
    }

    /// Like [`post`](Self::post), but retries transient failures with backoff. `timeout` applies to each attempt.
    pub(crate) async fn post_with_retries(&self, object: &Value, timeout: Duration) -> Result<Value, WebhookError> {
        let body = Bytes::from(object.to_string());
        let mut backoff = self.initial_backoff;
        for _ in 1..ATTEMPTS_MAX {
            match self.request_json(Method::POST, &self.url, body.clone(), timeout).await {
                Err(failure) if failure.is_transient() => {
                    let url = without_password(&self.url);
                    tracing::warn!(error = %failure, url, "the webhook request failed; retrying");
                }
                result => return result,
            }
            // There is no event for the server's recovery, so back off with jitter.
            tokio::time::sleep(backoff.mul_f64(rand::random_range(1.0..1.2))).await;
            backoff = backoff.mul_f64(1.5);
        }
        self.request_json(Method::POST, &self.url, body, timeout).await
    }

    /// Posts an object once, with a `timeout` query parameter. `left` is the time until the request's deadline.
    pub(crate) async fn post_with_deadline(
        &self,
        object: &Value,
        timeout: Duration,
        left: Option<Duration>,
    ) -> Result<Value, WebhookError> {
        let seconds = left.unwrap_or(timeout).min(timeout).as_secs_f64().ceil();
        let url = format!("{}?timeout={seconds}s", self.url);
        self.request_json(Method::POST, &url, Bytes::from(object.to_string()), timeout).await
    }

    /// Gets a JSON object from `url`, which may be on another server.
    pub async fn get(&self, url: &str, timeout: Duration) -> Result<Value, WebhookError> {
        self.request_json(Method::GET, url, Bytes::new(), timeout).await
    }

    /// Gets a text from `url`, with `token` as the bearer token unless it is empty.
    pub(crate) async fn get_text(&self, url: &str, token: &str, timeout: Duration) -> Result<String, WebhookError> {
        let token = (!token.is_empty()).then(|| Token::Fixed(token.to_owned()));
        let result = self.send(Method::GET, url, token.as_ref(), Bytes::new(), timeout).await;
        Ok(String::from_utf8_lossy(&result?).into_owned())
    }

    async fn request_json(
        &self,
        method: Method,
        url: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Value, WebhookError> {
        decode(&self.send(method, url, self.token.as_ref(), body, timeout).await?)
    }

    async fn send(
        &self,
        method: Method,
        url: &str,
        token: Option<&Token>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, WebhookError> {
        let verb = if method == Method::POST { "Post" } else { "Get" };
        let failed = |source| WebhookError::Request { verb, url: without_password(url), source };
        let mut headers = self.headers.clone();
        if method == Method::POST {
            headers.insert(header::ACCEPT, HeaderValue::from_static("application/json, */*"));
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if let Some(token) = token {
            headers.insert(header::AUTHORIZATION, token.header().map_err(|error| WebhookError::Token(error.into()))?);
        }
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = parse_url(url).map_err(failed)?;
        *request.headers_mut() = headers;
        let transport = self.transport.clone();
        let result = tokio::time::timeout(timeout, async move { transport.send(request).await });
        // Otherwise a client could delay its own request until a webhook that ignores failures has timed out.
        let result = budget::in_own_task(Box::pin(result)).await;
        let response =
            result.map_err(|_| WebhookError::Timeout { verb, url: without_password(url) })?.map_err(failed)?;
        if !response.status().is_success() {
            return Err(WebhookError::of_response(&response));
        }
        Ok(response.into_body())
    }
}

/// Decodes a response, whatever its `Content-Type`. Upstream's decoder also takes YAML.
fn decode(body: &[u8]) -> Result<Value, WebhookError> {
    let is_json = body.trim_ascii_start().starts_with(b"{");
    let yaml = || schema::codec::decode_untyped(body, Encoding::Yaml, Strictness::Ignore).ok().map(|it| it.object);
    let decoded = if is_json { schema::codec::parse_json(body) } else { yaml().filter(|it| it["kind"].is_string()) };
    // serde_json only supplies the message for a response that does not parse.
    decoded.map_or_else(|| serde_json::from_slice(body), Ok).map_err(WebhookError::Decode)
}

/// Normalizes the path as Go's clients do: it starts with a slash and has no empty segments.
fn with_clean_path(url: &str) -> String {
    let (base, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let Some((scheme, rest)) = base.split_once("://") else { return url.to_owned() };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    format!("{scheme}://{host}/{}{query}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use serde_json::json;

    use super::*;
    use crate::testing::{FakeView, MockServer};

    #[tokio::test]
    async fn transient_failures_are_retried() {
        let codes = [500, 200, 400];
        let times = AtomicUsize::new(0);
        let server = MockServer::start(move |_, _| json!({"code": codes[times.fetch_add(1, Relaxed)]}));
        let server = server.await;
        let view: Arc<dyn View> = FakeView::new();
        let remote = WebhookClient::new(&Peer { url: server.url(), ..Peer::default() }, &view).unwrap();
        let within = Duration::from_secs(9);
        assert_eq!(remote.post_with_retries(&json!({}), within).await.unwrap(), json!({"code": 200}));
        // A 400 is not retried.
        remote.post_with_retries(&json!({}), within).await.unwrap_err();
        assert_eq!(server.requests.lock().len(), 3);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_call_goes_on_while_its_request_is_not_polled() {
        let (called, calls) = std::sync::mpsc::channel();
        let server = MockServer::start(move |_, _| json!(called.send(()).is_ok())).await;
        let view: Arc<dyn View> = FakeView::new();
        let remote = WebhookClient::new(&Peer { url: server.url(), ..Peer::default() }, &view).unwrap();
        let work = Box::pin(async move {
            budget::offload().await;
            let review = json!({});
            let within = Duration::from_secs(60);
            let mut call = Box::pin(remote.post(&review, within));
            let _ = futures::poll!(&mut call);
            calls.recv_timeout(within).is_ok()
        });
        let pool = Arc::new(budget::Pool::new(2, 1 << 30));
        let flow = pool.flow_of(&crate::api::User::default(), "");
        assert_eq!(budget::Budget::new(&pool, flow, budget::Purpose::Write).run(work, || {}).await, Ok(true));
    }

    const WITHIN: Duration = Duration::from_secs(60);

    fn client(peer: &Peer) -> WebhookClient {
        WebhookClient::new(peer, &(FakeView::new() as Arc<dyn View>)).unwrap()
    }

    #[tokio::test]
    async fn an_issuer_may_redirect_and_require_a_user_agent() {
        let server = MockServer::start(|path, _| match path {
            "/old" => json!({"code": 301, "headers": {"location": "/new"}}),
            _ => json!({"path": path}),
        });
        let server = server.await;
        let found = client(&Peer::default()).get(&format!("{}/old", server.url()), WITHIN).await.unwrap();
        assert_eq!(found["path"], "/new");
        assert!(server.heads.lock().iter().all(|head| head.headers["user-agent"] == *USER_AGENT));
    }

    #[tokio::test]
    async fn an_admission_call_follows_307_and_retry_after() {
        let times = AtomicUsize::new(0);
        let server = MockServer::start(move |path, review| match path {
            "/" => json!({"code": 307, "headers": {"location": "/admit/"}}),
            _ if times.fetch_add(1, Relaxed) == 0 => json!({"code": 429, "headers": {"retry-after": "0"}}),
            _ => review.clone(),
        });
        let server = server.await;
        let remote = client(&Peer::of_webhook(&json!({"url": server.url()})));
        assert_eq!(remote.post_with_deadline(&json!({"a": 1}), WITHIN, None).await.unwrap(), json!({"a": 1}));
        assert!(server.heads.lock().iter().all(|head| head.headers["user-agent"] == "kube-apiserver-admission"));
    }

    #[tokio::test]
    async fn an_error_has_the_message_of_a_status_and_no_password() {
        let headers = json!({"retry-after": "0"});
        let status = json!({"kind": "Status", "status": "Failure", "message": "busy", "code": 503, "headers": headers});
        let server = MockServer::start(move |path, _| match path {
            "/loop" => json!({"code": 307, "headers": {"location": "/loop"}}),
            _ => status.clone(),
        });
        let server = server.await;
        let failure = async |path: &str| {
            let remote = client(&Peer { url: format!("http://me:secret@{}{path}", server.address), ..Peer::default() });
            remote.post(&json!({}), WITHIN).await.unwrap_err().to_string()
        };
        assert_eq!(failure("/").await, "busy");
        assert_eq!(server.heads.lock().len(), 1 + RETRIES_AFTER_MAX);
        let expected = format!("Post \"http://me:***@{}/loop\": stopped after 10 redirects", server.address);
        assert_eq!(failure("/loop").await, expected);
    }

    #[tokio::test]
    async fn a_token_file_is_read_again() {
        let server = MockServer::start(|_, _| json!({})).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        let token = Some(Token::file(file.path().into()));
        let remote = client(&Peer { url: server.url(), token, ..Peer::default() });
        for token in ["first", "second"] {
            std::fs::write(&file, token).unwrap();
            remote.post(&json!({}), WITHIN).await.unwrap();
            assert_eq!(server.heads.lock().remove(0).headers["authorization"], format!("Bearer {token}"));
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(60)).await;
            tokio::time::resume();
        }
    }

    #[test]
    fn a_response_may_be_yaml() {
        assert_eq!(decode(b"kind: TokenReview").unwrap(), json!({"kind": "TokenReview"}));
        assert!(decode(b"error: not found").is_err());
    }

    #[test]
    fn a_path_is_never_empty_and_has_no_empty_part() {
        assert_eq!(with_clean_path("https://a:1"), "https://a:1/");
        assert_eq!(with_clean_path("https://a//b/c/?d=//"), "https://a/b/c?d=//");
    }
}

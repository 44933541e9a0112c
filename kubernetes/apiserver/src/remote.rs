//! Servers elsewhere that are asked before a request is served: webhooks, and issuers of tokens.

use std::{
    io,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use schema::ObjectExt;
use serde_json::Value;

use crate::{
    Egress, Identity, Network, View,
    connect::{CONNECT, Connection, Trust, host_and_port, trusting},
    egress::{Proxy, Tunnel},
    locate::locate,
};

/// The largest answer that is read, in bytes.
const ANSWER_MAX: usize = 16 << 20;

/// How often somebody is asked who cannot answer now, and the pause after the first time.
const TIMES_MAX: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(500);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Whom to ask, and how both sides prove who they are.
#[derive(Clone, Default)]
pub struct Peer {
    /// `https://10.0.0.1:8443/authorize`
    pub url: String,
    /// PEM. None: the authorities that the system knows.
    pub ca: Option<Vec<u8>>,
    /// Any certificate will do, unless there is a `ca`.
    pub trusts_anyone: bool,
    pub identity: Option<Identity>,
    pub token: Option<String>,
    /// Where it is, unless it is a service of the cluster.
    pub network: Network,
}

impl Peer {
    /// By the field `clientConfig` of a webhook: its address, or a service of the cluster.
    pub fn of_webhook(client: &Value) -> Peer {
        let url = match client.get("service").filter(|service| service.is_object()) {
            None => client.text("/url").to_owned(),
            Some(service) => {
                let (name, namespace, path) =
                    (service.text("/name"), service.text("/namespace"), service.text("/path"));
                let (port, path) = (service.int("/port").unwrap_or(443), path.trim_start_matches('/'));
                format!("https://{name}.{namespace}.svc:{port}/{path}")
            }
        };
        let authority = BASE64_STANDARD.decode(client.text("/caBundle")).unwrap_or_default();
        Peer { url, ca: (!authority.is_empty()).then_some(authority), ..Peer::default() }
    }
}

/// A server that is asked again and again, over the same connections.
pub struct Remote {
    client: Client<HttpsConnector<Connector>, Full<Bytes>>,
    url: String,
    authorization: Option<HeaderValue>,
    first_pause: Duration,
}

/// Connects to hosts; to services of the cluster, `web.default.svc`, by what the cluster says.
#[derive(Clone)]
struct Connector {
    /// What is asked may be a part of the view itself, so this does not keep it.
    view: Weak<dyn View>,
    egress: Egress,
    network: Network,
    tcp: HttpConnector,
}

impl Connector {
    async fn connect(mut self, url: Uri) -> Result<Connection, BoxError> {
        let (host, port) = host_and_port(&url);
        if let Some((name, namespace)) = host.strip_suffix(".svc").and_then(|host| host.split_once('.')) {
            let view = self.view.upgrade().ok_or("the server is stopping")?;
            let (host, port) = locate(&*view, namespace, name, port, view.route()).await.map_err(|(_, why)| why)?;
            return Ok(self.egress.to_cluster(&host, port).await?);
        }
        if let Some(proxy) = self.egress.proxy(self.network) {
            return Ok(proxy.connect(host, port).await?);
        }
        match Tunnel::of_environment(&url)? {
            Some(tunnel) => Ok(Proxy::HttpConnect(tunnel).connect(host, port).await?),
            None => Ok(Box::new(tower::Service::call(&mut self.tcp, url).await?.into_inner())),
        }
    }
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let connecting = tokio::time::timeout(CONNECT, self.clone().connect(url));
        Box::pin(async move { connecting.await.map_err(|_| "i/o timeout")?.map(TokioIo::new) })
    }
}

impl Remote {
    /// `view` must live elsewhere for as long as this one is used.
    pub fn new(peer: &Peer, view: &Arc<dyn View>) -> Result<Self, String> {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        let otherwise = if peer.trusts_anyone { Trust::Anyone } else { Trust::System };
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(trusting(
                peer.ca.as_deref().map_or(otherwise, Trust::Authorities),
                peer.identity.as_ref(),
            )?)
            .https_or_http()
            .enable_all_versions()
            .wrap_connector(Connector {
                view: Arc::downgrade(view),
                egress: view.egress(),
                network: peer.network,
                tcp,
            });
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .timer(TokioTimer::new())
            .build(connector);
        let authorization = peer.token.as_deref().map(bearer).transpose()?;
        Ok(Self { client, url: with_clean_path(&peer.url), authorization, first_pause: FIRST_PAUSE })
    }

    pub fn with_first_pause(self, first_pause: Duration) -> Self {
        Self { first_pause, ..self }
    }

    /// Sends JSON to a server that has nothing to answer.
    pub async fn tell(&self, json: Bytes, timeout: Duration) -> Result<(), String> {
        let answer = self.send(Method::POST, &self.url, self.authorization.as_ref(), json, timeout).await;
        answer.map(drop).map_err(|failure| failure.why)
    }

    /// Sends an object, and reads the one that comes back. Errors are worded as Go's clients word them.
    pub async fn post(&self, object: &Value, timeout: Duration) -> Result<Value, String> {
        let answer = self.ask(Method::POST, &self.url, Bytes::from(object.to_string()), timeout).await;
        answer.map_err(|failure| failure.why)
    }

    /// The same, several times if the other side says that it cannot answer now. `timeout` is for each time.
    pub async fn post_patiently(&self, object: &Value, timeout: Duration) -> Result<Value, String> {
        let body = Bytes::from(object.to_string());
        let mut pause = self.first_pause;
        for _ in 1..TIMES_MAX {
            match self.ask(Method::POST, &self.url, body.clone(), timeout).await {
                Err(failure) if failure.is_passing => {
                    tracing::warn!(error = failure.why, url = self.url, "asked again in a moment");
                }
                answer => return answer.map_err(|failure| failure.why),
            }
            // A delay: the other side does not tell when it can answer again.
            tokio::time::sleep(pause.mul_f64(rand::random_range(1.0..1.2))).await;
            pause = pause.mul_f64(1.5);
        }
        self.ask(Method::POST, &self.url, body, timeout).await.map_err(|failure| failure.why)
    }

    /// Sends an object once, and the server is told how long it may take. `left`: until the client is no longer answered.
    pub async fn post_within(
        &self,
        object: &Value,
        timeout: Duration,
        left: Option<Duration>,
    ) -> Result<Value, String> {
        let seconds = left.unwrap_or(timeout).min(timeout).as_secs_f64().ceil();
        let url = format!("{}?timeout={seconds}s", self.url);
        let answer = self.ask(Method::POST, &url, Bytes::from(object.to_string()), timeout).await;
        answer.map_err(|failure| failure.why)
    }

    /// Reads the object at a place of the same server, or at another one.
    pub async fn get(&self, url: &str, timeout: Duration) -> Result<Value, String> {
        self.ask(Method::GET, url, Bytes::new(), timeout).await.map_err(|failure| failure.why)
    }

    /// Reads a text there. `token`: what is shown for it, unless it is empty.
    pub async fn get_text(&self, url: &str, token: &str, timeout: Duration) -> Result<String, String> {
        let authorization = (!token.is_empty()).then(|| bearer(token)).transpose()?;
        let answer = self.send(Method::GET, url, authorization.as_ref(), Bytes::new(), timeout).await;
        Ok(String::from_utf8_lossy(&answer.map_err(|failure| failure.why)?).into_owned())
    }

    async fn ask(&self, method: Method, url: &str, body: Bytes, timeout: Duration) -> Result<Value, Failure> {
        let answer = self.send(method, url, self.authorization.as_ref(), body, timeout).await?;
        serde_json::from_slice(&answer).map_err(|error| format!("the answer is no JSON object: {error}").into())
    }

    async fn send(
        &self,
        method: Method,
        url: &str,
        authorization: Option<&HeaderValue>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Failure> {
        let verb = if method == Method::POST { "Post" } else { "Get" };
        let failed = |error: &dyn std::fmt::Display| Failure::from(format!("{verb} {url:?}: {error}"));
        let mut request = Request::builder().method(method).uri(url).header(header::ACCEPT, "application/json, */*");
        if !body.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(value) = authorization {
            request = request.header(header::AUTHORIZATION, value);
        }
        let request = request.body(Full::new(body)).map_err(|error| failed(&error))?;
        let answer = async {
            let response = self.client.request(request).await.map_err(|error| {
                let is_passing = has_kind(&error, io::ErrorKind::ConnectionReset);
                Failure { is_passing, ..failed(&reason(&error, url)) }
            })?;
            let status = response.status();
            let says_when = response.headers().contains_key(header::RETRY_AFTER);
            let body = Limited::new(response.into_body(), ANSWER_MAX).collect().await;
            Ok::<_, Failure>((status, says_when, body.map_err(|error| failed(&error))?.to_bytes()))
        };
        let (status, says_when, body) =
            tokio::time::timeout(timeout, answer).await.map_err(|_| failed(&"context deadline exceeded"))??;
        if !status.is_success() {
            let why = match status.as_u16() {
                400 => "the server rejected our request for an unknown reason".to_owned(),
                401 => "the server has asked for the client to provide credentials".to_owned(),
                404 => "the server could not find the requested resource".to_owned(),
                422 => "the server rejected our request due to an error in our request".to_owned(),
                _ => {
                    let text = String::from_utf8_lossy(&body[..body.len().min(1024)]);
                    format!("an error on the server ({:?}) has prevented the request from succeeding", text.trim())
                }
            };
            let is_passing = says_when || matches!(status.as_u16(), 429 | 500..=502 | 504..);
            return Err(Failure { why, is_passing });
        }
        Ok(body)
    }
}

/// As Go's clients ask for it: one slash before each part of the path, and one where there is none.
fn with_clean_path(url: &str) -> String {
    let (place, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let Some((scheme, rest)) = place.split_once("://") else { return url.to_owned() };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    format!("{scheme}://{host}/{}{query}", parts.join("/"))
}

fn bearer(token: &str) -> Result<HeaderValue, String> {
    let value = HeaderValue::from_str(&format!("Bearer {token}"));
    let mut value = value.map_err(|_| "the token has letters that no header can have")?;
    value.set_sensitive(true);
    Ok(value)
}

/// Why there is no answer.
struct Failure {
    why: String,
    /// It may be another time.
    is_passing: bool,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why, is_passing: false }
    }
}

fn has_kind(error: &(dyn std::error::Error + 'static), kind: io::ErrorKind) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == kind)
        || error.source().is_some_and(|cause| has_kind(cause, kind))
}

/// The reason behind the reasons: `connect: connection refused` rather than `client error`.
fn reason(error: &(dyn std::error::Error + 'static), url: &str) -> String {
    if let Some(cause) = error.source() {
        return reason(cause, url);
    }
    if !has_kind(error, io::ErrorKind::ConnectionRefused) {
        return error.to_string();
    }
    let address = url.split_once("://").map_or(url, |(_, rest)| rest).split('/').next().unwrap_or("");
    format!("dial tcp {address}: connect: connection refused")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use serde_json::json;

    use super::*;
    use crate::{answering::Answering, memory::Memory};

    #[tokio::test]
    async fn who_cannot_answer_now_is_asked_again() {
        let (codes, times) = ([500, 200, 400], AtomicUsize::new(0));
        let server = Answering::start(move |_, _| json!({"code": codes[times.fetch_add(1, Relaxed)]}));
        let server = server.await;
        let view: Arc<dyn View> = Memory::new();
        let remote = Remote::new(&Peer { url: server.url(), ..Peer::default() }, &view).unwrap();
        let within = Duration::from_secs(9);
        assert_eq!(remote.post_patiently(&json!({}), within).await, Ok(json!({"code": 200})));
        // What is wrong stays wrong.
        remote.post_patiently(&json!({}), within).await.unwrap_err();
        assert_eq!(server.asked.lock().len(), 3);
    }

    #[test]
    fn a_path_is_never_empty_and_has_no_empty_part() {
        assert_eq!(with_clean_path("https://a:1"), "https://a:1/");
        assert_eq!(with_clean_path("https://a//b/c/?d=//"), "https://a/b/c?d=//");
    }
}

//! The kubelet's own HTTPS server, by which `kubectl logs`, `exec` and the like, and monitoring reach the node.
//!
//! | path | |
//! |---|---|
//! | `/containerLogs/{namespace}/{pod}/{container}` | [`logs`] |
//! | `/exec`, `/attach`, `/run`, `/portForward` | [`streams`](self::attach) |
//! | `/pods`, `/runningpods/`, `/configz`, `/healthz` | [`facts`] |
//! | `/stats/summary`, `/metrics`, `/metrics/{cadvisor,resource,probes}` | [`crate::stats`] |

mod access;
mod attach;
mod connections;
mod facts;
mod identity;
mod logs;

use std::{net::SocketAddr, sync::Arc};

use api_client::{Body, body};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::host::Host;
use access::{Access, Peer};
use connections::{Activity, HANDSHAKE, accept, listen, talk};
pub use identity::check as check_identity;

/// The paths that `enableDebuggingHandlers: false` turns off.
const DEBUGGING: [&str; 8] = ["run", "exec", "attach", "portForward", "containerLogs", "runningpods", "debug", "logs"];

/// An answer that is not what was asked for: plain text, as the stock kubelet's.
#[derive(Debug)]
pub struct Refusal(pub StatusCode, pub String);

impl Refusal {
    fn missing(text: impl Into<String>) -> Self {
        Self(StatusCode::NOT_FOUND, text.into())
    }

    fn bad(text: impl Into<String>) -> Self {
        Self(StatusCode::BAD_REQUEST, text.into())
    }

    fn failed(text: impl Into<String>) -> Self {
        Self(StatusCode::INTERNAL_SERVER_ERROR, text.into())
    }

    fn answer(self) -> Response<Body> {
        let mut answer = Response::new(body(self.1));
        *answer.status_mut() = self.0;
        answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        answer
    }
}

/// Serves until the caller drops it.
pub async fn serve(host: Arc<Host>) {
    let options = &host.options;
    let checked = async {
        if options.port != 0 {
            let (config, configs) = watch::channel(None);
            tokio::join!(identity::keep(&host, config), serve_tls(&host, configs));
        }
    };
    let open = async {
        if options.healthz_port != 0 {
            let listener = listen(SocketAddr::new(options.healthz_address, options.healthz_port)).await;
            accept(listener, |stream, activity| {
                let host = host.clone();
                talk(stream, activity, move |request| health(host.clone(), request))
            })
            .await;
        }
    };
    tokio::join!(checked, open);
}

async fn serve_tls(host: &Arc<Host>, mut configs: watch::Receiver<Option<TlsAcceptor>>) {
    if configs.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let listener = listen(SocketAddr::new(host.options.address, host.options.port)).await;
    let access = Arc::new(Access::new(host.client.clone(), &host.options));
    accept(listener, |stream, activity| {
        let (host, access, tls) = (host.clone(), access.clone(), configs.borrow().clone());
        async move {
            let tls = tls.ok_or("no serving certificate")?;
            let stream = tokio::time::timeout(HANDSHAKE, tls.accept(stream)).await??;
            let peer = Arc::new(stream.get_ref().1.peer_certificates().and_then(Peer::of_chain));
            let state = activity.clone();
            talk(stream, activity, move |request| {
                answer(host.clone(), access.clone(), peer.clone(), state.clone(), request)
            })
            .await
        }
    })
    .await;
}

async fn health(host: Arc<Host>, request: Request<Body>) -> Response<Body> {
    let first = request.uri().path().trim_start_matches('/').split('/').next();
    if first == Some("healthz") { facts::healthz(&host) } else { unknown().answer() }
}

fn unknown() -> Refusal {
    Refusal::missing("404 page not found\n")
}

async fn answer(
    host: Arc<Host>,
    access: Arc<Access>,
    peer: Arc<Option<Peer>>,
    activity: Activity,
    request: Request<Body>,
) -> Response<Body> {
    // Authorization and routing see the same segments.
    let decoded: Vec<_> = request.uri().path().trim_matches('/').split('/').map(decoded).collect();
    let parts: Vec<&str> = decoded.iter().map(String::as_str).collect();
    let first = parts.first().copied().unwrap_or_default();
    if let Err(refusal) = access.check(peer.as_ref().as_ref(), request.headers(), request.method(), first).await {
        return refusal.answer();
    }
    let in_progress = activity.authorized();
    in_progress.until_end_of(route(&host, &parts, request).await.unwrap_or_else(Refusal::answer))
}

async fn route(host: &Arc<Host>, parts: &[&str], request: Request<Body>) -> Result<Response<Body>, Refusal> {
    let reads = request.method() == Method::GET;
    let debugging = host.options.debugging_handlers;
    match parts {
        [first, ..] if !debugging && DEBUGGING.contains(first) => {
            Err(Refusal(StatusCode::METHOD_NOT_ALLOWED, "Debug endpoints are disabled.\n".into()))
        }
        ["exec" | "attach" | "portForward", ..] if !reads && request.method() != Method::POST => {
            Err(Refusal(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed".into()))
        }
        ["healthz", ..] if reads => Ok(facts::healthz(host)),
        ["pods"] if reads => Ok(json(&facts::pods(host))),
        ["runningpods"] if reads => facts::running_pods(host).await.map(|pods| json(&pods)),
        ["configz"] if reads && debugging => Ok(json(&serde_json::json!({"kubeletconfig": host.options.in_force()}))),
        ["stats", "summary"] if reads => Ok(json(&crate::stats::summary(host).await)),
        ["metrics", which @ ..] if reads => {
            let text = crate::stats::metrics(host, which.first().copied().unwrap_or_default()).await;
            let mut answer = Response::new(body(text.ok_or_else(unknown)?));
            let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
            answer.headers_mut().insert(header::CONTENT_TYPE, kind);
            Ok(answer)
        }
        ["containerLogs", namespace, pod, container] if reads => {
            logs::answer(host, (namespace, pod, container), request.uri().query().unwrap_or_default()).await
        }
        ["run", namespace, pod, rest @ ..] if request.method() == Method::POST => {
            let (uid, container) = uid_and_last(rest).ok_or_else(unknown)?;
            attach::run(host, attach::Target { namespace, pod, uid, container }, request).await
        }
        [kind @ ("exec" | "attach"), namespace, pod, rest @ ..] => {
            let (uid, container) = uid_and_last(rest).ok_or_else(unknown)?;
            attach::open(host, *kind == "exec", attach::Target { namespace, pod, uid, container }, request).await
        }
        ["portForward", namespace, pod, rest @ ..] if rest.len() < 2 => {
            let uid = rest.first().copied().unwrap_or_default();
            attach::forward_ports(host, attach::Target { namespace, pod, uid, container: "" }, request).await
        }
        _ => Err(unknown()),
    }
}

/// `container` or `uid/container`.
fn uid_and_last<'a>(rest: &[&'a str]) -> Option<(&'a str, &'a str)> {
    match rest {
        [container] => Some(("", container)),
        [uid, container] => Some((uid, container)),
        _ => None,
    }
}

fn decoded(part: &str) -> String {
    percent_encoding::percent_decode_str(part).decode_utf8_lossy().into_owned()
}

fn json(document: &serde_json::Value) -> Response<Body> {
    let mut answer = Response::new(body(Bytes::from(document.to_string())));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

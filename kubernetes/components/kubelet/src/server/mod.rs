//! The kubelet's HTTPS server, through which `kubectl logs`, `exec` and monitoring reach the node.
//!
//! | path | module |
//! |---|---|
//! | `/containerLogs/{namespace}/{pod}/{container}` | [`logs`] |
//! | `/exec`, `/attach`, `/run`, `/portForward` | [`streaming`] |
//! | `/logs/` | [`node_logs`] |
//! | `/checkpoint/{namespace}/{pod}/{container}` | [`checkpoint`] |
//! | `/pods`, `/runningpods/` | [`pods`] |
//! | `/stats/summary`, `/metrics/{cadvisor,resource}` | [`crate::stats`] |
//! | `/metrics`, `/metrics/{probes,slis}` | [`crate::metrics`] |
//! | `/metrics/{name}` | [`crate::Options::metrics_pages`] |
//! | `/healthz` | [`health`] |
//! | `/statusz`, `/flagz` | [`zpages`] |
//! | `/reach` | [`reach`] |
//! | `/localVolumes` | [`crate::inventory`] |
//! | `/configz` | this one |
//! | a path of the embedding program | [`extension`] |
//!
//! [`pod_resources`] and [`pods_api`] are gRPC APIs on Unix sockets of their own.

mod auth;
mod checkpoint;
mod connections;
mod extension;
mod health;
mod logs;
mod node_logs;
pub mod pod_resources;
mod pods;
pub mod pods_api;
mod reach;
mod sessions;
mod streaming;
mod tls;
mod zpages;

use std::{net::SocketAddr, sync::Arc};

use api_client::{Body, body, metrics::encode};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::{
    certificate,
    host::Host,
    node,
    stats::{self, StatsProvider},
};
use auth::{Auth, Peer};
use connections::{Activity, HANDSHAKE_TIMEOUT, accept, listen, serve_http};
pub use extension::Extension;
pub use tls::check as check_identity;

/// The paths that `enableDebuggingHandlers: false` turns off.
const DEBUGGING: [&str; 10] =
    ["checkpoint", "run", "exec", "attach", "portForward", "containerLogs", "runningpods", "debug", "logs", "reach"];

/// An error response. It is plain text, as upstream.
#[derive(Debug)]
pub struct HttpError(pub StatusCode, pub String);

impl HttpError {
    fn not_found(text: impl Into<String>) -> Self {
        Self(StatusCode::NOT_FOUND, text.into())
    }

    fn bad_request(text: impl Into<String>) -> Self {
        Self(StatusCode::BAD_REQUEST, text.into())
    }

    fn internal(text: impl Into<String>) -> Self {
        Self(StatusCode::INTERNAL_SERVER_ERROR, text.into())
    }

    fn into_response(self) -> Response<Body> {
        let mut response = Response::new(body(self.1));
        *response.status_mut() = self.0;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        response
    }
}

struct Server {
    host: Arc<Host>,
    stats: Arc<StatsProvider>,
    auth: Auth,
    extension: Option<Extension>,
}

/// Serves until the caller drops the future.
pub async fn serve(host: Arc<Host>, stats: Arc<StatsProvider>, extension: Option<Extension>) {
    let options = &host.options;
    let secure = async {
        if options.port != 0 {
            let auth = Auth::new(host.client.clone(), options);
            let server = Arc::new(Server { host: host.clone(), stats, auth, extension });
            let (config, configs) = watch::channel(None);
            tokio::join!(tls::reload(&host, config), serve_tls(server, configs));
        }
    };
    let healthz = async {
        if options.healthz_port != 0 {
            let listener = listen(SocketAddr::new(options.healthz_address, options.healthz_port)).await;
            accept(listener, |stream, activity| {
                let host = host.clone();
                serve_http(stream, activity, move |request| healthz_only(host.clone(), request))
            })
            .await;
        }
    };
    tokio::join!(secure, healthz);
}

async fn serve_tls(server: Arc<Server>, mut configs: watch::Receiver<Option<TlsAcceptor>>) {
    if configs.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let listener = listen(SocketAddr::new(server.host.options.address, server.host.options.port)).await;
    accept(listener, |stream, activity| {
        let server = server.clone();
        let tls = configs.borrow().clone();
        async move {
            let tls = tls.ok_or("no serving certificate")?;
            let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
            let peer = Arc::new(stream.get_ref().1.peer_certificates().and_then(Peer::from_chain));
            let state = activity.clone();
            serve_http(stream, activity, move |request| handle(server.clone(), peer.clone(), state.clone(), request))
                .await
        }
    })
    .await;
}

async fn healthz_only(host: Arc<Host>, request: Request<Body>) -> Response<Body> {
    let first = request.uri().path().trim_start_matches('/').split('/').next();
    let checked = if first == Some("healthz") { health::progress(&host) } else { Err(unknown_path()) };
    checked.map_or_else(HttpError::into_response, |text| Response::new(body(text)))
}

fn unknown_path() -> HttpError {
    HttpError::not_found("404 page not found\n")
}

async fn handle(
    server: Arc<Server>,
    peer: Arc<Option<Peer>>,
    activity: Activity,
    request: Request<Body>,
) -> Response<Body> {
    if let Some((status, text)) =
        server.extension.as_ref().and_then(|own| own.respond(peer.as_ref().as_ref(), &request))
    {
        return HttpError(status, text.into()).into_response();
    }
    // Authorization and routing see the same segments.
    let decoded: Vec<_> = request.uri().path().trim_matches('/').split('/').map(decoded).collect();
    let parts: Vec<&str> = decoded.iter().map(String::as_str).collect();
    let first = parts.first().copied().unwrap_or_default();
    if let Err(error) = server.auth.check(peer.as_ref().as_ref(), request.headers(), request.method(), first).await {
        return error.into_response();
    }
    let in_progress = activity.authorized();
    in_progress.until_end_of(route(&server, &parts, request).await.unwrap_or_else(HttpError::into_response))
}

/// The text of `/metrics` or `/metrics/<page>`.
async fn metrics(Server { host, stats, .. }: &Server, page: &str) -> Result<String, HttpError> {
    Ok(match page {
        "" => {
            let own = host.clone();
            let read = move || std::io::Result::Ok(certificate::metrics_text(&own.options));
            let read = crate::blocking::on_path(&host.options.cert_dir, read).await;
            let read = read.map_err(|error| HttpError::internal(error.to_string()))?;
            let read = stats::claims::text(host).await + &read;
            let requests = encode(host.client.request_metrics());
            host.metrics.text(&host.options.node_name, node::VERSION, &host.status_cache.list()) + &read + &requests
        }
        "probes" => host.metrics.probes(),
        "slis" => host.metrics.slis(host.start_time),
        "resource" => stats::resource::text(&stats.cpu_and_memory().await),
        "cadvisor" => {
            let (snapshot, pause_image, images) =
                tokio::join!(stats.snapshot(), stats.pause_image(), host.image_directory());
            stats::cadvisor::text(host, &snapshot, pause_image, &images)
        }
        other => {
            let text = host.options.metrics_pages.render(other).await.ok_or_else(unknown_path)?;
            text.map_err(|error| HttpError(StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?
        }
    })
}

async fn route(server: &Server, parts: &[&str], request: Request<Body>) -> Result<Response<Body>, HttpError> {
    let host = &server.host;
    let is_get = request.method() == Method::GET;
    let debugging = host.options.debugging_handlers;
    let query = request.uri().query().unwrap_or_default();
    match parts {
        [first, ..] if !debugging && DEBUGGING.contains(first) => {
            Err(HttpError(StatusCode::METHOD_NOT_ALLOWED, "Debug endpoints are disabled.\n".into()))
        }
        [first, ..] if !allows(first, request.method()) => {
            Err(HttpError(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed".into()))
        }
        ["healthz"] if is_get => health::all(host, query).map(|text| Response::new(body(text))),
        ["healthz", name] if is_get => health::one(host, name).map(|text| Response::new(body(text))),
        ["statusz"] if is_get && debugging && host.options.is_enabled("ComponentStatusz") => {
            Ok(zpages::statusz(&host.options, host.start_time, request.headers()))
        }
        ["flagz"] if is_get && debugging && host.options.is_enabled("ComponentFlagz") => {
            Ok(zpages::flagz(&host.options, request.headers()))
        }
        ["pods"] if is_get => Ok(json(&pods::pods(host))),
        ["runningpods"] if is_get => pods::running_pods(host).await.map(|pods| json(&pods)),
        ["reach"] if is_get => reach::handle(query).await.map(|results| json(&results)),
        // The servers would otherwise wait for tasks that nothing carries out.
        ["localVolumes"] if !host.has_volume_agent => Err(unknown_path()),
        ["localVolumes"] if is_get => Ok(json(&serde_json::json!(crate::inventory::read(&host.options, query).await))),
        ["localVolumes"] if request.method() == Method::DELETE => {
            match crate::inventory::remove(&host.options, query).await {
                Ok(()) => Ok(Response::new(body(""))),
                Err(error) => Err(HttpError(StatusCode::CONFLICT, error.to_string())),
            }
        }
        ["configz"] if is_get && debugging => {
            Ok(json(&serde_json::json!({"kubeletconfig": host.options.effective_config()})))
        }
        ["stats", "summary"] if is_get => {
            let only_cpu_and_memory = query.split('&').any(|pair| pair == "only_cpu_and_memory=true");
            Ok(json(&stats::summary(host, &server.stats, only_cpu_and_memory).await))
        }
        ["metrics", page @ ..] if is_get => {
            let text = metrics(server, page.first().copied().unwrap_or_default()).await?;
            let mut response = Response::new(body(text));
            let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
            Ok(response)
        }
        ["containerLogs", namespace, pod, container] if is_get => {
            logs::handle(host, (namespace, pod, container), query).await
        }
        ["logs", ..] if !host.options.system_log_handler() => {
            Err(HttpError(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.\n".into()))
        }
        ["logs", path @ ..] => node_logs::handle(&host.options, path, request.uri()).await,
        ["checkpoint", ..] if !host.options.is_enabled("ContainerCheckpoint") => Err(unknown_path()),
        ["checkpoint", namespace, pod, container] if request.method() == Method::POST => {
            let target = streaming::Target { namespace, pod, uid: "", container };
            checkpoint::handle(host, target, query).await.map(|items| json(&items))
        }
        ["run", namespace, pod, rest @ ..] if request.method() == Method::POST => {
            let (uid, container) = uid_and_container(rest).ok_or_else(unknown_path)?;
            streaming::run(host, streaming::Target { namespace, pod, uid, container }, request).await
        }
        [kind @ ("exec" | "attach"), namespace, pod, rest @ ..] => {
            let (uid, container) = uid_and_container(rest).ok_or_else(unknown_path)?;
            streaming::open(host, *kind == "exec", streaming::Target { namespace, pod, uid, container }, request).await
        }
        ["portForward", namespace, pod, rest @ ..] if rest.len() < 2 => {
            let uid = rest.first().copied().unwrap_or_default();
            streaming::forward_ports(host, streaming::Target { namespace, pod, uid, container: "" }, request).await
        }
        _ => Err(unknown_path()),
    }
}

/// Whether the paths that begin with this segment may be requested with the method.
fn allows(first: &str, method: &Method) -> bool {
    match first {
        "exec" | "attach" | "portForward" | "logs" => method == Method::GET || method == Method::POST,
        "containerLogs" | "pods" | "runningpods" | "stats" | "metrics" | "healthz" | "configz" => method == Method::GET,
        _ => true,
    }
}

/// Splits `container` or `uid/container`.
fn uid_and_container<'a>(rest: &[&'a str]) -> Option<(&'a str, &'a str)> {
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
    let mut response = Response::new(body(Bytes::from(document.to_string())));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

//! The HTTP server: its routes, and its lifetime, which is that of the token.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::UNIX_EPOCH,
};

use api_client::Client;
use axum::{
    Router,
    extract::{Query, Request, State},
    middleware::{Next, from_fn, from_fn_with_state},
    response::{IntoResponse as _, Response},
    routing::get,
};
use http::{HeaderName, HeaderValue, Method, header};
use schema::ObjectExt as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::{
    access::{self, Token},
    error::Error,
    findings::Surveyor,
    heartbeat, history,
    kinds::{self, Kinds},
    list, object, overview, page, plot, response, search,
    state::{Console, Settings},
    tables::Tables,
    usage::Sampler,
};

/// Only this origin's files: no inline script, no frames, and no string that becomes HTML.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      object-src 'none'; require-trusted-types-for 'script'";
const HEADERS: [(HeaderName, HeaderValue); 4] = [
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    // Keeps logs and Secrets out of the browser's cache on disk.
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
];

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{0}")]
    Api(api_client::Error),
    #[error("cannot listen on 127.0.0.1:{port}")]
    Listen { port: u16, source: io::Error },
}

pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    console: Arc<Console>,
}

impl Server {
    /// Checks that the API server accepts the client's credentials, and opens the port.
    pub async fn bind(client: Client, settings: Settings) -> Result<Self, StartError> {
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let review = client.ask(Method::POST, "/apis/authentication.k8s.io/v1/selfsubjectreviews", Some(&review)).await;
        let user = review.map_err(StartError::Api)?.text("/status/userInfo/username").to_owned();
        let port = settings.port;
        let failed = |source| StartError::Listen { port, source };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let console = Console {
            client,
            token: Token::new(settings.ttl),
            settings,
            kinds: Kinds::default(),
            tables: Tables::default(),
            sampler: Sampler::default(),
            surveyor: Surveyor::default(),
            user,
        };
        Ok(Self { listener, address, console: Arc::new(console) })
    }

    /// The name under which the API server knows the caller.
    pub fn user(&self) -> &str {
        &self.console.user
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// The token is in the fragment, which browsers send neither in requests nor in `Referer`.
    pub fn link(&self) -> String {
        format!("http://{}/#token={}", self.address, self.console.token.secret)
    }

    /// Serves until the link expires.
    pub async fn run(self) -> io::Result<()> {
        let ttl = self.console.settings.ttl;
        let serving = axum::serve(self.listener, routes(self.console)).into_future();
        tokio::time::timeout(ttl, serving).await.unwrap_or(Ok(()))
    }
}

/// A GET route from an `async fn(&Console, &Query) -> Result<Value, Error>`.
macro_rules! read {
    ($function:path, $query:ty) => {
        get(|State(console): State<Arc<Console>>, Query(query): Query<$query>| async move {
            $function(&console, &query).await.map(response::json)
        })
    };
}

fn routes(console: Arc<Console>) -> Router {
    Router::new()
        .route("/api/heartbeat", get(heartbeat::heartbeat))
        .route("/api/session", get(session))
        .route("/api/overview", read!(overview, Scope))
        .route("/api/usage", read!(plot::plot, plot::Query))
        .route("/api/list", read!(list::page, list::Query))
        .route("/api/search", read!(search::search, search::Query))
        .route("/api/object", read!(object::object, object::Query))
        .route("/api/explanation", read!(object::explanation, object::Query))
        .route("/api/logs", read!(object::logs, object::Query))
        .route("/api/history", read!(history::history, object::Query))
        .route_layer(from_fn_with_state(console.clone(), require_token))
        .with_state(console)
        .merge(page::routes())
        .layer(from_fn(guard))
}

async fn require_token(State(console): State<Arc<Console>>, request: Request, next: Next) -> Result<Response, Error> {
    console.token.check(request.headers())?;
    Ok(next.run(request).await)
}

async fn guard(request: Request, next: Next) -> Response {
    match access::check_site(request.headers()) {
        Ok(()) => (HEADERS, next.run(request).await).into_response(),
        Err(error) => (HEADERS, error).into_response(),
    }
}

async fn session(State(console): State<Arc<Console>>) -> Result<Response, Error> {
    let Console { client, settings, token, user, .. } = &*console;
    let kinds = console.kinds.refresh(client).await?;
    let version = client.ask(Method::GET, "/version", None).await?;
    // Unlike a list, a review is answered while the store is down.
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "list", "resource": "pods"}},
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let may_list_all_pods = client.ask(Method::POST, path, Some(&review)).await?.flag("/status/allowed");
    Ok(response::json(json!({
        "user": user,
        "version": version["gitVersion"],
        "expires": token.expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
        "namespace": if may_list_all_pods { "" } else { &settings.namespace },
        "kinds": kinds.iter().map(kinds::name).collect::<Value>(),
        "showsSecrets": settings.show_secrets,
        "hasArchive": settings.archive.is_some(),
    })))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Scope {
    namespace: String,
}

async fn overview(console: &Console, scope: &Scope) -> Result<Value, Error> {
    overview::overview(console, &scope.namespace).await
}

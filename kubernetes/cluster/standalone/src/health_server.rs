//! The HTTPS server of the controller manager and the scheduler. Health checks are open to everyone; `/metrics` uses
//! delegated authentication and authorization.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context as _;
use api_client::{Body, Client, body, metrics::encode, progress::stalls};
use api_types::{
    authentication::{TokenReview, UserInfo},
    authorization::{NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
};
use flags::Flags;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::serving;

/// The timeout for the TLS handshake and for a request's headers.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 64;
const BACKLOG: u32 = 1024;

/// A condition of `/readyz`. It is also served alone, as `/readyz/NAME`.
pub struct ReadinessCheck {
    pub name: &'static str,
    pub passes: Box<dyn Fn() -> bool + Send + Sync>,
    /// What a failure means.
    pub reason: &'static str,
}

/// Starts serving in the background until `stop`, unless `port` is 0. `client` sends the reviews for `/metrics`.
pub async fn start(
    flags: &Flags,
    port: u16,
    client: Client,
    checks: Arc<[ReadinessCheck]>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let address = flags.get(serving::BIND_ADDRESS)?;
    if port == 0 {
        return Ok(());
    }
    let (certificates, key) = match serving::key_pair(flags)? {
        Some(identity) => (identity.certificates, identity.key),
        None => {
            let generated = rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()])?;
            (generated.cert.pem().into_bytes(), generated.signing_key.serialize_pem().into_bytes())
        }
    };
    let versions: &[_] =
        if serving::requires_tls13(flags)? { &[&rustls::version::TLS13] } else { rustls::DEFAULT_VERSIONS };
    let address = SocketAddr::new(address, port);
    let listener = trust::net::bind_exactly(address, false).and_then(|socket| socket.listen(BACKLOG));
    let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
    let acceptor = acceptor(&certificates, &key, versions)?;
    info!(%address, "serving health and metrics");
    host::task::spawn(accept(listener, acceptor, client, checks, stop));
    Ok(())
}

fn acceptor(
    certificates: &[u8],
    key: &[u8],
    versions: &[&'static SupportedProtocolVersion],
) -> anyhow::Result<TlsAcceptor> {
    let chain = CertificateDer::pem_slice_iter(certificates).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(key)?;
    let config = ServerConfig::builder_with_provider(Arc::new(trust::provider()))
        .with_protocol_versions(versions)?
        .with_no_client_auth()
        .with_cert_resolver(trust::identity(chain, key)?);
    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn accept(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    client: Client,
    checks: Arc<[ReadinessCheck]>,
    stop: CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let next = async {
            let permit = permits.clone().acquire_owned().await;
            (permit, listener.accept().await)
        };
        let (permit, accepted) = tokio::select! {
            () = stop.cancelled() => return,
            next = next => next,
        };
        match accepted {
            Ok((stream, _)) => {
                let acceptor = acceptor.clone();
                let client = client.clone();
                let checks = checks.clone();
                host::task::spawn(async move {
                    let _permit = permit;
                    serve_client(stream, acceptor, client, checks).await;
                });
            }
            Err(error) => {
                // The usual cause is a lack of file descriptors, which ends when connections close.
                debug!(%error, "a connection was not accepted");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn serve_client(stream: TcpStream, acceptor: TlsAcceptor, client: Client, checks: Arc<[ReadinessCheck]>) {
    let stream = match tokio::time::timeout(READ_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return debug!(%error, "TLS handshake failed"),
        Err(_elapsed) => return debug!("TLS handshake timed out"),
    };
    let service = service_fn(move |request: Request<Incoming>| {
        let client = client.clone();
        let checks = checks.clone();
        async move {
            let response = respond(&client, &checks, request.method(), request.uri().path(), request.headers()).await;
            Ok::<_, Infallible>(response)
        }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        debug!(error, "a connection failed");
    }
}

async fn respond(
    client: &Client,
    checks: &[ReadinessCheck],
    method: &Method,
    path: &str,
    headers: &HeaderMap,
) -> Response<Body> {
    let (code, text) = match path {
        "/healthz" | "/livez" => health(path, &[]),
        "/readyz" => health(path, checks),
        "/healthz/ping" | "/livez/ping" | "/readyz/ping" => (StatusCode::OK, "ok".to_owned()),
        "/metrics" => match authorize(client, method, path, headers).await {
            Ok(()) => (StatusCode::OK, encode([prometheus::gather(), client.request_metrics()].concat())),
            Err(denial) => denial,
        },
        _ => match checks.iter().find(|check| path.strip_prefix("/readyz/") == Some(check.name)) {
            Some(check) if (check.passes)() => (StatusCode::OK, "ok".to_owned()),
            Some(check) => (StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {}\n", check.reason)),
            None => (StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
        },
    };
    let mut response = Response::new(body(text));
    *response.status_mut() = code;
    let kind = header::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// A failure has the format of the API server's checks.
fn health(path: &str, checks: &[ReadinessCheck]) -> (StatusCode, String) {
    let stalled = stalls().into_iter().map(|stall| (stall.component, "it has stopped making progress"));
    let failed = checks.iter().filter(|check| !(check.passes)()).map(|check| (check.name, "reason withheld"));
    let lines: Vec<_> = stalled.chain(failed).map(|(name, reason)| format!("[-]{name} failed: {reason}\n")).collect();
    if lines.is_empty() {
        return (StatusCode::OK, "ok".to_owned());
    }
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{}{} check failed\n", lines.concat(), &path[1..]))
}

/// Authenticates the bearer token and authorizes the request through the API server.
async fn authorize(
    client: &Client,
    method: &Method,
    path: &str,
    headers: &HeaderMap,
) -> Result<(), (StatusCode, String)> {
    let failed = |error: api_client::Error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    let token = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let user = match token {
        None => UserInfo {
            username: "system:anonymous".into(),
            groups: ["system:unauthenticated".into()].into(),
            ..UserInfo::default()
        },
        Some(token) => {
            let mut review = TokenReview::default();
            review.spec.token = token.into();
            let status = client.api().create(&review).await.map_err(failed)?.status;
            if !status.authenticated {
                return Err((StatusCode::UNAUTHORIZED, "Unauthorized".to_owned()));
            }
            status.user
        }
    };
    let verb = method.as_str().to_lowercase();
    let attributes = NonResourceAttributes { path: path.into(), verb: verb.as_str().into(), ..Default::default() };
    let spec = SubjectAccessReviewSpec {
        user: user.username.clone(),
        uid: user.uid,
        groups: user.groups,
        extra: user.extra,
        non_resource_attributes: Some(attributes.into()),
        ..Default::default()
    };
    let review = SubjectAccessReview { spec, ..Default::default() };
    if client.api().create(&review).await.map_err(failed)?.status.allowed {
        return Ok(());
    }
    let name = user.username;
    Err((StatusCode::FORBIDDEN, format!("forbidden: User \"{name}\" cannot {verb} path \"{path}\"")))
}

#[cfg(test)]
mod tests {
    use api_client::{BoxError, Service};
    use http_body_util::BodyExt as _;
    use schema::ObjectExt as _;
    use serde_json::{Value, json};

    use super::*;

    /// A fake API server that knows one token, whose user is allowed everything.
    fn reviewer() -> Client {
        let service = tower::service_fn(|request: Request<Body>| async move {
            let bytes = request.into_body().collect().await?.to_bytes();
            let mut review: Value = serde_json::from_slice(&bytes)?;
            let is_known = review.text("/spec/token") == "good";
            review["status"] = match review.text("/kind") {
                "TokenReview" => json!({"authenticated": is_known, "user": {"username": "viewer"}}),
                _ => json!({"allowed": review.text("/spec/user") == "viewer"}),
            };
            Ok::<_, BoxError>(Response::new(body(review.to_string())))
        });
        Client::over(Service::new(service))
    }

    #[tokio::test]
    async fn a_readiness_check_is_part_of_readyz_and_has_its_own_path() {
        let checks = [
            ReadinessCheck { name: "good", passes: Box::new(|| true), reason: "" },
            ReadinessCheck { name: "bad", passes: Box::new(|| false), reason: "too early" },
        ];
        let client = reviewer();
        for (path, code) in
            [("/readyz", 500), ("/readyz/bad", 500), ("/readyz/good", 200), ("/livez/ping", 200), ("/livez/bad", 404)]
        {
            let response = respond(&client, &checks, &Method::GET, path, &HeaderMap::new()).await;
            assert_eq!(response.status(), code, "{path}");
        }
    }

    /// The stalls of the whole process count, so one test has both the healthy and the stalled case.
    #[tokio::test(start_paused = true)]
    async fn health_names_what_is_stalled_and_only_metrics_need_a_token() {
        let client = reviewer();
        let status = async |path: &str, token: &str| {
            let mut headers = HeaderMap::new();
            if !token.is_empty() {
                headers.insert(header::AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
            }
            respond(&client, &[], &Method::GET, path, &headers).await.status().as_u16()
        };
        assert_eq!(
            (status("/healthz", "").await, status("/livez", "bad").await, status("/nothing", "").await),
            (200, 200, 404)
        );
        let metrics = (status("/metrics", "").await, status("/metrics", "bad").await, status("/metrics", "good").await);
        assert_eq!(metrics, (403, 401, 200));

        let silent = tower::service_fn(|_| std::future::pending::<Result<Response<Body>, BoxError>>());
        let silent = Client::over(Service::new(silent));
        let stop = CancellationToken::new();
        let account = silent.clone();
        let options = controllers::Options::new(silent.clone(), move |_: &str| account.clone());
        let options = controllers::Options { controllers: vec!["job-controller".into()], ..options };
        tokio::spawn(controllers::run(options, stop.clone()));
        let scheduling = tokio::spawn(scheduler::run(silent, scheduler::Options::default(), stop.clone()));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(status("/healthz", "").await, 200);
        tokio::time::sleep(api_client::progress::STALL_TIMEOUT).await;
        let response = respond(&client, &[], &Method::GET, "/healthz", &HeaderMap::new()).await;
        assert_eq!(response.status(), 500);
        let text = String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap();
        assert!(text.contains("[-]scheduler failed: it has stopped making progress\n"), "{text}");
        assert!(text.contains("[-]job-controller failed") && text.ends_with("healthz check failed\n"), "{text}");
        stop.cancel();
        scheduling.await.unwrap().unwrap();
        assert!(stalls().iter().all(|stall| stall.component != "scheduler"));
    }
}

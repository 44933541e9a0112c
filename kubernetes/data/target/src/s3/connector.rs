//! The HTTP client under `object_store`. Its own would need a process-wide TLS provider, fail on a machine without
//! system authorities even for plain HTTP, and have other rules for proxies than the S3 clients in Go.

use std::{
    io,
    path::Path,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use http_client::{Client, Error, Redirects, Settings};
use hyper::body::{Body, Frame, Incoming};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    },
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};
use trust::ServerVerifier;

/// The redirects that AWS's SDK for Go follows. The others would turn a write into a GET, whose success means nothing.
const REDIRECTS: Redirects = Redirects { statuses: &[307, 308], ..Redirects::WITHOUT_DOWNGRADE };
/// Credentials beside `Authorization`, which a redirect must not take to another site.
const TOKEN_HEADERS: [&str; 2] = ["x-amz-security-token", "x-aws-ec2-metadata-token"];
/// For a whole request, which carries 8 MiB at most.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Uplinks are often slow. This allows 0.12 Mbit/s, and is as long as a node waits for its upload.
const LARGE_UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);
const LARGE_UPLOAD_BYTES: usize = 1 << 20;

#[derive(Clone, Debug)]
pub struct Connector {
    client: Client,
}

impl Connector {
    /// Trusts the authorities in `ca_file`, or else the system's.
    pub fn new(ca_file: Option<&Path>) -> anyhow::Result<Self> {
        let verifier = if let Some(file) = ca_file {
            let pem = crate::settings_file::read_text(file).context("--backup-s3-ca-file")?;
            let verifier = ServerVerifier::new(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect());
            ensure!(!verifier.trusts_nobody(), "--backup-s3-ca-file {}: it has no certificate", file.display());
            verifier
        } else {
            ServerVerifier::new(trust::system_roots())
        };
        let defaults = Settings::new(verifier.into_client().with_no_client_auth());
        // As in the S3 clients for Go: with gzip, a body would no longer match its length and its range.
        Ok(Self { client: Client::new(Settings { http2: false, gzip: false, redirects: REDIRECTS, ..defaults }) })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Connector {
    /// `object_store` would send a request seven times that gets a 501, like one that gets any other server error.
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let is_large = request.body().content_length() > LARGE_UPLOAD_BYTES;
            let deadline = Instant::now() + if is_large { LARGE_UPLOAD_TIMEOUT } else { REQUEST_TIMEOUT };
            let (mut head, body) = request.into_parts();
            for (name, value) in &mut head.headers {
                value.set_sensitive(value.is_sensitive() || TOKEN_HEADERS.contains(&name.as_str()));
            }
            let request = Request::from_parts(head, body.collect().await?.to_bytes());
            let response = timeout_at(deadline, self.client.send(request)).await;
            let response = response.map_err(|_| timed_out())?.map_err(classify)?;
            if response.status() == StatusCode::NOT_IMPLEMENTED {
                // `Bucket::explain` reads the status from this text.
                return Err(HttpError::new(HttpErrorKind::Unknown, io::Error::other("status code: 501")));
            }
            Ok(response
                .map(|body| HttpResponseBody::new(TimedBody { body, deadline: Box::pin(sleep_until(deadline)) })))
        })
    }
}

/// `object_store` decides by the kind whether it sends a request again.
fn classify(error: Error) -> HttpError {
    let kind = match &error {
        Error::Connect(_) => HttpErrorKind::Connect,
        Error::Interrupted(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => HttpErrorKind::Request,
        Error::Interrupted(_) => HttpErrorKind::Interrupted,
        _ => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, error)
}

fn timed_out() -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, io::Error::new(io::ErrorKind::TimedOut, "operation timed out"))
}

/// The body of a response, which fails at the deadline of its request.
struct TimedBody {
    body: Incoming,
    deadline: Pin<Box<Sleep>>,
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if self.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(timed_out())));
        }
        Pin::new(&mut self.body).poll_frame(cx).map_err(|error| classify(error.into()))
    }
}

#[cfg(test)]
mod tests {
    use http::{Response, header};
    use hyper::{server::conn::http1, service::service_fn};
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpListener;

    use super::*;

    /// Sends a PUT to a server that redirects it to another of its names with `status`. Returns the last response,
    /// whose body describes the request.
    async fn redirected_put(status: u16) -> (u16, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let service = service_fn(move |request: Request<Incoming>| async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.unwrap().to_bytes();
            let mut names: Vec<_> = head.headers.keys().map(header::HeaderName::as_str).collect();
            names.sort_unstable();
            Response::builder()
                .status(if head.uri == "/old" { status } else { 200 })
                .header(header::LOCATION, format!("http://localhost:{port}/new"))
                .body(format!("{} {body:?} {}", head.method, names.join(" ")))
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        let request = Request::put(format!("http://127.0.0.1:{port}/old")).header("x-amz-security-token", "secret");
        let request = request.body("data".to_owned().into()).unwrap();
        let (head, body) = Connector::new(None).unwrap().call(request).await.unwrap().into_parts();
        (head.status.as_u16(), String::from_utf8(body.bytes().await.unwrap().into()).unwrap())
    }

    #[tokio::test]
    async fn a_write_has_a_user_agent_and_follows_only_redirects_that_keep_it() {
        let sent = r#"PUT b"data" content-length host user-agent"#;
        assert_eq!(redirected_put(307).await, (200, sent.to_owned()));
        assert_eq!(redirected_put(302).await, (302, format!("{sent} x-amz-security-token")));
    }
}

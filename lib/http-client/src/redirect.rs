//! Redirects. Source of the rules: Go, `net/http/client.go`.

use std::net::IpAddr;

use bytes::Bytes;
use http::{HeaderName, Method, Request, Response, Uri, header};
use hyper::body::Incoming;
use url::Url;

use crate::{
    Error, host_and_port, parse_url,
    proxies::is_in_domain,
    urls::{is_https, written_host},
};

/// The tenth redirect is an error.
const REQUESTS_MAX: usize = 10;
const CREDENTIALS: [HeaderName; 3] = [header::AUTHORIZATION, header::COOKIE, header::PROXY_AUTHORIZATION];
const BODY_HEADERS: [HeaderName; 3] = [header::CONTENT_TYPE, header::CONTENT_LENGTH, header::CONTENT_ENCODING];

/// Which redirects are followed.
///
/// Credentials, and header values that are marked as sensitive, go only to the first request's host and its
/// subdomains, and never from HTTPS to HTTP.
#[derive(Clone, Copy)]
pub struct Redirects {
    /// A response with any other status is returned to the caller.
    pub statuses: &'static [u16],
    /// Whether a redirect from HTTPS to HTTP is followed. Otherwise it is an error.
    pub allows_downgrade: bool,
}

impl Redirects {
    /// As Go's default client.
    pub const ALL: Self = Self { statuses: &[301, 302, 303, 307, 308], allows_downgrade: true };
    pub const WITHOUT_DOWNGRADE: Self = Self { allows_downgrade: false, ..Self::ALL };

    /// Sends `request`, and the request for each redirect, with `round_trip`.
    ///
    /// # Errors
    /// Those of `round_trip`, and if a redirect is invalid, forbidden or one too many.
    pub async fn follow<F: Future<Output = Result<Response<Incoming>, Error>>>(
        self,
        mut request: Request<Bytes>,
        round_trip: impl Fn(Request<Bytes>) -> F,
    ) -> Result<Response<Incoming>, Error> {
        let first = request.uri().clone();
        for _ in 0..REQUESTS_MAX {
            let response = round_trip(request.clone()).await?;
            let status = response.status().as_u16();
            let location = response.headers().get(header::LOCATION).filter(|location| !location.is_empty());
            let Some(location) = location.filter(|_| self.statuses.contains(&status)) else { return Ok(response) };
            let next = resolve(request.uri(), &String::from_utf8_lossy(location.as_bytes()))?;
            let is_downgrade = is_https(request.uri()) && !is_https(&next);
            if is_downgrade && !self.allows_downgrade {
                return Err(Error::Downgrade);
            }
            if is_downgrade || !is_same_site(&first, &next) {
                remove_credentials(&mut request);
            }
            if written_host(&next) != written_host(request.uri()) {
                request.headers_mut().remove(header::HOST);
            }
            if !matches!(status, 307 | 308) {
                remove_body(&mut request);
            }
            *request.uri_mut() = next;
        }
        Err(Error::TooManyRedirects(REQUESTS_MAX))
    }
}

fn resolve(from: &Uri, location: &str) -> Result<Uri, Error> {
    let url = Url::parse(&from.to_string()).and_then(|from| from.join(location));
    parse_url(url.map_err(|error| Error::Location(error.to_string()))?.as_str())
}

/// Whether `next` has the host of `first` or a subdomain of it, on any port.
fn is_same_site(first: &Uri, next: &Uri) -> bool {
    let first = host_and_port(first).0.to_ascii_lowercase();
    let next = host_and_port(next).0;
    if first.parse::<IpAddr>().is_ok() { next == first } else { is_in_domain(next, &first) }
}

fn remove_credentials(request: &mut Request<Bytes>) {
    let headers = request.headers_mut();
    let marked: Vec<_> =
        headers.iter().filter(|(_, value)| value.is_sensitive()).map(|(name, _)| name.clone()).collect();
    for name in marked.into_iter().chain(CREDENTIALS) {
        headers.remove(name);
    }
}

/// After 301, 302 and 303, any method but HEAD becomes GET.
fn remove_body(request: &mut Request<Bytes>) {
    if request.method() != Method::HEAD {
        *request.method_mut() = Method::GET;
    }
    request.body_mut().clear();
    for name in BODY_HEADERS {
        request.headers_mut().remove(name);
    }
}

//! The client: its connection pool, and single round trips.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use http::{Extensions, HeaderValue, Request, Response, Uri, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::{
    client::legacy,
    rt::{TokioExecutor, TokioTimer},
};

use crate::{
    Error, Proxy, Settings, USER_AGENT, basic_auth,
    connector::{Connector, HasAnswered},
    error::causes,
    urls::{login, written_host},
};

/// As in client-go. Each idle connection to a dead server can cost one request.
const IDLE_CONNECTIONS_MAX: usize = 25;
/// As in client-go: a silent HTTP/2 connection is pinged after the first time, and closed after the second.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// Go limits only the size of all headers, to 10 MiB. `hyper`'s default is 100 headers.
const RESPONSE_HEADERS_MAX: usize = 1000;
const HTTP2_HEADER_BYTES_MAX: u32 = 400 << 10;

/// An HTTP client. Its clones share one connection pool.
#[derive(Clone)]
pub struct Client {
    pool: legacy::Client<Connector, Full<Bytes>>,
    connector: Connector,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Client").finish_non_exhaustive()
    }
}

impl Client {
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let connector = Connector(Arc::new(settings));
        let pool = legacy::Client::builder(TokioExecutor::new())
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .http1_title_case_headers(true)
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http1_ignore_invalid_headers_in_responses(true)
            .http1_max_headers(RESPONSE_HEADERS_MAX)
            .http2_max_header_list_size(HTTP2_HEADER_BYTES_MAX)
            .http2_keep_alive_interval(PING_INTERVAL)
            .http2_keep_alive_timeout(PING_TIMEOUT)
            .http2_keep_alive_while_idle(true)
            .build(connector.clone());
        Self { pool, connector }
    }

    /// Sends a request with an absolute URL, and follows redirects.
    ///
    /// # Errors
    /// If no response arrives, or a redirect is invalid. No status code is an error.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Incoming>, Error> {
        self.connector.0.redirects.follow(request, |request| self.round_trip(request)).await
    }

    /// Like [`send`](Self::send), but it returns a redirect as the response.
    ///
    /// # Errors
    /// If no response arrives.
    pub async fn round_trip(&self, mut request: Request<Bytes>) -> Result<Response<Incoming>, Error> {
        self.complete(&mut request)?;
        // Each failure takes one connection out of the pool, so the last attempt has a new one.
        let mut resends = 0..IDLE_CONNECTIONS_MAX;
        loop {
            match self.pool.request(request.clone().map(Full::new)).await {
                Ok(response) => {
                    if let Some(HasAnswered(flag)) = response.extensions().get() {
                        flag.store(true, Relaxed);
                    }
                    return Ok(response);
                }
                Err(error) if may_resend(&request, &error) && resends.next().is_some() => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Adds the default headers, and moves the URL's credentials into a header.
    fn complete(&self, request: &mut Request<Bytes>) -> Result<(), Error> {
        let settings = &self.connector.0;
        let invalid = |error: http::Error| Error::Url(error.to_string());
        let url = request.uri().clone();
        let host = written_host(&url);
        let headers = request.headers_mut();
        headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        if settings.gzip {
            headers.entry(header::ACCEPT_ENCODING).or_insert(HeaderValue::from_static("gzip"));
        }
        // `hyper` would omit a default port. It must choose if the connection may be HTTP/2, which has no such header.
        if !settings.http2 {
            let value = HeaderValue::try_from(host).map_err(|error| invalid(error.into()))?;
            headers.entry(header::HOST).or_insert(value);
        }
        let proxy = self.connector.proxy(&url).map_err(Error::Connect)?;
        if let Some(value) = proxy.filter(|proxy| proxy.forwards(&url)).and_then(Proxy::authorization) {
            headers.insert(header::PROXY_AUTHORIZATION, value);
        }
        if let Some([user, password]) = login(&url) {
            headers.entry(header::AUTHORIZATION).or_insert(basic_auth(&user, &password));
            *request.uri_mut() = http::uri::Builder::from(Uri::clone(&url)).authority(host).build().map_err(invalid)?;
        }
        Ok(())
    }
}

/// Whether Go would send the request again. `hyper` does so itself if it has not begun to write the request.
fn may_resend(request: &Request<Bytes>, error: &legacy::Error) -> bool {
    // An HTTP/2 server says with either of these that it has not processed the request. `hyper` may also report a
    // GOAWAY for a request that the server did get, so callers that offer HTTP/2 must tolerate a repetition.
    let is_unprocessed = causes(error).find_map(|cause| cause.downcast_ref::<h2::Error>()).is_some_and(|error| {
        let reason = if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
        error.is_remote() && error.reason() == Some(reason)
    });
    // A server may close an idle connection while a request is on its way.
    let mut extras = Extensions::new();
    if let Some(info) = error.connect_info() {
        info.get_extras(&mut extras);
    }
    let was_reused = extras.get().is_some_and(|HasAnswered(flag)| flag.load(Relaxed));
    let is_broken = matches!(Error::of_exchange(error), Error::Interrupted(_));
    is_unprocessed || (was_reused && is_broken && request.method().is_safe())
}

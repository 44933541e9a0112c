//! Which web pages are served. A browser lets any page send a POST or open a WebSocket without asking the server first,
//! so leaving out the CORS headers is not enough: the request must be refused.
//!
//! Browsers send `Origin` with every such request, and other clients do not. The check of the origin is that of Go's
//! `http.CrossOriginProtection`. A page can also point its own name at the member (DNS rebinding), so without TLS the
//! name must be one that the member knows.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderValue, StatusCode, Uri, header},
    middleware::Next,
    response::Response,
};

use crate::{
    access::{self, Access, Allowed},
    console,
    origin::Origin,
    plain,
};

/// Browsers send it only to HTTPS URLs and to localhost, and no page can set it.
const FETCH_SITE: &str = "sec-fetch-site";

#[derive(Debug, PartialEq, Eq)]
enum Refusal {
    ForeignOrigin,
    UnknownHost,
}

/// Middleware of everything on the client listeners.
pub async fn admit(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    let (status, origin) = match check(&access, &request) {
        Ok(()) => return next.run(request).await,
        Err(Refusal::ForeignOrigin) => (StatusCode::FORBIDDEN, origin(&request).unwrap_or_default().to_owned()),
        Err(Refusal::UnknownHost) => {
            (StatusCode::MISDIRECTED_REQUEST, format!("http://{}", access::authority(&request)))
        }
    };
    tracing::warn!(origin, "refused a web page whose origin is not in --cors");
    plain::error(status, &format!("web pages of {origin:?} are not served, since that origin is not in --cors"))
}

/// Middleware of the peer and metrics listeners, which have nothing for a web page.
pub async fn refuse(request: Request, next: Next) -> Response {
    if request.headers().contains_key(header::ORIGIN) {
        return plain::error(StatusCode::FORBIDDEN, "web pages are not served on this port");
    }
    next.run(request).await
}

fn origin(request: &Request) -> Option<&str> {
    request.headers().get(header::ORIGIN).map(|origin| origin.to_str().unwrap_or_default())
}

fn check(access: &Access, request: &Request) -> Result<(), Refusal> {
    let site = request.headers().get(FETCH_SITE).map(HeaderValue::as_bytes);
    let mut is_secured = Origin::of(request.extensions()).is_some_and(|origin| origin.is_secured);
    match origin(request) {
        Some(origin) if access.origins.has(origin) => return Ok(()),
        Some(origin) => {
            let (scheme, authority) = origin.split_once("://").ok_or(Refusal::ForeignOrigin)?;
            let is_own = match site {
                Some(site) => site == b"same-origin",
                None => authority.eq_ignore_ascii_case(access::authority(request)),
            };
            if !is_own {
                return Err(Refusal::ForeignOrigin);
            }
            // A proxy has ended TLS.
            is_secured |= scheme == "https";
        }
        // A page's GET of its own origin has no such header, and the console's data is read that way.
        None if request.uri().path().starts_with(console::PREFIX) => {}
        None => return Ok(()),
    }
    let host = access::host(request).to_ascii_lowercase();
    let is_fixed = host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_secured || site.is_some() || is_fixed || access.page_hosts.has(&host) {
        Ok(())
    } else {
        Err(Refusal::UnknownHost)
    }
}

/// The origins in `--cors` as browsers write them. None if one is not of the form `scheme://host[:port]`.
pub fn parse_origins(list: &str) -> Option<Allowed> {
    let mut origins = BTreeSet::new();
    for text in list.split(',').map(str::trim).filter(|text| !text.is_empty()) {
        if text == "*" {
            return Some(Allowed::All);
        }
        let uri: Uri = text.to_ascii_lowercase().parse().ok().filter(|uri: &Uri| uri.path() == "/")?;
        let scheme = uri.scheme_str()?;
        let host = uri.host()?;
        origins.insert(match (scheme, uri.port_u16()) {
            (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
            (_, Some(port)) => format!("{scheme}://{host}:{port}"),
        });
    }
    Some(Allowed::Only(origins))
}

/// The names under which pages are served without TLS: the member's `own` ones, and those of the allowed origins.
pub fn known_hosts<'a>(origins: &Allowed, own: impl Iterator<Item = &'a str>) -> Allowed {
    let Allowed::Only(origins) = origins else { return Allowed::All };
    let allowed = origins.iter().filter_map(|origin| Some(origin.parse::<Uri>().ok()?.host()?.to_owned()));
    let hosts: BTreeSet<String> = own.map(str::to_ascii_lowercase).chain(allowed).collect();
    if hosts.contains("*") { Allowed::All } else { Allowed::Only(hosts) }
}

#[cfg(test)]
mod tests {
    use super::{Refusal::*, *};
    use crate::{config::Config, flags::Flags};

    /// `flag` may be empty. `headers` are lines.
    fn verdict(flag: &str, path: &str, headers: &str) -> Result<(), Refusal> {
        let flags = ["--advertise-client-urls=http://Store.example:2379", flag];
        let flags = Flags::read(flags.into_iter().filter(|flag| !flag.is_empty()).map(String::from), []).unwrap();
        let mut request = Request::builder().uri(path);
        for (name, value) in headers.lines().filter_map(|line| line.split_once(": ")) {
            request = request.header(name, value);
        }
        check(&Config::from_flags(&flags).unwrap().access, &request.body(axum::body::Body::empty()).unwrap())
    }

    #[test]
    fn a_page_of_another_origin_is_served_only_if_it_is_listed() {
        for (flag, origin, expected) in [
            ("", "http://other.test", Err(ForeignOrigin)),
            ("--cors=", "http://other.test", Err(ForeignOrigin)),
            ("", "http://127.0.0.1:3000", Err(ForeignOrigin)),
            ("", "null", Err(ForeignOrigin)),
            ("", "http://127.0.0.1:2379", Ok(())),
            ("--cors=*", "http://other.test", Ok(())),
            ("--cors=http://a:1,https://App.test/", "https://app.test", Ok(())),
            ("--cors=https://app.test:443", "https://app.test", Ok(())),
            ("--cors=https://app.test", "http://app.test", Err(ForeignOrigin)),
            ("--host-whitelist=*", "http://other.test", Err(ForeignOrigin)),
        ] {
            let headers = format!("Host: 127.0.0.1:2379\nOrigin: {origin}");
            assert_eq!(verdict(flag, "/v3/kv/put", &headers), expected, "{flag} {origin}");
        }
    }

    #[test]
    fn a_name_that_may_be_rebound_serves_clients_but_no_pages() {
        for (flag, host, expected) in [
            ("", "other.test:2379", false),
            ("", "localhost.other.test:2379", false),
            ("", "localhost:2379", true),
            ("", "10.0.0.1:2379", true),
            ("", "[::1]", true),
            ("", "store.example:2379", true),
            ("--cors=http://other.test:2379", "other.test:2379", true),
            ("--host-whitelist=other.test", "other.test:2379", true),
            ("--host-whitelist=*", "other.test:2379", true),
        ] {
            let expected = || if expected { Ok(()) } else { Err(UnknownHost) };
            let client = format!("Host: {host}");
            assert_eq!(verdict(flag, "/v3/kv/put", &client), Ok(()));
            assert_eq!(verdict(flag, "/v3/kv/put", &format!("{client}\nOrigin: http://{host}")), expected(), "{host}");
            assert_eq!(verdict(flag, "/console/api/history", &client), expected(), "{host}");
        }
    }

    #[test]
    fn the_console_works_behind_a_proxy_that_ends_tls() {
        for (headers, expected) in [
            ("Host: proxy.test\nSec-Fetch-Site: cross-site", Ok(())),
            ("Host: proxy.test\nOrigin: https://proxy.test", Ok(())),
            ("Host: backend:2379\nOrigin: https://proxy.test\nSec-Fetch-Site: same-origin", Ok(())),
            ("Host: proxy.test\nOrigin: http://proxy.test\nSec-Fetch-Site: cross-site", Err(ForeignOrigin)),
        ] {
            assert_eq!(verdict("", "/console/", headers), expected, "{headers}");
        }
    }

    #[test]
    fn an_origin_has_a_scheme_and_no_path() {
        for list in ["a", "a:1", "http://a/b", "http://", "/"] {
            assert_eq!(parse_origins(list), None, "{list}");
        }
    }
}

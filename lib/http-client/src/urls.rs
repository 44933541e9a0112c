//! Hosts, ports and credentials in URLs.

use std::net::IpAddr;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderValue, Uri};
use percent_encoding::percent_decode_str;
use url::Url;

use crate::Error;

/// Parses a URL that may have spaces, an international host name or a fragment.
///
/// # Errors
/// If it is not an `http://` or `https://` URL.
pub fn parse_url(text: &str) -> Result<Uri, Error> {
    let url = Url::parse(text).map_err(|error| Error::Url(error.to_string()))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(Error::Url(format!("unsupported protocol scheme {:?}", url.scheme())));
    }
    // `Url` omits a default port, which Go keeps in the `Host` header.
    let verbatim = text.parse::<Uri>().ok().filter(|uri| text.is_ascii() && uri.scheme().is_some());
    verbatim.map_or_else(|| url.as_str().parse(), Ok).map_err(|error| Error::Url(error.to_string()))
}

/// The host and port of a URL. IPv6 addresses are returned without brackets.
#[must_use]
pub fn host_and_port(url: &Uri) -> (&str, u16) {
    let default_port = if is_https(url) { 443 } else { 80 };
    (url.host().unwrap_or("").trim_matches(['[', ']']), url.port_u16().unwrap_or(default_port))
}

/// Like Go's `net.JoinHostPort`.
#[must_use]
pub fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether a host, without brackets, is `localhost` or a loopback address.
pub(crate) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// The value of `Authorization` or `Proxy-Authorization` for a user name and password.
#[must_use]
#[expect(clippy::missing_panics_doc, reason = "base64 is valid in a header")]
pub fn basic_auth(user: &str, password: &str) -> HeaderValue {
    let value = format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")));
    let mut value = HeaderValue::try_from(value).expect("base64 is valid in a header");
    value.set_sensitive(true);
    value
}

/// A URL for messages, with `***` for its password.
#[must_use]
pub fn without_password(text: &str) -> String {
    let Some(mut url) = Url::parse(text).ok().filter(|url| url.password().is_some()) else { return text.to_owned() };
    url.set_password(Some("***")).map_or_else(|()| String::new(), |()| url.into())
}

pub(crate) fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// The decoded user name and password of a URL.
pub(crate) fn login(url: &Uri) -> Option<[String; 2]> {
    let (login, _) = url.authority()?.as_str().rsplit_once('@')?;
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    Some([user, password].map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()))
}

/// The host and port as they are written in a URL.
pub(crate) fn written_host(url: &Uri) -> &str {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    authority.rsplit_once('@').map_or(authority, |(_, host)| host).trim_end_matches(':')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_escaped_only_where_a_request_needs_it() {
        for (given, parsed) in [
            ("https://a.test:443/b?c#d", "https://a.test:443/b?c"),
            ("https://a.test/my realm", "https://a.test/my%20realm"),
            ("https://bücher.test/é", "https://xn--bcher-kva.test/%C3%A9"),
        ] {
            assert_eq!(parse_url(given).unwrap().to_string(), parsed);
        }
        for bad in ["", "/keys", "a.test:443", "ftp://a.test", "https://", "https://a.test:99999"] {
            assert!(matches!(parse_url(bad), Err(Error::Url(_))), "{bad}");
        }
    }

    #[test]
    fn a_password_is_hidden() {
        assert_eq!(without_password("https://me:secret@a.test/b"), "https://me:***@a.test/b");
        assert_eq!(without_password("https://a.test:443/b@c"), "https://a.test:443/b@c");
    }
}

//! The headers that the proxy reads, removes and adds.

use std::{
    borrow::Cow,
    net::{IpAddr, SocketAddr},
};

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Version,
    header::{
        CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, DATE, ETAG, EXPECT, EXPIRES, HOST, LAST_MODIFIED, LOCATION,
        REFRESH, SERVER, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
    },
    request::Parts,
};

use super::{connection::Connection, table::Table};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const ORIGINAL_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-original-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// A name in the DNS is no longer, with its last dot.
const MAX_HOST: usize = 254;

/// Returns the host and port that the request is for. Its target takes precedence over its `Host` header.
pub fn authority(head: &Parts, connection: &Connection) -> Result<HeaderValue, &'static str> {
    let mut hosts = head.headers.get_all(HOST).iter();
    let authority = match (head.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => return Err("the request has several Host headers"),
        (Some(authority), ..) => HeaderValue::from_str(authority.as_str()),
        (None, Some(host), _) => Ok(host.clone()),
        (None, None, _) if head.version == Version::HTTP_10 => connection.local.to_string().try_into(),
        (None, None, _) => return Err("the request has no Host header"),
    };
    authority.map_err(|_| "the host is invalid")
}

/// Returns the authority without its port, if it is valid.
pub fn host(authority: &HeaderValue) -> Option<&str> {
    let text = authority.to_str().ok()?;
    let host = match text.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => text,
    };
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)),
    };
    (is_valid && host.len() <= MAX_HOST).then_some(host)
}

/// Returns a request's header, with the values of a repeated one as a list.
pub fn value<'a>(head: &'a Parts, name: &HeaderName) -> Option<Cow<'a, [u8]>> {
    if let Some(authority) = head.uri.authority().filter(|_| name == HOST) {
        return Some(authority.as_str().as_bytes().into());
    }
    let values = head.headers.get_all(name).iter().map(|value| Cow::from(value.as_bytes()));
    values.reduce(|mut list, value| {
        list.to_mut().push(b',');
        list.to_mut().extend_from_slice(&value);
        list
    })
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let mut cookies =
        headers.get_all(COOKIE).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    tokens(headers, name).any(|found| found.eq_ignore_ascii_case(token.as_bytes()))
}

/// Returns the protocol that the message asks for or confirms. It is never HTTP or TLS, in which the client could send
/// the backend requests that no rule has routed.
pub fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_allowed = |protocol: &&[u8]| {
        !protocol.is_empty()
            && protocol.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._/+".contains(byte))
            && !matches!(
                &protocol.to_ascii_lowercase()[..],
                [b'h', b'2' | b'3', ..] | [b'h', b't', b't', b'p', ..] | [b't', b'l', b's', ..]
            )
    };
    let protocol = tokens(headers, &UPGRADE).find(is_allowed).filter(|_| has_token(headers, &CONNECTION, "upgrade"))?;
    HeaderValue::from_bytes(protocol).ok()
}

pub fn add_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocol);
}

pub fn is_grpc(head: &Parts) -> bool {
    let rest = || head.headers.get(CONTENT_TYPE)?.as_bytes().strip_prefix(b"application/grpc");
    head.version == Version::HTTP_2 && head.method == Method::POST && matches!(rest(), Some([] | [b'+' | b';', ..]))
}

/// Whether the body has a transfer coding other than `chunked`, which hyper does not decode.
pub fn has_unknown_coding(headers: &HeaderMap) -> bool {
    let mut codings = tokens(headers, &TRANSFER_ENCODING);
    codings.next().is_some_and(|first| !first.eq_ignore_ascii_case(b"chunked") || codings.next().is_some())
}

/// Whether a response's body would be unreadable without its `Transfer-Encoding`, which is not passed on.
pub fn is_compressed_in_transfer(headers: &HeaderMap) -> bool {
    let is_plain = |coding: &[u8]| coding.eq_ignore_ascii_case(b"chunked") || coding.eq_ignore_ascii_case(b"identity");
    !tokens(headers, &TRANSFER_ENCODING).all(is_plain)
}

fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&HeaderName) -> bool) {
    let unwanted: Vec<HeaderName> = headers.keys().filter(|name| is_unwanted(name)).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

/// Removes the headers that concern only one connection (RFC 9110, section 7.6.1).
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let others = tokens(headers, &CONNECTION).filter(|token| !token.eq_ignore_ascii_case(b"keep-alive"));
    let named: Vec<HeaderName> = others.filter_map(|token| HeaderName::from_bytes(token).ok()).collect();
    for name in named {
        headers.remove(name);
    }
    // It is mostly the only one, and `remove_if` then allocates nothing.
    headers.remove(CONNECTION);
    remove_if(headers, is_hop_by_hop);
}

/// Keeps the first of a response's headers that may occur only once, as nginx does. Clients refuse a second `Location`,
/// and with HTTP/2 a second `Content-Length`.
pub fn remove_repetitions(headers: &mut HeaderMap) {
    if headers.len() == headers.keys_len() {
        return;
    }
    for name in [CONTENT_LENGTH, CONTENT_TYPE, DATE, ETAG, EXPIRES, LAST_MODIFIED, LOCATION, REFRESH, SERVER] {
        if let Some(first) = headers.get(&name).cloned() {
            headers.insert(name, first);
        }
    }
}

pub fn is_hop_by_hop(name: &HeaderName) -> bool {
    let name = name.as_str();
    matches!(name, "connection" | "keep-alive" | "te" | "transfer-encoding" | "upgrade" | "http2-settings")
        || name == "proxy-connection"
}

/// CGI makes no difference between `-` and `_`, nor PHP between those and `.`, nor some servers between any signs.
fn folded(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' })
}

/// Removes these headers in all spellings that are the same to some backend.
pub fn remove_spellings(headers: &mut HeaderMap, names: &[HeaderName]) {
    let is_same = |a: &str, b: &str| a.len() == b.len() && folded(a).eq(folded(b));
    remove_if(headers, |name| names.iter().any(|other| is_same(name.as_str(), other.as_str())));
}

/// Whether a backend would believe that a proxy has set the header, and none that we trust has. Such a proxy may have
/// passed on the client's other spellings.
fn is_forged(name: &str, is_trusted: bool) -> bool {
    let starts_with = |start: &str| name.len() >= start.len() && folded(name).take(start.len()).eq(start.bytes());
    let is_known = ["x-forwarded-", "x-original-forwarded-", "ssl-client-"].into_iter().any(starts_with)
        || ["forwarded", "x-real-ip"].into_iter().any(|known| name.len() == known.len() && starts_with(known));
    is_known && !(is_trusted && folded(name).eq(name.bytes()))
}

/// Returns the nearest address in a trusted peer's `X-Forwarded-For` that is not a trusted proxy's. The client itself
/// may have written those before it.
fn forwarded_client(headers: &HeaderMap, table: &Table) -> Option<IpAddr> {
    let parse = |token| {
        let text = str::from_utf8(token).ok()?;
        text.parse().or_else(|_| text.parse().map(|address: SocketAddr| address.ip())).ok()
    };
    let mut client = None;
    for address in tokens(headers, &FORWARDED_FOR).rev().map_while(parse) {
        if !table.trusts(*client.insert(address.to_canonical())) {
            break;
        }
    }
    client
}

/// Turns the client's headers into the backend's, apart from `Host` and the framing. Returns the client's address.
pub fn rewrite(headers: &mut HeaderMap, authority: &HeaderValue, connection: &Connection, table: &Table) -> IpAddr {
    let is_trusted = table.trusts(connection.client);
    let forwarded = if is_trusted { forwarded_client(headers, table) } else { None };
    // hyper answers `Expect` itself. CGI would make `Proxy` the variable `HTTP_PROXY`.
    // Without `Trailer`, hyper sends no trailers in HTTP/1, which some servers would add to the checked headers.
    let is_unwanted = |name: &HeaderName| {
        name == EXPECT || name == TRAILER || name.as_str() == "proxy" || is_forged(name.as_str(), is_trusted)
    };
    // One pass spares most requests all further searches.
    if headers.keys().any(|name| is_hop_by_hop(name) || is_unwanted(name)) {
        let accepts_trailers = has_token(headers, &TE, "trailers");
        remove_hop_by_hop(headers);
        remove_if(headers, is_unwanted);
        if accepts_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
    }
    // HTTP/2 may split the cookies, which HTTP/1 does not allow.
    join(headers, &COOKIE, b"; ");
    let client = forwarded.and_then(|client| HeaderValue::try_from(client.to_string()).ok());
    let client = client.unwrap_or_else(|| connection.client_header.clone());
    if is_trusted {
        join(headers, &FORWARDED_FOR, b", ");
    }
    // Servers believe the first address of a list, which the client itself may have written.
    if let Some(list) = headers.insert(FORWARDED_FOR, client.clone()) {
        headers.insert(ORIGINAL_FORWARDED_FOR, list);
    } else if is_trusted {
        headers.remove(ORIGINAL_FORWARDED_FOR);
    }
    headers.insert(REAL_IP, client);
    headers.entry(FORWARDED_HOST).or_insert_with(|| authority.clone());
    // A trusted proxy's scheme would not fit our port.
    if !headers.contains_key(FORWARDED_PROTO) {
        let is_https = connection.is_tls || connection.is_behind_tls;
        headers.insert(FORWARDED_PROTO, HeaderValue::from_static(if is_https { "https" } else { "http" }));
        let port = if connection.is_behind_tls { 443 } else { connection.frontend.public_port };
        headers.entry(FORWARDED_PORT).or_insert_with(|| match port {
            80 => HeaderValue::from_static("80"),
            443 => HeaderValue::from_static("443"),
            port => port.into(),
        });
    }
    forwarded.unwrap_or(connection.client)
}

/// Whether the client has used TLS, with us or with a trusted proxy. The headers must have been rewritten.
pub fn is_https(headers: &HeaderMap) -> bool {
    // Traefik sends `wss` for a WebSocket.
    has_token(headers, &FORWARDED_PROTO, "https") || has_token(headers, &FORWARDED_PROTO, "wss")
}

fn join(headers: &mut HeaderMap, name: &HeaderName, separator: &[u8]) {
    if headers.get_all(name).iter().nth(1).is_some() {
        let values: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&values.join(separator)) {
            headers.insert(name, joined);
        }
    }
}

/// States the length of the body that will really be sent, whatever the client's headers said.
pub fn set_framing(headers: &mut HeaderMap, length: Option<u64>, is_http2: bool) {
    let had_length = headers.remove(CONTENT_LENGTH).is_some();
    match length {
        Some(0) if !had_length => None,
        Some(length) => headers.insert(CONTENT_LENGTH, length.into()),
        None if is_http2 => None,
        None => headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked")),
    };
}

//! URIs among a certificate's names, with the syntax of Go's `net/url`. The `url` crate follows browsers instead.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::host::is_domain;

pub struct Uri<'a> {
    pub text: &'a [u8],
    /// What name constraints apply to. A URI without a host, or with an address, has none and so violates them.
    pub domain: Option<String>,
}

impl<'a> Uri<'a> {
    /// `text` is ASCII.
    pub fn parse(text: &'a [u8]) -> Option<Self> {
        let host = host_and_port(str::from_utf8(text).ok()?).filter(|host| is_domain(host.as_bytes()))?;
        Some(Self { text, domain: domain(&host).map(str::to_owned) })
    }
}

fn domain(host_and_port: &str) -> Option<&str> {
    let host = match host_and_port.rsplit_once(':') {
        Some((host, _)) if host.contains([':', ']']) => return None,
        Some((host, _)) => host,
        None => host_and_port,
    };
    let is_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
    (!host_and_port.is_empty() && !is_address).then_some(host)
}

/// Checks the whole URI. The result is empty if it has no authority.
fn host_and_port(uri: &str) -> Option<String> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    unescape(fragment, |_| true)?;
    if uri.contains(|character: char| character.is_ascii_control()) {
        return None;
    }
    let (scheme, rest) = uri.split_once(':').filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", uri));
    let rest = rest.split_once('?').map_or(rest, |(rest, _query)| rest);
    let (first_segment, _) = split_before_path(rest);
    if scheme.is_empty() && first_segment.contains(':') {
        return None;
    }
    let is_opaque = !scheme.is_empty() && !rest.starts_with('/');
    if is_opaque {
        return Some(String::new());
    }
    let (authority, path) = rest.strip_prefix("//").map_or(("", rest), split_before_path);
    unescape(path, |_| true)?;
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    unescape(user, |_| true).filter(|_| consists_of(user, b"-._:~!$&'()*+,;=%@"))?;
    parse_host(scheme, host)
}

fn split_before_path(text: &str) -> (&str, &str) {
    text.split_at(text.find('/').unwrap_or(text.len()))
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic()) && consists_of(text, b"+-.")
}

fn parse_host(scheme: &str, host: &str) -> Option<String> {
    const SYMBOLS: &[u8] = b"-._~!$&'()*+,;=:[]<>\"%";
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    if !consists_of(host, SYMBOLS) || host.rfind('[').is_some_and(|position| position > 0) {
        return None;
    }
    if let Some(literal) = host.strip_prefix('[') {
        let (address, port) = literal.rsplit_once(']')?;
        let (address, zone) = address.split_once("%25").map_or((address, None), |(left, zone)| (left, Some(zone)));
        address.parse::<Ipv6Addr>().ok()?;
        let is_valid = zone != Some("") && (port.is_empty() || port.strip_prefix(':').is_some_and(is_port));
        return unescape(host, |byte| byte.is_ascii_alphanumeric() || SYMBOLS.contains(&byte)).filter(|_| is_valid);
    }
    // Other schemes may list several hosts with ports, as databases do.
    let is_web = ["http", "https"].iter().any(|web| scheme.eq_ignore_ascii_case(web));
    let split = if is_web { host.split_once(':') } else { host.rsplit_once(':') };
    unescape(host, |byte| byte == b'%').filter(|_| split.is_none_or(|(_, port)| is_port(port)))
}

fn consists_of(text: &str, symbols: &[u8]) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || symbols.contains(&byte))
}

/// Decodes percent escapes, which may stand only for bytes that are `allowed`.
fn unescape(text: &str, allowed: impl Fn(u8) -> bool) -> Option<String> {
    let mut parts = text.split('%');
    let mut decoded = parts.next()?.to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).filter(|(digits, _)| consists_of(digits, b""))?;
        decoded.push(u8::from_str_radix(digits, 16).ok().filter(|byte| allowed(*byte))?.into());
        decoded.push_str(rest);
    }
    Some(decoded)
}

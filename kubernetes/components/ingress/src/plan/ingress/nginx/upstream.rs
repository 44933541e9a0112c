//! The annotations about how requests reach the pods.

use std::time::Duration;

use super::{
    super::annotations::{Parsed, Reach, Reader, boolean, is_dns_name, local_name, number, one_of, pattern, token},
    template,
};
use crate::config::{Affinity, Condition, Retry, TextMatch, Timeouts};

#[derive(Default)]
pub struct Upstream<'a> {
    pub is_http2: bool,
    pub tls: Option<UpstreamTls<'a>>,
    /// Whether `tls` is only for requests that came with TLS.
    pub follows_scheme: bool,
    pub is_passthrough: bool,
    /// The Service for the time in which a backend has no ready pods.
    pub standby: Option<&'a str>,
    pub timeouts: Timeouts,
    pub retry: Option<Retry>,
    /// A cookie lacks its `Path` if `needs_cookie_path`.
    pub affinity: Option<Affinity>,
    pub needs_cookie_path: bool,
}

pub struct UpstreamTls<'a> {
    /// It has the authority, a client certificate, or both.
    pub secret: Option<&'a str>,
    pub verifies: bool,
    pub name: Option<&'a str>,
    pub sends_name: bool,
}

impl<'a> Upstream<'a> {
    pub fn read(reader: &mut Reader<'a>, namespace: &str) -> Self {
        // Whether it is HTTP/2, has TLS, and follows the request's scheme.
        let protocols = [
            ("HTTP", (false, false, false)),
            ("HTTPS", (false, true, false)),
            ("AUTO_HTTP", (false, true, true)),
            ("GRPC", (true, false, false)),
            ("GRPCS", (true, true, false)),
        ];
        // A misspelt HTTPS must not send requests in the clear.
        let protocol = reader.restriction("backend-protocol", Reach::Paths, |value| one_of(value, &protocols));
        let (is_http2, has_tls, follows_scheme) = protocol.unwrap_or_default();
        let is_passthrough = reader.is_on("ssl-passthrough");
        let [connect, read, send] = ["proxy-connect-timeout", "proxy-read-timeout", "proxy-send-timeout"]
            .map(|name| reader.get(name, seconds).filter(|time| !time.is_zero()));
        let needs_cookie_path = reader.unread.get("session-cookie-path").is_none_or(|path| attribute(path).is_err());
        Self {
            is_http2,
            tls: (has_tls || is_passthrough).then(|| tls(reader, namespace)),
            follows_scheme,
            is_passthrough,
            standby: reader.get("default-backend", |value| local_name(value, namespace)),
            timeouts: Timeouts { connect, read, send, ..Timeouts::default() },
            retry: retry(reader),
            affinity: cookie(reader).or_else(|| reader.get("upstream-hash-by", template::parse).map(Affinity::Hash)),
            needs_cookie_path,
        }
    }
}

fn seconds(value: &str) -> Parsed<Duration> {
    let seconds = number(value.strip_suffix('s').unwrap_or(value)).map_err(|_| "must be a number of seconds")?;
    Ok(Duration::from_secs(seconds.into()))
}

fn tls<'a>(reader: &mut Reader<'a>, namespace: &str) -> UpstreamTls<'a> {
    let name = |value: &'a str| if is_dns_name(value) { Ok(value) } else { Err("must be a DNS name".into()) };
    UpstreamTls {
        secret: reader.restriction("proxy-ssl-secret", Reach::Paths, |value| local_name(value, namespace)),
        verifies: reader.restriction("proxy-ssl-verify", Reach::Paths, boolean) == Some(true),
        name: reader.restriction("proxy-ssl-name", Reach::Paths, name),
        sends_name: reader.is_on("proxy-ssl-server-name"),
    }
}

fn retry(reader: &mut Reader<'_>) -> Option<Retry> {
    let tries = reader.get("proxy-next-upstream-tries", number);
    let attempts = tries.map_or(2, |tries| tries.checked_sub(1).unwrap_or(u32::MAX).min(8));
    let named = reader.get("proxy-next-upstream", |value| {
        let mut retry = Retry { attempts, ..Retry::default() };
        for word in value.split_whitespace() {
            match (word, word.strip_prefix("http_").and_then(|code| code.parse().ok())) {
                (_, Some(code @ 400..600)) => retry.codes.push(code),
                ("error" | "invalid_header", _) => {}
                ("timeout", _) => retry.on_timeout = true,
                ("non_idempotent", _) => retry.includes_non_idempotent = true,
                ("off", _) => retry.attempts = 0,
                _ => return Err(format!("has the unknown case \"{word:.40}\"")),
            }
        }
        Ok(retry)
    });
    named.or_else(|| tries.map(|_| Retry { attempts, on_timeout: true, ..Retry::default() }))
}

/// The value of a cookie's attribute.
pub fn attribute(value: &str) -> Parsed<&str> {
    let is_valid = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    if is_valid { Ok(value) } else { Err("does not fit into a cookie".into()) }
}

fn cookie(reader: &mut Reader<'_>) -> Option<Affinity> {
    reader.get("affinity", |value| one_of(value, &[("cookie", ())]))?;
    let same_site = |value| one_of(value, &[("None", "None"), ("Lax", "Lax"), ("Strict", "Strict")]);
    let attributes = [
        reader.get("session-cookie-domain", attribute).map(|domain| format!("; Domain={domain}")),
        reader.get("session-cookie-path", attribute).map(|path| format!("; Path={path}")),
        reader.get("session-cookie-samesite", same_site).map(|mode| format!("; SameSite={mode}")),
        reader.is_on("session-cookie-secure").then(|| "; Secure".into()),
        Some("; HttpOnly".into()),
    ];
    let [max_age, expires] = ["session-cookie-max-age", "session-cookie-expires"].map(|name| reader.get(name, seconds));
    Some(Affinity::Cookie {
        name: reader.get("session-cookie-name", token).unwrap_or_else(|| "INGRESSCOOKIE".into()),
        attributes: attributes.into_iter().flatten().collect(),
        max_age,
        expires,
    })
}

/// Which requests of another Ingress's path this one takes.
pub struct Canary {
    /// The first that holds says whether the canary gets the request. Otherwise the weight decides.
    pub rules: Vec<(Condition, bool)>,
    pub weight: u32,
    pub total: u32,
    /// Whether it has restrictions of its own. Only those of the main Ingress apply.
    pub is_restricted: bool,
}

impl Canary {
    pub fn read(reader: &mut Reader<'_>) -> Self {
        let words = || [("always", true), ("never", false)].map(|(word, takes)| (TextMatch::Exact(word.into()), takes));
        let mut rules = Vec::new();
        if let Some(name) = reader.get("canary-by-header", token) {
            let value = reader.get("canary-by-header-value", |value| Ok(TextMatch::Exact(value.into())));
            let has_pattern = reader.unread.contains_key("canary-by-header-pattern");
            let value = value.or_else(|| reader.get("canary-by-header-pattern", pattern).map(TextMatch::Pattern));
            let values = match value {
                Some(value) => vec![(value, true)],
                // With an invalid pattern, no request that has the header goes to the canary.
                None if has_pattern => vec![(TextMatch::Pattern("^".into()), false)],
                None => words().into(),
            };
            let name = name.to_ascii_lowercase();
            rules.extend(values.into_iter().map(|(value, takes)| (Condition::Header(name.clone(), value), takes)));
        }
        if let Some(name) = reader.get("canary-by-cookie", token) {
            rules.extend(words().map(|(value, takes)| (Condition::Cookie(name.clone(), value), takes)));
        }
        let total = reader.get("canary-weight-total", number).unwrap_or(100).max(100);
        Self { rules, weight: reader.get("canary-weight", number).unwrap_or(0).min(total), total, is_restricted: false }
    }
}

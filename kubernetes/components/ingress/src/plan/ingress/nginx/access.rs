//! The annotations that decide who may send a request. An invalid one closes.

use std::net::IpAddr;

use api_client::Key;
use ipnet::IpNet;

use super::{
    super::annotations::{
        Parsed, Reach, Reader, boolean, is_dns_name, line, local_name, networks, number, one_of, pattern, token, tokens,
    },
    snippet, template,
};
use crate::config::{AuthServer, ClientCertificate, ExternalAuth, Filter, Limit, Piece, Rate, Template};

#[derive(Default)]
pub struct Access<'a> {
    pub allow: Option<Vec<IpNet>>,
    pub deny: Vec<IpNet>,
    pub basic: Option<Basic<'a>>,
    pub external: Option<External<'a>>,
    /// The Secret with the authority, and the filter without it.
    pub client: Option<(&'a str, ClientCertificate)>,
    pub is_any_enough: bool,
    pub limit: Option<Filter>,
}

pub struct Basic<'a> {
    pub secret: &'a str,
    /// Whether the Secret has a key for each user, or an htpasswd file.
    pub is_map: bool,
    pub realm: String,
}

pub struct External<'a> {
    /// Its server is right only without `address`.
    pub filter: ExternalAuth,
    /// Absent if the URL has the request's own host.
    pub address: Option<(String, u16)>,
    pub is_tls: bool,
    /// A ConfigMap with further request headers.
    pub headers: Option<&'a str>,
}

impl<'a> Access<'a> {
    pub fn read(reader: &mut Reader<'a>, key: &Key) -> Self {
        let allowed =
            |value| networks(value).and_then(|all| if all.is_empty() { Err("is empty".into()) } else { Ok(all) });
        let [old, new] = ["whitelist-source-range", "allowlist-source-range"]
            .map(|name| reader.restriction(name, Reach::Paths, allowed));
        Self {
            allow: new.or(old),
            deny: reader.restriction("denylist-source-range", Reach::Paths, networks).unwrap_or_default(),
            basic: basic(reader, &key.namespace),
            external: external(reader, &key.namespace),
            client: client(reader, &key.namespace),
            is_any_enough: reader.get("satisfy", |value| one_of(value, &[("any", true), ("all", false)])) == Some(true),
            limit: limit(reader, key),
        }
    }

    pub(crate) fn restricts(&self) -> bool {
        let admits_all = self.allow.as_deref().is_none_or(has_all_addresses);
        !admits_all || !self.deny.is_empty() || self.has_authentication()
    }

    pub(crate) fn has_authentication(&self) -> bool {
        self.basic.is_some() || self.external.is_some() || self.client.is_some()
    }
}

pub fn has_all_addresses(networks: &[IpNet]) -> bool {
    let has_all = |is_ipv4: bool| networks.iter().any(|it| it.prefix_len() == 0 && it.addr().is_ipv4() == is_ipv4);
    has_all(true) && has_all(false)
}

fn basic<'a>(reader: &mut Reader<'a>, namespace: &str) -> Option<Basic<'a>> {
    let has_secret = reader.unread.contains_key("auth-secret");
    reader.restriction("auth-type", Reach::Paths, |value| match value {
        "basic" if has_secret => Ok(()),
        "basic" => Err("lacks auth-secret".into()),
        _ => Err("is supported only as \"basic\"".into()),
    })?;
    let kinds = [("auth-file", false), ("auth-map", true)];
    let is_map = reader.restriction("auth-secret-type", Reach::Paths, |value| one_of(value, &kinds)) == Some(true);
    let realm = reader.get("auth-realm", line).unwrap_or_default();
    let secret = reader.restriction("auth-secret", Reach::Paths, |value| local_name(value, namespace))?;
    Some(Basic { secret, is_map, realm })
}

fn external<'a>(reader: &mut Reader<'a>, namespace: &str) -> Option<External<'a>> {
    let mut external = reader.restriction(super::AUTH_URL, Reach::Paths, auth_url)?;
    external.headers = reader.restriction("auth-proxy-set-headers", Reach::Paths, |value| local_name(value, namespace));
    let filter = &mut external.filter;
    filter.method = reader.restriction("auth-method", Reach::Paths, token);
    // The backend trusts these, so a client's own must never get through.
    filter.response_headers = reader.restriction("auth-response-headers", Reach::Paths, tokens).unwrap_or_default();
    filter.always_sets_cookie = reader.is_on("auth-always-set-cookie");
    let parameter = reader.get("auth-signin-redirect-param", token).unwrap_or_else(|| "rd".into());
    filter.sign_in = reader.get("auth-signin", |url| sign_in(url, &parameter));
    let redirect = reader.get("auth-request-redirect", template::parse).unwrap_or_else(|| vec![Piece::RequestUri]);
    let headers = [
        ("x-original-url", vec![Piece::Scheme, Piece::Text("://".into()), Piece::Authority, Piece::RequestUri]),
        ("x-original-uri", vec![Piece::RequestUri]),
        ("x-original-method", vec![Piece::Method]),
        // A trusted proxy may pass on the client's own, and servers choose their rule by these three.
        ("x-forwarded-host", vec![Piece::Authority]),
        ("x-forwarded-method", vec![Piece::Method]),
        // It is only removed, since a value would turn on rules that ingress-nginx leaves off.
        ("x-forwarded-uri", Vec::new()),
        ("x-scheme", vec![Piece::Scheme]),
        ("x-sent-from", template::text("nginx-ingress-controller")),
        ("x-auth-request-redirect", redirect),
    ];
    filter.request_headers = headers.map(|(name, value)| (name.into(), value)).into();
    let further = reader.restriction("auth-snippet", Reach::Paths, snippet::auth_headers).unwrap_or_default();
    filter.request_headers.retain(|(name, _)| further.iter().all(|(other, _)| other != name));
    filter.request_headers.extend(further);
    Some(external)
}

fn auth_url<'a>(url: &str) -> Parsed<External<'a>> {
    let (is_tls, rest) = match url.split_once("://") {
        Some(("http", rest)) => (false, rest),
        Some(("https" | "$scheme", rest)) => (true, rest),
        _ => return Err("must begin with http:// or https://".into()),
    };
    let end = rest.find(['/', '?']).or_else(|| rest.find("$request_uri")).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    let (host, address) = match template::parse(authority)?[..] {
        [Piece::Host | Piece::Authority] => (vec![Piece::Host], None),
        [Piece::Text(_)] => (template::text(authority), Some(address(authority, is_tls)?)),
        _ => return Err("must have a fixed host or $host".into()),
    };
    if path.contains([' ', '#']) {
        return Err("has a space or a fragment".into());
    }
    let filter = ExternalAuth {
        server: AuthServer::Own { is_tls, others: Vec::new() },
        host,
        path_and_query: template::parse(&format!("{}{path}", if path.starts_with(['/', '$']) { "" } else { "/" }))?,
        method: None,
        request_headers: Vec::new(),
        response_headers: Vec::new(),
        sign_in: None,
        always_sets_cookie: false,
    };
    Ok(External { filter, address, is_tls, headers: None })
}

fn address(authority: &str, is_tls: bool) -> Parsed<(String, u16)> {
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0).ok_or("has an invalid port")?),
        None => (authority, if is_tls { 443 } else { 80 }),
    };
    let host = host.trim_end_matches('.').trim_matches(['[', ']']).to_ascii_lowercase();
    if is_dns_name(&host) || host.parse::<IpAddr>().is_ok() {
        Ok((host, port))
    } else {
        Err("has an invalid host".into())
    }
}

/// Adds the request's URL as a parameter, unless the URL has that one.
fn sign_in(url: &str, parameter: &str) -> Parsed<Template> {
    let query = url.split_once('?').map(|(_, query)| query);
    let mut pairs = query.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    if pairs.any(|(name, value)| name == parameter && !value.is_empty()) {
        return template::location(url);
    }
    let separator = if query.is_some() { '&' } else { '?' };
    template::location(&format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"))
}

fn client<'a>(reader: &mut Reader<'a>, namespace: &str) -> Option<(&'a str, ClientCertificate)> {
    reader.unread.get("auth-tls-secret")?;
    let modes = [
        ("on", Some((false, false))),
        ("optional", Some((true, false))),
        ("optional_no_ca", Some((true, true))),
        ("off", None),
    ];
    let mode = reader.restriction("auth-tls-verify-client", Reach::Hosts, |value| one_of(value, &modes));
    let secret = reader.restriction("auth-tls-secret", Reach::Hosts, |value| local_name(value, namespace))?;
    let (allows_missing, allows_invalid) = mode.unwrap_or(Some((false, false)))?;
    let depth = reader.restriction("auth-tls-verify-depth", Reach::Hosts, number).unwrap_or(1);
    let filter = ClientCertificate {
        authority: String::new(),
        allows_missing,
        allows_invalid,
        max_depth: u8::try_from(depth).ok(),
        subject: reader.restriction("auth-tls-match-cn", Reach::Hosts, pattern),
        error_page: reader.get("auth-tls-error-page", |url| template::location(url).map(|_| url.to_owned())),
        passes_certificate: reader.get("auth-tls-pass-certificate-to-upstream", boolean) == Some(true),
    };
    Some((secret, filter))
}

fn limit(reader: &mut Reader<'_>, key: &Key) -> Option<Filter> {
    let [concurrent, per_second, per_minute] = ["limit-connections", "limit-rps", "limit-rpm"]
        .map(|name| reader.restriction(name, Reach::Paths, number).filter(|limit| *limit > 0));
    concurrent.or(per_second).or(per_minute)?;
    let factor = reader.get("limit-burst-multiplier", number).filter(|factor| *factor > 0).unwrap_or(5);
    let rate = |limit: Option<u32>, seconds| {
        limit.map(|requests| Rate { requests, seconds, burst: requests.saturating_mul(factor) })
    };
    let [old, new] = ["limit-whitelist", "limit-allowlist"].map(|name| reader.get(name, networks));
    Some(Filter::Limit(Limit {
        key: format!("Ingress/{key}"),
        rates: rate(per_minute, 60).into_iter().chain(rate(per_second, 1)).collect(),
        concurrent,
        exempt: new.or(old).unwrap_or_default(),
        status: 503,
    }))
}

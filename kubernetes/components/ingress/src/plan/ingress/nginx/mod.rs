//! The annotations of ingress-nginx. Each is honoured, harmless, reported as without effect, or closes.

pub mod access;
pub mod edits;
pub mod snippet;
pub mod template;
pub mod upstream;

use api_client::Key;
use api_types::{ApiObject as _, networking::Ingress};

use self::{
    access::Access,
    edits::Edits,
    snippet::Snippets,
    upstream::{Canary, Upstream},
};
use super::{
    annotations::{INVALID, NGINX, Parsed, Reach, Reader, UNSUPPORTED, boolean, has_twin, is_dns_name, list},
    class, restrictions,
};

pub const ALIAS: &str = "server-alias";
pub const WWW: &str = "from-to-www-redirect";
pub const AUTH_URL: &str = "auth-url";
const MAX_ALIASES: usize = 20;
/// They tune nginx itself, or ask for what the proxy does anyway.
const HARMLESS: &str = "affinity-mode auth-keepalive auth-keepalive-requests \
    auth-keepalive-share-vars auth-keepalive-timeout client-body-buffer-size disable-proxy-intercept-errors \
    http2-push-preload preserve-trailing-slash proxy-buffer-size proxy-buffering proxy-buffers-number \
    proxy-busy-buffers-size proxy-max-temp-file-size relative-redirects service-upstream \
    session-cookie-change-on-failure ssl-prefer-server-ciphers use-port-in-redirects";
/// The values that ask for what the proxy does.
const DEFAULTS: [(&str, &str); 8] = [
    ("affinity-canary-behavior", "sticky"),
    ("auth-tls-verify-client", "off"),
    ("connection-proxy-header", "keep-alive"),
    ("limit-rate", "0"),
    ("limit-rate-after", "0"),
    ("load-balance", "round_robin"),
    ("proxy-http-version", "1.1"),
    ("proxy-next-upstream-timeout", "0"),
];
const MISSING: &str = "affinity-canary-behavior auth-cache-duration auth-cache-key \
    connection-proxy-header custom-http-errors \
    enable-opentelemetry enable-rewrite-log fastcgi-index fastcgi-params-configmap limit-rate limit-rate-after \
    load-balance mirror-host mirror-request-body mirror-target modsecurity-transaction-id \
    opentelemetry-operation-name opentelemetry-trust-incoming-span proxy-http-version proxy-next-upstream-timeout \
    proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-verify-depth \
    session-cookie-conditional-samesite-none ssl-ciphers stream-snippet upstream-hash-by-subset \
    upstream-hash-by-subset-size";

#[derive(Default)]
pub struct Nginx<'a> {
    pub access: Access<'a>,
    pub upstream: Upstream<'a>,
    pub edits: Edits<'a>,
    pub snippets: Snippets,
    pub canary: Option<Canary>,
    pub uses_regex: bool,
    pub streams_requests: bool,
    /// Whether HTTP is redirected on a host with a TLS entry.
    pub prefers_https: bool,
    /// The same on a host with any certificate. The class alone does not ask for it: a site without a TLS entry
    /// may be behind a load balancer that ends TLS.
    pub asks_for_https: bool,
    pub requires_https: bool,
    pub redirects_www: bool,
    pub aliases: Vec<&'a str>,
    pub has_access_log: Option<bool>,
}

impl<'a> Nginx<'a> {
    pub fn read(reader: &mut Reader<'a>, ingress: &Ingress) -> Self {
        // A canary that is taken for an ordinary Ingress could get all requests, without the other's restrictions.
        if reader.restriction("canary", Reach::Paths, boolean) == Some(true) {
            let mut canary = Canary::read(reader);
            canary.is_restricted =
                reader.unread.iter().any(|(name, value)| restrictions::of_name(name, value, false).is_some());
            reader.unread.retain(|name, value| !has(HARMLESS, name) && !DEFAULTS.contains(&(*name, *value)));
            for name in std::mem::take(&mut reader.unread).into_keys() {
                reader.note(UNSUPPORTED, name, "is on a canary, which has the main Ingress's annotations", None);
            }
            return Self { canary: Some(canary), ..Self::default() };
        }
        // A redirect loops behind a load balancer that ends TLS, so a site of another class gets none unasked. A
        // password must not travel in plain text, though.
        let has_login =
            ["auth-type", "auth-url", "auth-tls-secret"].iter().any(|name| reader.unread.contains_key(name));
        let redirects = reader.get("ssl-redirect", boolean);
        let snippets = Snippets::read(reader);
        let nginx = Self {
            access: Access::read(reader, &Key::from_object(ingress)),
            upstream: Upstream::read(reader, ingress.namespace()),
            edits: Edits::read(reader, ingress.namespace()),
            canary: None,
            uses_regex: reader.is_on("use-regex"),
            streams_requests: reader
                .get("proxy-request-buffering", boolean)
                .map_or(snippets.streams_requests(), |is_on| !is_on),
            snippets,
            prefers_https: redirects.unwrap_or(has_login || class::name_in(ingress) == Some(class::NGINX)),
            asks_for_https: redirects.unwrap_or(has_login),
            requires_https: reader.is_on("force-ssl-redirect"),
            redirects_www: reader.is_on(WWW),
            aliases: reader.get(ALIAS, aliases).unwrap_or_default(),
            has_access_log: reader.get("enable-access-log", boolean),
        };
        if nginx.access.allow.is_some() && !nginx.snippets.own.addresses.is_empty() {
            reader.note(UNSUPPORTED, snippet::CONFIGURATION, "has an allow or deny that follows the allow-list", None);
        }
        for (name, value) in std::mem::take(&mut reader.unread).into_iter().chain(std::mem::take(&mut reader.empty)) {
            note_unread(reader, ingress, name, value, nginx.access.has_authentication());
        }
        nginx
    }

    /// Returns the hosts that annotations add, each with the annotation's name and the rule's host that it stands for.
    pub(crate) fn further_hosts(&self, ingress: &'a Ingress) -> Vec<(&'static str, String, &'a str)> {
        let named = || ingress.spec.rules.iter().filter_map(|rule| rule.host.non_empty());
        let aliases = named().take(1).flat_map(|host| self.aliases.iter().map(move |it| (ALIAS, it.to_string(), host)));
        let twins = named().filter(|_| self.redirects_www).filter_map(|host| Some((WWW, www_twin(host)?, host)));
        aliases.chain(twins).collect()
    }
}

fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

/// Judges an annotation that no parser has taken.
fn note_unread(reader: &mut Reader<'_>, ingress: &Ingress, name: &str, value: &str, has_login: bool) {
    if has(HARMLESS, name) || DEFAULTS.contains(&(name, value)) || value == "false" {
        return;
    }
    let verification = ingress.annotation(&format!("{NGINX}auth-tls-verify-client")).map(str::trim);
    let is_turned_off = name.starts_with("auth-tls-") && verification.is_some_and(|it| it.eq_ignore_ascii_case("off"));
    let suspect = restrictions::of_name(name, value, has_login).filter(|suspect| {
        !is_turned_off
            && !suspect.intended.is_some_and(|known| known.name != name && has_twin(ingress, known.name, value))
    });
    match (name, suspect) {
        (_, None) if value.is_empty() => {}
        _ if has(MISSING, name) => reader.note(UNSUPPORTED, name, "is not supported", None),
        ("modsecurity-snippet" | "enable-modsecurity" | "enable-owasp-core-rules" | "enable-global-auth", _) => {
            reader.note(UNSUPPORTED, name, "asks for a protection that Rudder lacks", Some(Reach::Paths));
        }
        (_, Some(suspect)) => {
            let (reason, cause) = match suspect.intended.filter(|known| known.name == name).map(|known| known.needs) {
                Some(Some(needed)) if !value.is_empty() => (INVALID, format!("needs a valid {NGINX}{needed}")),
                Some(_) => (INVALID, "is empty".into()),
                None => (UNSUPPORTED, suspect.cause()),
            };
            reader.note(reason, name, &cause, Some(suspect.reach));
        }
        // ingress-nginx ignores these too.
        (_, None) => reader.note(UNSUPPORTED, name, "is unknown, or lacks the annotation that it belongs to", None),
    }
}

fn aliases(value: &str) -> Parsed<Vec<&str>> {
    let aliases: Vec<&str> = list(value).flat_map(str::split_whitespace).take(MAX_ALIASES + 1).collect();
    let is_host = |alias: &&str| *alias != "-" && is_dns_name(alias.strip_prefix("*.").unwrap_or(alias));
    if aliases.len() <= MAX_ALIASES && aliases.iter().all(is_host) {
        Ok(aliases)
    } else {
        Err(format!("must be at most {MAX_ALIASES} host names in lower case, without patterns"))
    }
}

/// Returns the host that `from-to-www-redirect` redirects to this one.
fn www_twin(host: &str) -> Option<String> {
    let twin = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), Into::into);
    (twin != "-" && is_dns_name(&twin)).then_some(twin)
}

/// Whether the Ingress has nginx's semantics.
pub fn applies_to(ingress: &Ingress) -> bool {
    class::name_in(ingress) == Some(class::NGINX)
        || ingress.metadata.annotations.keys().any(|key| key.as_str().starts_with(NGINX))
}

//! Recognizes an access restriction that has no effect as it is written: a misspelt name or prefix, a login without one
//! of its parts, or an annotation in the wrong place. ingress-nginx ignores these, and so publishes the site.
//!
//! Invariant: if an annotation restricts access, then a misspelling of its key does not leave the site open.

use super::annotations::{NGINX, Reach, list, networks};

/// The prefixes that are meant for this controller, also with typos.
const OWN_DOMAINS: [&str; 5] =
    ["nginx.ingress.kubernetes.io", "ingress.kubernetes.io", "kubernetes.io", "k8s.io", "rudder.io"];

/// The annotations that take part in a restriction, without their prefix.
const KNOWN: [Known; 24] = [
    Known::new("allowlist-source-range", Kind::AllowList, None),
    Known::new("whitelist-source-range", Kind::AllowList, None),
    Known::new("denylist-source-range", Kind::DenyList, None),
    Known::new("auth-type", Kind::Login, None),
    Known::new("auth-secret", Kind::Login, Some("auth-type")),
    Known::new("auth-secret-type", Kind::LoginOption, Some("auth-type")),
    Known::new("auth-realm", Kind::LoginOption, Some("auth-type")),
    Known::new("auth-url", Kind::Login, None),
    Known::new("auth-always-set-cookie", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-method", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-proxy-set-headers", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-request-redirect", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-response-headers", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-signin", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-signin-redirect-param", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-snippet", Kind::LoginOption, Some("auth-url")),
    Known::new("auth-tls-secret", Kind::Login, None),
    Known::new("auth-tls-verify-client", Kind::Login, Some("auth-tls-secret")),
    Known::new("auth-tls-match-cn", Kind::Login, Some("auth-tls-secret")),
    Known::new("auth-tls-verify-depth", Kind::LoginOption, Some("auth-tls-secret")),
    Known::new("auth-tls-error-page", Kind::LoginOption, Some("auth-tls-secret")),
    Known::new("enable-modsecurity", Kind::DenyList, None),
    Known::new("configuration-snippet", Kind::Snippet, None),
    Known::new("server-snippet", Kind::Snippet, None),
];

// Words that `has` looks for in names that are not near a known one.
const ADDRESS_WORDS: &str = "allowlist whitelist denylist blacklist blocklist sourcerange allowedip allowip deny block \
    restrict internalonly";
const LOGIN_WORDS: &str = "auth login passw oidc jwt";
const CERTIFICATE_WORDS: &str = "authtls clientcert clientcertificate clientca verifyclient mtls mutualtls";
/// Names with one of those parts, or with networks as their value, that keep nobody out.
const EXCEPTIONS: &str = "cors limitallowlist limitwhitelist ratelimit realip trusted forwarded proxyssl \
    nginxstatus wordblocklist noauth disableauth skipauth passcertificate framedeny";

/// The values with which an annotation asks for no restriction.
const OFF: [&str; 5] = ["false", "off", "none", "optional", "optional_no_ca"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    AllowList,
    /// Unlike an allow-list, it restricts nothing if it is empty.
    DenyList,
    /// It asks for a password, external authentication or a client certificate.
    Login,
    /// It only shows that some login is wanted.
    LoginOption,
    Snippet,
}

#[derive(Clone, Copy)]
pub struct Known {
    pub name: &'static str,
    kind: Kind,
    /// The annotation without which this one has no effect.
    pub needs: Option<&'static str>,
}

impl Known {
    const fn new(name: &'static str, kind: Kind, needs: Option<&'static str>) -> Self {
        Self { name, kind, needs }
    }
}

/// A key that is likely meant to restrict access.
pub struct Suspect {
    pub intended: Option<Known>,
    pub reach: Reach,
}

impl Suspect {
    /// Continues a sentence that begins with the key.
    pub fn cause(&self) -> String {
        match self.intended {
            Some(known) => format!("is unknown and may stand for {NGINX}{}", known.name),
            None => "is unknown and may restrict access".into(),
        }
    }
}

/// Judges an annotation that no parser has taken. `has_login` says whether the object has a login that works.
pub fn of_annotation(key: &str, value: &str, has_login: bool) -> Option<Suspect> {
    let key = key.to_ascii_lowercase();
    let (prefix, name) = key.split_once('/').unwrap_or(("", &key));
    // Without a slash, the prefix may have become a part of the name.
    if is_own_prefix(if prefix.is_empty() { name } else { prefix }) {
        return of_name(name, value, has_login);
    }
    // Other tools have annotations such as `author` or `auth-type`, so an unrelated prefix needs more evidence.
    let intended = closest(name).filter(|known| match known.kind {
        Kind::AllowList | Kind::DenyList => true,
        _ => prefix.is_empty() || (letters(known.name) == letters(name) && known.name != "auth-type"),
    });
    let guess = guess(name, value).filter(|kind| *kind == Kind::DenyList && is_networks(value));
    judge(name, intended, guess, value, has_login)
}

/// Judges an annotation that is meant for this controller by its name without the prefix.
pub fn of_name(name: &str, value: &str, has_login: bool) -> Option<Suspect> {
    let by_value = ((value.contains('/') || has(name, "source")) && is_networks(value)).then_some(Kind::DenyList);
    judge(name, closest(name), by_value.or_else(|| guess(name, value)), value, has_login)
}

/// Judges an unknown key of the proxy's settings. Several settings are networks, so the value alone is no evidence.
pub fn of_setting(key: &str, value: &str) -> Option<Suspect> {
    judge(key, closest(key), guess(key, value), value, false)
}

fn guess(name: &str, value: &str) -> Option<Kind> {
    if has(name, "snippet") {
        Some(Kind::Snippet)
    } else if has(name, ADDRESS_WORDS) || (has(name, "allow") && is_networks(value)) {
        Some(Kind::DenyList)
    } else {
        let is_login = has(name, LOGIN_WORDS) && !matches!(name, "author" | "authors");
        (is_login || has(name, CERTIFICATE_WORDS)).then_some(Kind::LoginOption)
    }
}

/// `guess` counts if no known annotation is `intended`.
fn judge(name: &str, intended: Option<Known>, guess: Option<Kind>, value: &str, has_login: bool) -> Option<Suspect> {
    let value = value.trim();
    let kind = intended.map(|known| known.kind).or_else(|| guess.filter(|_| !has(name, EXCEPTIONS)))?;
    let restricts = match kind {
        _ if OFF.iter().any(|off| off.eq_ignore_ascii_case(value)) => false,
        Kind::AllowList => !matches!(value.replace(' ', "").as_str(), "0.0.0.0/0" | "0.0.0.0/0,::/0"),
        Kind::DenyList => !value.is_empty(),
        // A chart's own login is turned off with empty values when another one replaces it.
        Kind::Login => !value.is_empty() || !has_login,
        Kind::LoginOption => !value.is_empty() && !has_login,
        // Many charts have a harmless snippet for WebSockets under the name `server-snippets`.
        Kind::Snippet => refuses_requests(value),
    };
    let meant = intended.map_or(name, |known| known.name);
    let is_for_hosts = has(meant, CERTIFICATE_WORDS) || has(meant, "serversnippet");
    restricts.then_some(Suspect { intended, reach: if is_for_hosts { Reach::Hosts } else { Reach::Paths } })
}

fn is_own_prefix(prefix: &str) -> bool {
    has(prefix, "nginx rudder") || OWN_DOMAINS.iter().any(|domain| typos(prefix, domain).is_some())
}

/// Returns the known annotation from which the name differs only by typos, or by the remains of a prefix.
fn closest(name: &str) -> Option<Known> {
    let near = KNOWN.iter().filter_map(|known| Some((typos(name, known.name)?, known)));
    let nearest = near.min_by_key(|(typos, _)| *typos).map(|(_, known)| known);
    let is_after_prefix = |known: &&Known| {
        letters(name).strip_suffix(&letters(known.name)).is_some_and(|rest| has(rest, "nginx ingress rudder"))
    };
    nearest.or_else(|| KNOWN.iter().find(is_after_prefix)).copied()
}

/// Counts the edits from `typed` to `valid`, unless there are more than one in five letters. `path-type` is thus not
/// taken for `auth-type`.
pub fn typos(typed: &str, valid: &str) -> Option<usize> {
    let typed = letters(typed);
    let valid = letters(valid);
    let edits_max = (valid.len() / 5).clamp(1, 3);
    let edits = (typed.len().abs_diff(valid.len()) <= edits_max).then(|| strsim::osa_distance(&typed, &valid))?;
    (edits <= edits_max).then_some(edits)
}

/// Letter case and punctuation do not count in a comparison of names.
fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

/// Whether one of the words is within a part of the name, or is two adjacent parts. `allow-lists` has `allowlist`, but
/// `upstream-tls` lacks `mtls`.
fn has(name: &str, words: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let parts = Vec::from_iter(name.split(|letter: char| !letter.is_ascii_alphanumeric()));
    words.split(' ').any(|word| {
        let is_word = |pair: &[&str]| {
            word.strip_prefix(pair[0]).is_some_and(|rest| matches!(pair[1].strip_prefix(rest), Some("" | "s")))
        };
        name.contains(word) || parts.windows(2).any(is_word)
    })
}

fn is_networks(value: &str) -> bool {
    list(value).next().is_some_and(|first| networks(first).is_ok())
}

/// Whether a snippet has a directive that refuses requests. It need not be one that the proxy supports.
fn refuses_requests(snippet: &str) -> bool {
    let lines = snippet.lines().filter_map(|line| line.split('#').next());
    lines.flat_map(|line| line.split([';', '{', '}'])).any(|directive| {
        let mut words = directive.split_whitespace();
        match (words.next().unwrap_or_default(), words.next().unwrap_or_default()) {
            (_, "off") => false,
            ("return", status) => status.starts_with('4'),
            ("deny" | "internal" | "ssl_verify_client" | "secure_link", _) => true,
            (name, _) => name.starts_with("auth_") || name.starts_with("access_by_lua"),
        }
    })
}

//! Cross-origin resource sharing, as Gateway API defines it or as ingress-nginx does it.

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header::*, request::Parts};

use super::{Effect, Exchange, Reply, TextMatch};
use crate::config;

const ANY: HeaderValue = HeaderValue::from_static("*");

pub struct Cors {
    allows_any_origin: bool,
    allows_credentials: bool,
    is_like_nginx: bool,
    origins: Vec<TextMatch>,
    methods: HeaderValue,
    headers: HeaderValue,
    exposed_headers: HeaderValue,
    max_age: HeaderValue,
}

impl Cors {
    pub fn new(config: &config::Cors) -> Option<Self> {
        let list = |items: &[String]| {
            let is_any = !config.is_like_nginx && items.iter().any(|item| item == "*");
            if is_any { Some(ANY) } else { items.join(", ").parse().ok() }
        };
        Some(Self {
            allows_any_origin: config.allows_any_origin,
            allows_credentials: config.allows_credentials,
            is_like_nginx: config.is_like_nginx,
            origins: config.origins.iter().map(TextMatch::new).collect::<Option<_>>()?,
            methods: list(&config.methods)?,
            headers: list(&config.headers)?,
            exposed_headers: list(&config.exposed_headers)?,
            max_age: config.max_age.into(),
        })
    }

    /// Answers a preflight request, and otherwise notes what the response gets.
    pub fn run<'a>(&'a self, exchange: &mut Exchange<'a>) -> Result<(), Reply> {
        let head = &exchange.head;
        let mut origin = head.headers.get(ORIGIN).cloned();
        if self.allows_any_origin && self.is_like_nginx {
            origin = Some(ANY);
        } else if !self.allows_any_origin
            && let Some(given) = &origin
        {
            let mut verdicts = self.origins.iter().map(|allowed| allowed.holds(given.as_bytes()));
            if verdicts.find(|verdict| *verdict != Ok(false)).transpose()?.is_none() {
                origin = None;
            }
        }
        let is_preflight = head.method == Method::OPTIONS
            && if self.is_like_nginx {
                origin.is_some()
            } else {
                head.headers.contains_key(ORIGIN) && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
            };
        exchange.notes.effects.push(Effect::Cors { cors: self, origin, is_preflight });
        if is_preflight { Err(Reply::empty(StatusCode::NO_CONTENT)) } else { Ok(()) }
    }

    pub fn finish(&self, origin: Option<HeaderValue>, is_preflight: bool, request: &Parts, headers: &mut HeaderMap) {
        // A cache must not give one origin's response to another.
        if origin != Some(ANY) {
            headers.append(VARY, HeaderValue::from_static("Origin"));
        }
        let Some(origin) = origin else { return };
        // With credentials, browsers take `*` for a name.
        let has_wildcards = self.is_like_nginx || !self.allows_credentials;
        let exposed = if self.exposed_headers == ANY && !has_wildcards {
            let names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
            names.join(", ").parse().ok()
        } else {
            Some(self.exposed_headers.clone())
        };
        let allowed = |list: &HeaderValue, asked| {
            if list == ANY && !has_wildcards { request.headers.get(asked).cloned() } else { Some(list.clone()) }
        };
        if !self.is_like_nginx {
            headers.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
        }
        let mut set = |name: HeaderName, value: Option<HeaderValue>| {
            headers.extend(value.filter(|value| !value.is_empty()).map(|value| (Some(name), value)));
        };
        set(ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin));
        set(ACCESS_CONTROL_ALLOW_CREDENTIALS, self.allows_credentials.then_some(HeaderValue::from_static("true")));
        set(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
        if is_preflight || self.is_like_nginx {
            set(ACCESS_CONTROL_ALLOW_METHODS, allowed(&self.methods, ACCESS_CONTROL_REQUEST_METHOD));
            set(ACCESS_CONTROL_ALLOW_HEADERS, allowed(&self.headers, ACCESS_CONTROL_REQUEST_HEADERS));
            set(ACCESS_CONTROL_MAX_AGE, Some(self.max_age.clone()));
        }
    }
}

//! The choice of a request's target and endpoint, and the cookie that repeats it.

use std::time::SystemTime;

use crate::{
    config::Affinity,
    proxy::{
        backend::{Choice, hash},
        filters::{Effect, Exchange, Reply},
        headers,
        table::Target,
    },
};

pub struct Destination<'a> {
    pub target: &'a Target,
    pub choice: Choice,
}

impl<'a> Destination<'a> {
    /// Returns `None` if no target has a weight.
    pub fn choose(exchange: &Exchange<'a>) -> Result<Option<Self>, Reply> {
        let targets = &exchange.route.targets;
        let preferred = match &exchange.route.config.affinity {
            None => None,
            Some(Affinity::Hash(template)) => {
                let hash = hash(exchange.text(template)?);
                targets.by_hash(hash).map(|target| Self { target, choice: Choice::Hash(hash) })
            }
            Some(Affinity::Cookie { name, .. }) => {
                let cookie = headers::cookie(&exchange.head.headers, name);
                let ids = cookie.and_then(|cookie| u128::from_str_radix(str::from_utf8(cookie).ok()?, 16).ok());
                ids.and_then(|ids| {
                    Some(Self { target: targets.by_id((ids >> 64) as u64)?, choice: Choice::Id(ids as u64) })
                })
            }
        };
        Ok(preferred.or_else(|| Some(Self { target: targets.next()?, choice: Choice::Client(exchange.client) })))
    }

    /// Sets the cookie, unless the client's names the endpoint that has responded.
    pub fn remember(&self, endpoint: u64, exchange: &mut Exchange<'_>) {
        let Some(Affinity::Cookie { name, attributes, max_age, expires }) = &exchange.route.config.affinity else {
            return;
        };
        if matches!(self.choice, Choice::Id(id) if id == endpoint) {
            return;
        }
        let mut cookie = format!("{name}={:016x}{endpoint:016x}{attributes}", self.target.id);
        cookie.extend(max_age.map(|age| format!("; Max-Age={}", age.as_secs())));
        cookie.extend(expires.map(|time| format!("; Expires={}", httpdate::fmt_http_date(SystemTime::now() + time))));
        if exchange.is_https && !attributes.split(';').any(|attribute| attribute.trim() == "Secure") {
            cookie += "; Secure";
        }
        exchange
            .notes
            .effects
            .extend(cookie.try_into().map(|cookie| Effect::SetCookie { cookie, is_for_errors: true }));
    }
}

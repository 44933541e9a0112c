//! Changes to the headers of requests and responses.

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{CONTENT_LENGTH, HOST, LOCATION, REFRESH, SET_COOKIE},
};

use super::{Exchange, Reply};
use crate::{
    config::{self, Piece, Template},
    proxy::headers,
};

pub struct HeaderChanges {
    remove: Vec<HeaderName>,
    add: Vec<(HeaderName, Value)>,
    pub skips_errors: bool,
}

enum Value {
    Fixed(HeaderValue),
    Template(Template),
}

/// Whether a route may write the header. Framing is the proxy's alone, since connections are shared between routes.
pub fn is_writable(name: &HeaderName) -> bool {
    name != CONTENT_LENGTH && name != HOST && !headers::is_hop_by_hop(name)
}

impl HeaderChanges {
    pub fn new(config: &config::HeaderChanges) -> Option<Self> {
        let removed = config.set.iter().map(|(name, _)| name).chain(&config.remove);
        let mut remove: Vec<HeaderName> = removed.map(|name| name.parse().ok()).collect::<Option<_>>()?;
        let add = config.set.iter().chain(&config.add).map(|(name, template)| {
            let value = match &template[..] {
                [Piece::Text(text)] => Value::Fixed(text.parse().ok()?),
                _ => Value::Template(template.clone()),
            };
            Some((name.parse().ok()?, value))
        });
        let mut add: Vec<_> = add.collect::<Option<_>>()?;
        // A request needs exactly one `Host`, so it can only be replaced.
        let host = add.iter().rposition(|(name, _)| name == HOST).map(|at| add.remove(at).1);
        remove.retain(is_writable);
        add.retain(|(name, _)| is_writable(name));
        add.extend(host.map(|value| (HOST, value)));
        Some(Self { remove, add, skips_errors: config.skips_errors })
    }

    /// Returns the headers to add. As in nginx, one whose value is empty is left out.
    pub fn values(&self, exchange: &Exchange<'_>) -> Result<Vec<(HeaderName, HeaderValue)>, Reply> {
        let mut values = Vec::with_capacity(self.add.len());
        for (name, value) in &self.add {
            let value = match value {
                Value::Fixed(value) => value.clone(),
                Value::Template(template) => exchange.header_value(template)?,
            };
            values.extend((!value.is_empty()).then(|| (name.clone(), value)));
        }
        Ok(values)
    }

    pub fn apply(&self, values: Vec<(HeaderName, HeaderValue)>, headers: &mut HeaderMap) {
        headers::remove_spellings(headers, &self.remove);
        for (name, value) in values {
            // A full map refuses the header, where `append` would panic.
            let _ = if name == HOST {
                headers.try_insert(name, value).map(drop)
            } else {
                headers.try_append(name, value).map(drop)
            };
        }
    }
}

fn edit(headers: &mut HeaderMap, name: HeaderName, edited: impl Fn(&[u8]) -> Option<Vec<u8>>) {
    if let http::header::Entry::Occupied(mut entry) = headers.entry(name) {
        for value in entry.iter_mut() {
            if let Some(new) = edited(value.as_bytes()).and_then(|new| new.try_into().ok()) {
                *value = new;
            }
        }
    }
}

pub fn rewrite_location(headers: &mut HeaderMap, from: &[u8], to: &[u8]) {
    edit(headers, LOCATION, |value| Some([to, value.strip_prefix(from)?].concat()));
    edit(headers, REFRESH, |value| {
        let (start, url) = value.split_at(value.windows(4).position(|part| part.eq_ignore_ascii_case(b"url="))? + 4);
        Some([start, to, url.strip_prefix(from)?].concat())
    });
}

pub fn rewrite_cookies(headers: &mut HeaderMap, attribute: &str, from: &str, to: &str) {
    let replaced = |part: &[u8]| {
        let (name, value) = str::from_utf8(part).ok()?.split_once('=')?;
        let rest = if attribute.eq_ignore_ascii_case("domain") {
            value.trim().trim_start_matches('.').eq_ignore_ascii_case(from.trim_start_matches('.')).then_some("")
        } else {
            value.trim().strip_prefix(from)
        };
        rest.filter(|_| name.trim().eq_ignore_ascii_case(attribute))
            .map(|rest| format!("{name}={to}{rest}").into_bytes())
    };
    edit(headers, SET_COOKIE, |cookie| {
        // The first part is the cookie's own name and value.
        let parts = cookie.split(|byte| *byte == b';').enumerate();
        let parts = parts.map(|(index, part)| replaced(part).filter(|_| index > 0).unwrap_or_else(|| part.to_vec()));
        Some(parts.collect::<Vec<_>>().join(&b';'))
    });
}

//! New paths for backends, and redirects.

use http::{StatusCode, uri::PathAndQuery};

use super::{
    Exchange, Reply,
    template::{IN_ESCAPED_PATH, escape},
};
use crate::{
    config::{self, PathMatch, Piece, Template},
    path,
    pattern::{Allowance, Pattern},
};

pub enum PathRewrite {
    Full(String),
    Prefix(String),
    Pattern(Pattern, Template),
}

impl PathRewrite {
    pub fn new(config: &config::PathRewrite) -> Option<Self> {
        Some(match config {
            config::PathRewrite::Full(path) => Self::Full(path.clone()),
            config::PathRewrite::Prefix(prefix) => Self::Prefix(prefix.trim_end_matches('/').to_owned()),
            config::PathRewrite::Pattern { pattern, to } => Self::Pattern(Pattern::new(pattern).ok()?, to.clone()),
        })
    }

    /// Returns the new path and query. They are made from the client's, whatever an earlier filter has done.
    pub fn apply(&self, exchange: &mut Exchange<'_>) -> Result<PathAndQuery, Reply> {
        let mut target = Vec::new();
        match self {
            Self::Full(path) => escape(&mut target, path.as_bytes(), IN_ESCAPED_PATH),
            Self::Prefix(prefix) => {
                escape(&mut target, prefix.as_bytes(), IN_ESCAPED_PATH);
                let length = match &exchange.route.config.path {
                    PathMatch::Prefix(matched) | PathMatch::Exact(matched) => matched.len(),
                    _ => 0,
                };
                if let Some(rest) = path::after_prefix(&path::without_single_dots(exchange.target.path()), length) {
                    target.push(b'/');
                    target.extend(rest.bytes());
                }
            }
            Self::Pattern(pattern, to) => {
                if !exchange.capture(pattern, &Piece::Path, &mut Allowance::default())? {
                    return Ok(exchange.current_target().clone());
                }
                return checked(with_leading_slash(replacement(exchange, to)?));
            }
        }
        append_query(&mut target, exchange);
        checked(with_leading_slash(target))
    }
}

/// Returns the URL or path that nginx's `rewrite` makes. It keeps the query, unless `to` ends with a question mark.
pub fn replacement(exchange: &Exchange<'_>, to: &[Piece]) -> Result<Vec<u8>, Reply> {
    let mut url = exchange.url(to)?;
    if matches!(to.last(), Some(Piece::Text(text)) if text.ends_with('?')) {
        url.pop();
    } else {
        append_query(&mut url, exchange);
    }
    Ok(url)
}

fn append_query(url: &mut Vec<u8>, exchange: &Exchange<'_>) {
    if let Some(query) = exchange.current_target().query() {
        url.push(if url.contains(&b'?') { b'&' } else { b'?' });
        url.extend(query.bytes());
    }
}

pub fn with_leading_slash(mut target: Vec<u8>) -> Vec<u8> {
    if !target.starts_with(b"/") {
        target.insert(0, b'/');
    }
    target
}

/// Parts that are harmless by themselves can form a dot segment, as `/app..` does if `/app(.*)` becomes `/static/$1`.
pub fn checked(target: Vec<u8>) -> Result<PathAndQuery, Reply> {
    let target = PathAndQuery::try_from(target).map_err(|_| Reply::bad_request("the rewritten path is invalid"))?;
    path::canonical(target.path()).map_err(Reply::bad_request)?;
    Ok(target)
}

pub struct Redirect {
    status: StatusCode,
    config: config::Redirect,
    path: Option<PathRewrite>,
}

impl Redirect {
    pub fn new(config: &config::Redirect) -> Option<Self> {
        let path = match &config.path {
            Some(path) => Some(PathRewrite::new(path)?),
            None => None,
        };
        Some(Self { status: config.status.try_into().ok()?, config: config.clone(), path })
    }

    pub fn reply(&self, exchange: &mut Exchange<'_>) -> Result<Reply, Reply> {
        let target = self.path.as_ref().map_or(Ok(exchange.target.clone()), |path| path.apply(exchange))?;
        let scheme = self.config.scheme.as_deref().unwrap_or(exchange.scheme());
        let host = self.config.host.as_deref().unwrap_or(exchange.host());
        // A trusted proxy's scheme would not fit the listener's port.
        let has_listeners_scheme = self.config.scheme.is_none() && exchange.is_https == exchange.connection.is_tls;
        let location = match (
            scheme,
            self.config.port.or(has_listeners_scheme.then_some(exchange.connection.frontend.public_port)),
        ) {
            (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}{target}"),
            (_, Some(port)) => format!("{scheme}://{host}:{port}{target}"),
        };
        Ok(Reply::redirect(self.status, location.into()))
    }
}

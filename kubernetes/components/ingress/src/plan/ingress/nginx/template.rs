//! Text with nginx's variables.

use super::super::annotations::{Parsed, line};
use crate::config::{Piece, Template};

pub fn parse(text: &str) -> Parsed<Template> {
    line(text)?;
    parse_lines(text)
}

/// Like [`parse`], for a body.
pub fn parse_lines(text: &str) -> Parsed<Template> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        pieces.extend((!before.is_empty()).then(|| Piece::Text(before.into())));
        let name;
        (name, rest) = match after.strip_prefix('{') {
            Some(inner) => inner.split_once('}').ok_or("has a variable without its closing brace")?,
            None if after.starts_with(|first: char| first.is_ascii_digit()) => after.split_at(1),
            None => {
                after.split_at(after.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(after.len()))
            }
        };
        pieces.push(variable(name).ok_or_else(|| format!("has the unknown variable ${name:.40}"))?);
    }
    pieces.extend((!rest.is_empty()).then(|| Piece::Text(rest.into())));
    Ok(pieces)
}

fn variable(name: &str) -> Option<Piece> {
    Some(match name {
        "1" | "2" | "3" | "4" | "5" | "6" | "7" | "8" | "9" => Piece::Capture(name.parse().ok()?),
        "scheme" | "pass_access_scheme" => Piece::Scheme,
        "host" | "server_name" => Piece::Host,
        "http_host" | "best_http_host" => Piece::Authority,
        "uri" | "document_uri" => Piece::Path,
        "args" | "query_string" => Piece::Query,
        "is_args" => Piece::QueryMark,
        "request_uri" => Piece::RequestUri,
        "escaped_request_uri" => Piece::EscapedRequestUri,
        "request_method" => Piece::Method,
        "req_id" => Piece::RequestId,
        "remote_addr" | "binary_remote_addr" => Piece::ClientAddress,
        "remote_user" => Piece::User,
        "ssl_client_escaped_cert" => Piece::ClientCertificate,
        "ssl_client_s_dn" => Piece::ClientSubject,
        _ => match name.split_once('_').filter(|(_, name)| http::HeaderName::try_from(*name).is_ok())? {
            ("http", name) => Piece::Header(name.replace('_', "-").to_ascii_lowercase()),
            ("cookie", name) => Piece::Cookie(name.into()),
            ("arg", name) => Piece::QueryValue(name.into()),
            _ => return None,
        },
    })
}

pub fn text(text: &str) -> Template {
    vec![Piece::Text(text.into())]
}

pub fn is_url(text: &str) -> bool {
    ["http://", "https://", "$scheme://"].iter().any(|start| text.starts_with(start))
}

/// Where a client is redirected: a URL or a path.
pub fn location(text: &str) -> Parsed<Template> {
    if (is_url(text) || text.starts_with('/')) && !text.contains(' ') {
        parse(text)
    } else {
        Err("must be a URL or a path".into())
    }
}

//! A rule's filters, timeouts and retries. Each error says what cannot be honoured.

use std::time::Duration;

use http::{HeaderName, HeaderValue};

use super::types::{self, HeaderModifier, PathModifier, Reference, Typed};
use crate::config::{Cors, Filter, HeaderChanges, PathRewrite, Piece, Redirect, Retry, TextMatch, Timeouts};

const MAX_ATTEMPTS: u32 = 10;
/// How long a backend may be silent if the rule turns its timeouts off.
const LONGEST_SILENCE: Duration = Duration::from_secs(24 * 3600);
/// A request holds its memory while it waits for the next attempt.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// `backend` resolves a mirror's reference. A mirror without a backend is left out.
pub fn compile(
    specs: &[types::Filter],
    backend: &mut dyn FnMut(&Reference) -> Option<String>,
) -> Result<Vec<Filter>, String> {
    let mut filters = Vec::new();
    for spec in specs {
        let kind = spec.r#type.as_str();
        let incomplete = || format!("the filter {kind} has no settings");
        match kind {
            "RequestHeaderModifier" => {
                filters.push(Filter::RequestHeaders(headers(
                    spec.request_header_modifier.as_ref().ok_or_else(incomplete)?,
                )?));
            }
            "ResponseHeaderModifier" => {
                filters.push(Filter::ResponseHeaders(headers(
                    spec.response_header_modifier.as_ref().ok_or_else(incomplete)?,
                )?));
            }
            "RequestRedirect" => {
                let url = spec.request_redirect.as_ref().ok_or_else(incomplete)?;
                filters.push(Filter::Redirect(Redirect {
                    status: url.status_code.unwrap_or(302),
                    scheme: url.scheme.clone(),
                    host: url.hostname.clone(),
                    port: url.port,
                    path: url.path.as_ref().map(path).transpose()?,
                }));
            }
            "URLRewrite" => {
                let url = spec.url_rewrite.as_ref().ok_or_else(incomplete)?;
                filters.extend(url.hostname.clone().map(|host| Filter::RewriteHost(vec![Piece::Text(host)])));
                filters.extend(url.path.as_ref().map(path).transpose()?.map(Filter::RewritePath));
            }
            "RequestMirror" => {
                let mirror = spec.request_mirror.as_ref().ok_or_else(incomplete)?;
                let fraction = mirror.fraction.as_ref().map(|it| (it.numerator, it.denominator.unwrap_or(100).max(1)));
                let (numerator, denominator) = fraction.unwrap_or((mirror.percent.unwrap_or(100), 100));
                filters.extend(backend(&mirror.backend_ref).map(|backend| Filter::Mirror {
                    backend,
                    numerator,
                    denominator,
                }));
            }
            "CORS" => filters.push(Filter::Cors(Box::new(cors(spec.cors.as_ref().ok_or_else(incomplete)?)))),
            _ => return Err(format!("the filter {kind} is not supported")),
        }
    }
    // A redirect ends the request, and must have the headers of all other filters.
    filters.sort_by_key(|filter| matches!(filter, Filter::Redirect(_)));
    Ok(filters)
}

fn headers(spec: &HeaderModifier) -> Result<HeaderChanges, String> {
    let name = |it: &String| match HeaderName::try_from(it) {
        Ok(name) => Ok(name.as_str().to_owned()),
        Err(_) => Err(format!("{it:?} is not a header name")),
    };
    let pair = |it: &Typed| match HeaderValue::try_from(&it.value) {
        Ok(_) => Ok((name(&it.name)?, vec![Piece::Text(it.value.clone())])),
        Err(_) => Err(format!("the value of the header {} is invalid", it.name)),
    };
    Ok(HeaderChanges {
        skips_errors: false,
        set: spec.set.iter().map(pair).collect::<Result<_, _>>()?,
        add: spec.add.iter().map(pair).collect::<Result<_, _>>()?,
        remove: spec.remove.iter().map(name).collect::<Result<_, _>>()?,
    })
}

fn path(spec: &PathModifier) -> Result<PathRewrite, String> {
    let absolute = |path: &str| format!("/{}", path.strip_prefix('/').unwrap_or(path));
    match spec.r#type.as_str() {
        "ReplaceFullPath" => Ok(PathRewrite::Full(absolute(&spec.replace_full_path))),
        "ReplacePrefixMatch" => Ok(PathRewrite::Prefix(absolute(&spec.replace_prefix_match))),
        other => Err(format!("the path modifier {other} is not supported")),
    }
}

fn cors(spec: &types::Cors) -> Cors {
    let origin = |origin: &String| {
        // Browsers leave out the scheme's own port.
        let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
        let origin = origin.strip_suffix(default_port).unwrap_or(origin).to_ascii_lowercase();
        match origin.split_once('*') {
            Some((start, end)) => {
                TextMatch::Pattern(format!("^{}[a-z0-9.-]+{}$", regex::escape(start), regex::escape(end)))
            }
            None => TextMatch::Exact(origin),
        }
    };
    Cors {
        allows_any_origin: spec.allow_origins.iter().any(|it| it == "*"),
        origins: spec.allow_origins.iter().filter(|it| *it != "*").map(origin).collect(),
        methods: spec.allow_methods.clone(),
        headers: spec.allow_headers.clone(),
        exposed_headers: spec.expose_headers.clone(),
        allows_credentials: spec.allow_credentials,
        max_age: spec.max_age.unwrap_or(5),
        is_like_nginx: false,
    }
}

pub fn timeouts(spec: &types::Timeouts) -> Result<Timeouts, String> {
    let request = duration(spec.request.as_deref())?;
    let attempt = duration(spec.backend_request.as_deref())?;
    let limit = |it: Option<Duration>| it.filter(|it| !it.is_zero());
    // The proxy's own limit on silence must not cut a longer timeout short.
    let read = request.or(attempt).map(|_| LONGEST_SILENCE);
    Ok(Timeouts { request: limit(request), attempt: limit(attempt), read, ..Timeouts::default() })
}

pub fn retry(spec: &types::Retry) -> Result<Retry, String> {
    Ok(Retry {
        attempts: spec.attempts.unwrap_or(1).min(MAX_ATTEMPTS),
        codes: spec.codes.clone(),
        on_timeout: true,
        includes_non_idempotent: false,
        backoff: duration(spec.backoff.as_deref())?.unwrap_or(Duration::from_millis(25)).min(MAX_BACKOFF),
    })
}

/// Reads Gateway API's format, such as `1m30s`.
fn duration(text: Option<&str>) -> Result<Option<Duration>, String> {
    let Some(text) = text else { return Ok(None) };
    let mut rest = text;
    let mut total = Duration::ZERO;
    let invalid = || format!("{text:?} is not a duration");
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit()).ok_or_else(invalid)?);
        let mut units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000)].into_iter();
        let (tail, unit) = units.find_map(|(name, unit)| Some((tail.strip_prefix(name)?, unit))).ok_or_else(invalid)?;
        total += Duration::from_millis(unit) * number.parse::<u32>().map_err(|_| invalid())?;
        rest = tail;
    }
    Ok(Some(total))
}

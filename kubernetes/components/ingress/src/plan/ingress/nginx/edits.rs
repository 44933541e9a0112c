//! The annotations that change a request or its response, or answer in the backend's place.

use super::{
    super::annotations::{INVALID, Parsed, Reader, boolean, list, local_name, number, pattern, tokens},
    template,
    upstream::attribute,
};
use crate::config::{Cors, Filter, HeaderChanges, Piece, Template, TextMatch};

/// What ingress-nginx applies in place of an invalid `proxy-body-size`.
const DEFAULT_BODY_LIMIT: u64 = 1 << 20;

#[derive(Default)]
pub struct Edits<'a> {
    pub cors: Option<Filter>,
    pub redirect: Option<Filter>,
    pub body_limit: Option<Filter>,
    /// They run after the access checks.
    pub forwarding: Vec<Filter>,
    pub rewrite: Option<Rewrite<'a>>,
    pub app_root: Option<Template>,
    /// A ConfigMap with response headers.
    pub headers: Option<&'a str>,
}

pub struct Rewrite<'a> {
    pub text: &'a str,
    pub to: Template,
    /// The target as nginx's `rewrite` has it, without the query that `to` appends to a URL.
    pub replacement: Template,
}

impl<'a> Edits<'a> {
    pub fn read(reader: &mut Reader<'a>, namespace: &str) -> Self {
        let mut set = Vec::from(["x-scheme", "x-forwarded-scheme"].map(|name| (name.to_owned(), vec![Piece::Scheme])));
        set.extend(reader.get("x-forwarded-prefix", template::parse).map(|to| ("x-forwarded-prefix".into(), to)));
        let forwarding = [
            Some(Filter::RequestHeaders(HeaderChanges { set, ..HeaderChanges::default() })),
            reader.get("upstream-vhost", template::parse).map(Filter::RewriteHost),
            location_rewrite(reader),
            reader.get("proxy-cookie-domain", |value| cookie_rewrite("Domain", value)).flatten(),
            reader.get("proxy-cookie-path", |value| cookie_rewrite("Path", value)).flatten(),
        ];
        let app_root = |value: &str| match value {
            "/" => Err("would redirect / to itself".into()),
            _ if value.starts_with('/') => template::location(&format!("$scheme://$http_host{value}")),
            _ => Err("must be a path".into()),
        };
        Self {
            cors: reader.is_on("enable-cors").then(|| cors(reader)),
            redirect: redirect(reader, "temporal-redirect", 302)
                .or_else(|| redirect(reader, "permanent-redirect", 301)),
            body_limit: body_limit(reader),
            forwarding: forwarding.into_iter().flatten().collect(),
            rewrite: reader.get("rewrite-target", rewrite),
            app_root: reader.get("app-root", app_root),
            headers: reader.get("custom-headers", |value| local_name(value, namespace)),
        }
    }
}

fn rewrite(text: &str) -> Parsed<Rewrite<'_>> {
    let replacement = template::parse(text)?;
    if !template::is_url(text) {
        return Ok(Rewrite { text, to: replacement.clone(), replacement });
    }
    // nginx redirects to such a target, and appends the query unless the target ends with a question mark.
    let url = match text.strip_suffix('?') {
        Some(url) => url.to_owned(),
        None if text.contains('?') => format!("{text}&$args"),
        None => format!("{text}$is_args$args"),
    };
    Ok(Rewrite { text, to: template::location(&url)?, replacement })
}

fn redirect(reader: &mut Reader<'_>, name: &str, status: u16) -> Option<Filter> {
    let location = reader.get(name, template::location)?;
    let code =
        |value: &str| value.parse().ok().filter(|code| (300..=308).contains(code)).ok_or("must be 300 to 308".into());
    Some(Filter::RedirectTo { status: reader.get(&format!("{name}-code"), code).unwrap_or(status), location })
}

fn body_limit(reader: &mut Reader<'_>) -> Option<Filter> {
    reader.unread.get("proxy-body-size")?;
    let limit = reader.get("proxy-body-size", |value| {
        let digits = value.strip_suffix(['k', 'K', 'm', 'M', 'g', 'G']).unwrap_or(value);
        let shift = match value[digits.len()..].to_ascii_lowercase().as_str() {
            "k" => 10,
            "m" => 20,
            "g" => 30,
            _ => 0,
        };
        let size = digits.parse::<u64>().map_err(|_| "must be a size such as 8m (the limit is now 1m)")?;
        Ok(size.saturating_mul(1 << shift))
    });
    Some(Filter::BodyLimit(match limit.unwrap_or(DEFAULT_BODY_LIMIT) {
        0 => u64::MAX,
        limit => limit,
    }))
}

fn location_rewrite(reader: &mut Reader<'_>) -> Option<Filter> {
    let side = |value: &str| match value {
        "off" | "default" => Ok(None),
        _ if value.starts_with('~') => Err("is a pattern, which is not supported".into()),
        _ => template::parse(value).map(Some),
    };
    match ["proxy-redirect-from", "proxy-redirect-to"].map(|name| reader.get(name, side).flatten()) {
        [Some(from), Some(to)] => return Some(Filter::RewriteLocation { from, to }),
        [Some(_), None] => reader.note(INVALID, "proxy-redirect-from", "lacks proxy-redirect-to", None),
        [None, Some(_)] => reader.note(INVALID, "proxy-redirect-to", "lacks proxy-redirect-from", None),
        [None, None] => {}
    }
    None
}

fn cookie_rewrite(name: &str, value: &str) -> Parsed<Option<Filter>> {
    match value.split_whitespace().collect::<Vec<_>>()[..] {
        ["off"] => Ok(None),
        [from, to] if !value.contains(['~', '$', '"']) => {
            Ok(Some(Filter::RewriteCookie { attribute: name.into(), from: from.into(), to: attribute(to)?.into() }))
        }
        _ => Err("must be two words without patterns or variables".into()),
    }
}

fn cors(reader: &mut Reader<'_>) -> Filter {
    let mut names = |name, default| reader.get(name, tokens).unwrap_or_else(|| list(default).map(Into::into).collect());
    let methods = names("cors-allow-methods", "GET,PUT,POST,DELETE,PATCH,OPTIONS");
    let headers = names(
        "cors-allow-headers",
        "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization",
    );
    let exposed_headers = names("cors-expose-headers", "");
    // An invalid value of these two allows nothing, although their absence allows all.
    let allows_any_origin = reader.unread.get("cors-allow-origin").is_none_or(|value| list(value).any(|it| it == "*"));
    let allows_credentials = !reader.unread.contains_key("cors-allow-credentials")
        || reader.get("cors-allow-credentials", boolean) == Some(true);
    let mut origins = Vec::new();
    let mut invalid = None;
    for item in list(reader.get("cors-allow-origin", Ok).unwrap_or_default()).filter(|item| *item != "*") {
        origins.extend(origin(item).map_err(|cause| invalid = Some(cause)));
    }
    if let Some(cause) = invalid {
        reader.note(INVALID, "cors-allow-origin", &cause, None);
    }
    Filter::Cors(Box::new(Cors {
        allows_any_origin,
        origins,
        methods,
        headers,
        exposed_headers,
        allows_credentials,
        max_age: reader.get("cors-max-age", number).unwrap_or(1_728_000),
        is_like_nginx: true,
    }))
}

fn origin(origin: &str) -> Parsed<TextMatch> {
    match origin.to_ascii_lowercase() {
        origin if origin != "null" && !origin.contains("://") => {
            Err(format!("has \"{origin:.60}\", which is no origin"))
        }
        origin if origin.contains("://*.") => {
            let escaped = regex::escape(&origin).replacen(r"\*", "[a-z0-9-]+", 1);
            pattern(&format!("(?i)^{escaped}$")).map(TextMatch::Pattern)
        }
        origin => Ok(TextMatch::Exact(origin)),
    }
}

//! URLs, cut into their parts as Go does it: nothing is normalized, so a rule sees `:443` and `/../` where they were written.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::eval::{Failure, Result};
use crate::value::Val;

#[derive(Default)]
struct Parts<'t> {
    scheme: &'t str,
    /// With the port.
    host: &'t str,
    name: &'t str,
    port: &'t str,
    path: &'t str,
    query: &'t str,
}

fn consists_of(text: &str, marks: &str) -> bool {
    text.chars().all(|letter| letter.is_alphanumeric() || marks.contains(letter))
}

/// Of an absolute URL, or a path by itself.
fn parts(text: &str) -> Option<Parts<'_>> {
    let rest = text.split('#').next().filter(|_| !text.contains(|letter: char| letter.is_ascii_control()))?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_scheme = |word: &str| word.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(word, "+-.");
    let (scheme, rest) = rest.split_once(':').filter(|(word, _)| is_scheme(word)).unwrap_or(("", rest));
    if scheme.is_empty() && !rest.starts_with('/') || !rest.split('%').skip(1).all(is_escape) {
        return None;
    }
    let Some(rest) = rest.strip_prefix("//") else {
        return Some(Parts { scheme, path: if rest.starts_with('/') { rest } else { "" }, query, ..Parts::default() });
    };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = authority.rsplit('@').next()?;
    let (name, port) = host.rsplit_once(':').filter(|_| !host.ends_with(']')).unwrap_or((host, ""));
    let name = name.strip_prefix('[').map_or(Some(name), |inner| inner.strip_suffix(']'))?;
    let is_fine = consists_of(authority, "-._~!$&'()*+,;=:@[]%") && port.bytes().all(|byte| byte.is_ascii_digit());
    is_fine.then_some(Parts { scheme, host, name, port, path, query })
}

pub fn call<'a>(name: &str, args: &[Val<'a>]) -> Option<Result<'a>> {
    Some(match (name, args) {
        ("isURL", [Val::Text(text)]) => Ok(Val::Bool(parts(text).is_some())),
        ("url", [Val::Text(text)]) if parts(text).is_some() => Ok(Val::Url(Rc::from(&**text))),
        ("url", [Val::Text(text)]) => Err(Failure::new(format!(
            "URL parse error during conversion from string: parse {text:?}: invalid URI for request"
        ))),
        (_, [Val::Url(text)]) => Ok(part(name, &parts(text)?)?),
        _ => return None,
    })
}

fn part<'a>(name: &str, url: &Parts<'_>) -> Option<Val<'a>> {
    let escaped = |byte: u8| {
        let is_plain = byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte);
        if is_plain { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    Some(match name {
        "getScheme" => Val::text(url.scheme.to_ascii_lowercase()),
        "getHost" => Val::text(url.host),
        "getHostname" => Val::text(url.name),
        "getPort" => Val::text(url.port),
        "getEscapedPath" => Val::text(url.path.bytes().map(escaped).collect::<String>()),
        "getQuery" => {
            let mut entries: BTreeMap<String, Vec<Val<'a>>> = BTreeMap::new();
            for (key, value) in url::form_urlencoded::parse(url.query.as_bytes()) {
                entries.entry(key.into_owned()).or_default().push(Val::text(value));
            }
            Val::Map(Rc::new(entries.into_iter().map(|(key, values)| (Val::text(key), Val::list(values))).collect()))
        }
        _ => return None,
    })
}

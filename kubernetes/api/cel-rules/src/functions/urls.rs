//! The URL library.

use std::collections::BTreeMap;
use std::rc::Rc;

use go_url::{Url, validate_escapes, validate_request_uri};
use percent_encoding::percent_decode_str;

use crate::failure::Failure;
use crate::value::{Result, Val};

pub fn call<'a>(name: &str, args: &[Val<'a>]) -> Option<Result<'a>> {
    Some(match (name, args) {
        ("isURL", [Val::Text(text)]) => Ok(Val::Bool(validate_request_uri(text).is_ok())),
        ("url", [Val::Text(text)]) => match validate_request_uri(text).and_then(|()| Url::parse(text)) {
            Ok(_) => Ok(Val::Url(Rc::from(&**text))),
            Err(reason) => Err(Failure::new(format!("URL parse error during conversion from string: {reason}"))),
        },
        (_, [Val::Url(text)]) => Ok(part(name, &Url::parse(text).ok()?)?),
        _ => return None,
    })
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn part<'a>(name: &str, url: &Url<'_>) -> Option<Val<'a>> {
    let escaped = |byte: u8| {
        let is_plain = byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte);
        if is_plain { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    Some(match name {
        "getScheme" => Val::text(url.scheme.to_ascii_lowercase()),
        "getHost" => Val::text(decoded(url.host)),
        "getHostname" => Val::text(decoded(url.name)),
        "getPort" => Val::text(url.port),
        "getEscapedPath" => Val::text(url.path.bytes().map(escaped).collect::<String>()),
        "getQuery" => {
            let mut entries: BTreeMap<String, Vec<Val<'a>>> = BTreeMap::new();
            let is_readable =
                |pair: &&str| !pair.is_empty() && !pair.contains(';') && validate_escapes(pair, |_| true).is_ok();
            for pair in url.query.split('&').filter(is_readable).map(|pair| pair.replace('+', " ")) {
                let (key, value) = pair.split_once('=').unwrap_or((&pair, ""));
                entries.entry(decoded(key)).or_default().push(Val::text(decoded(value)));
            }
            Val::Map(Rc::new(entries.into_iter().map(|(key, values)| (Val::text(key), Val::list(values))).collect()))
        }
        _ => return None,
    })
}

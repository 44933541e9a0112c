//! Parses URLs as Go's `net/url` does. Nothing is normalized, so `:443` and `/../` are kept.

use std::net::Ipv6Addr;

use crate::go_format::quote;

/// Why a URL is invalid. The messages are those of Go's `net/url`.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum UrlError {
    #[error("empty url")]
    Empty,
    #[error("missing protocol scheme")]
    MissingScheme,
    #[error("net/url: invalid control character in URL")]
    ControlCharacter,
    #[error("invalid URI for request")]
    RequestUri,
    #[error("missing ']' in host")]
    UnclosedBracket,
    #[error("invalid IP-literal")]
    IpLiteral,
    #[error("net/url: invalid userinfo")]
    UserInfo,
    #[error("invalid port {} after host", quote(.0))]
    Port(String),
    #[error("invalid character {} in host name", quote(.0))]
    HostCharacter(String),
    #[error("invalid host: ParseAddr({}): unable to parse IP", quote(.0))]
    Address(String),
    #[error("invalid URL escape {}", quote(.0))]
    Escape(String),
}

/// An invalid URL and the reason, like Go's `url.Error`.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("parse {}: {reason}", quote(.url))]
pub struct ParseError {
    pub url: String,
    pub reason: UrlError,
}

#[derive(Default)]
pub struct Url<'t> {
    pub scheme: &'t str,
    /// The host, including the port.
    pub host: &'t str,
    /// The host without the port and without brackets.
    pub name: &'t str,
    pub port: &'t str,
    pub path: &'t str,
    pub query: &'t str,
}

/// Checks for an absolute URL or path, like Go's `ParseRequestURI`, where `#` is not special. Errors use Go's messages.
pub fn validate_request_uri(text: &str) -> Result<(), ParseError> {
    Url::cut(text, true).map(drop).map_err(|reason| ParseError { url: text.to_owned(), reason })
}

impl<'t> Url<'t> {
    /// Parses a URL that passes [`validate_request_uri`], dropping its fragment.
    pub fn parse(text: &'t str) -> Result<Url<'t>, ParseError> {
        validate_request_uri(text)?;
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        validate_escapes(fragment, |_| true)
            .and(Url::cut(rest, false))
            .map_err(|reason| ParseError { url: text.to_owned(), reason })
    }

    fn cut(text: &'t str, is_request: bool) -> Result<Url<'t>, UrlError> {
        match text {
            "" => return Err(UrlError::Empty),
            "*" => return Ok(Url { path: text, ..Url::default() }),
            _ if text.starts_with(':') => return Err(UrlError::MissingScheme),
            _ if text.contains(|letter: char| letter.is_ascii_control()) => {
                return Err(UrlError::ControlCharacter);
            }
            _ => {}
        }
        let is_scheme =
            |word: &str| word.starts_with(|c: char| c.is_ascii_alphabetic()) && other_than(word, "+-.").is_none();
        let (scheme, rest) = text.split_once(':').filter(|(word, _)| is_scheme(word)).unwrap_or(("", text));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut url = Url { scheme, query, path: rest, ..Url::default() };
        match rest.strip_prefix("//") {
            Some(rest) if !scheme.is_empty() || !is_request && !rest.starts_with('/') => {
                let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                url.path = path;
                url.take_authority(authority)?;
            }
            _ if rest.starts_with('/') => {}
            _ if scheme.is_empty() => return Err(UrlError::RequestUri),
            _ => url.path = "",
        }
        validate_escapes(url.path, |_| true).map(|()| url)
    }

    fn take_authority(&mut self, authority: &'t str) -> Result<(), UrlError> {
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (name, port) = match host.rfind('[') {
            Some(0) => host[1..].rsplit_once(']').ok_or(UrlError::UnclosedBracket)?,
            Some(_) => return Err(UrlError::IpLiteral),
            None => {
                // Database URLs can list several `host:port` pairs, so other schemes split at the last colon.
                let is_web = ["http", "https"].iter().any(|known| self.scheme.eq_ignore_ascii_case(known));
                host.split_at(if is_web { host.find(':') } else { host.rfind(':') }.unwrap_or(host.len()))
            }
        };
        let digits = port.strip_prefix(':').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
        if digits.is_none() && !port.is_empty() {
            return Err(UrlError::Port(port.to_string()));
        }
        validate_escapes(name, |byte| byte == b'%' || !byte.is_ascii())?;
        if let Some(letter) = other_than(&name.replace(|c: char| !c.is_ascii(), ""), "-._~!$&'()*+,;=:[]<>\"%") {
            return Err(UrlError::HostCharacter(letter.to_string()));
        }
        let address = name.split("%25").next().unwrap_or(name);
        if host.starts_with('[') && address.parse::<Ipv6Addr>().is_err() {
            return Err(UrlError::Address(name.to_string()));
        }
        if other_than(user, "-._:~!$&'()*+,;=%@").is_some() {
            return Err(UrlError::UserInfo);
        }
        (self.host, self.name, self.port) = (host, name, digits.unwrap_or(""));
        validate_escapes(user, |_| true)
    }
}

/// Returns the first character that is neither ASCII alphanumeric nor in `marks`.
fn other_than(text: &str, marks: &str) -> Option<char> {
    text.chars().find(|letter| !letter.is_ascii_alphanumeric() && !marks.contains(*letter))
}

/// Checks that each `%` starts a valid escape of a byte that `is_allowed` accepts.
pub fn validate_escapes(text: &str, is_allowed: impl Fn(u8) -> bool) -> Result<(), UrlError> {
    for (at, _) in text.match_indices('%') {
        let escape: String = text[at..].chars().take(3).collect();
        let is_whole = escape.bytes().filter(u8::is_ascii_hexdigit).count() == 2;
        if !is_whole || !u8::from_str_radix(&escape[1..], 16).is_ok_and(&is_allowed) {
            return Err(UrlError::Escape(escape));
        }
    }
    Ok(())
}

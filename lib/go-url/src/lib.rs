//! Parses URLs as Go's `net/url` does. Nothing is normalized, so `:443` and `/../` are kept. The crate `url`
//! follows browsers instead.

use std::net::Ipv6Addr;

use go_strconv::quote;

/// What a host may contain beside letters, digits and characters beyond ASCII.
const HOST_MARKS: &str = "-._~!$&'()*+,;=:[]<>\"%";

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
    #[error("first path segment in URL cannot contain colon")]
    ColonInFirstSegment,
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

/// The parts of a URL as they are written, with their escapes.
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
    /// Parses an absolute or relative URL like Go's `Parse`, and drops its fragment.
    pub fn parse(text: &'t str) -> Result<Url<'t>, ParseError> {
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        validate_escapes(fragment, |_| true)
            .and(Url::cut(rest, false))
            .map_err(|reason| ParseError { url: text.to_owned(), reason })
    }

    fn cut(text: &'t str, is_request: bool) -> Result<Url<'t>, UrlError> {
        match text {
            "" if is_request => return Err(UrlError::Empty),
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
            // An opaque URL, such as `mailto:a@b`.
            _ if !scheme.is_empty() => url.path = "",
            _ if is_request => return Err(UrlError::RequestUri),
            _ if rest.split('/').next().is_some_and(|first| first.contains(':')) => {
                return Err(UrlError::ColonInFirstSegment);
            }
            _ => {}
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
        validate_host_name(name, host.starts_with('['))?;
        if other_than(user, "-._:~!$&'()*+,;=%@").is_some() {
            return Err(UrlError::UserInfo);
        }
        self.host = host;
        self.name = name;
        self.port = digits.unwrap_or("");
        validate_escapes(user, |_| true)
    }
}

/// A name that was in brackets is an IPv6 address, which `%25` and a zone may follow.
fn validate_host_name(name: &str, is_bracketed: bool) -> Result<(), UrlError> {
    let (address, zone) = name.split_once("%25").filter(|_| is_bracketed).unzip();
    let address = address.unwrap_or(name);
    validate_escapes(address, |byte| byte == b'%' || !byte.is_ascii())?;
    let is_allowed_in_zone =
        |byte: u8| byte.is_ascii_alphanumeric() || byte == b' ' || HOST_MARKS.as_bytes().contains(&byte);
    validate_escapes(zone.unwrap_or(""), is_allowed_in_zone)?;
    if let Some(letter) = other_than(&name.replace(|c: char| !c.is_ascii(), ""), HOST_MARKS) {
        return Err(UrlError::HostCharacter(letter.to_string()));
    }
    if is_bracketed && (address.parse::<Ipv6Addr>().is_err() || zone == Some("")) {
        return Err(UrlError::Address(name.to_string()));
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_kept_as_written() {
        let url = Url::parse("HTTPS://user@[fe80::1%25eth0]:443/a/../%41?b=c#d").unwrap();
        let parts = [url.scheme, url.host, url.name, url.port, url.path, url.query];
        assert_eq!(parts, ["HTTPS", "[fe80::1%25eth0]:443", "fe80::1%25eth0", "443", "/a/../%41", "b=c"]);
    }

    #[test]
    fn only_a_request_must_be_absolute() {
        for (text, reason) in [("", UrlError::Empty), ("a/b:c", UrlError::RequestUri)] {
            assert_eq!(Url::parse(text).unwrap().path, text);
            assert_eq!(validate_request_uri(text).unwrap_err().reason, reason);
        }
        assert_eq!(Url::parse("//a/b").unwrap().host, "a");
        assert_eq!(Url::parse("///a").unwrap().host, "");
    }

    #[test]
    fn invalid_urls_are_refused_with_their_reason() {
        let cases = [
            ("1a:b", UrlError::ColonInFirstSegment),
            ("http://a:1:2", UrlError::Port(":1:2".into())),
            ("http://%41", UrlError::Escape("%41".into())),
            ("http://[::1%25%2f]", UrlError::Escape("%2f".into())),
            ("http://[::1%25]", UrlError::Address("::1%25".into())),
            ("http://a#%z", UrlError::Escape("%z".into())),
        ];
        for (text, reason) in cases {
            assert_eq!(Url::parse(text).err(), Some(ParseError { url: text.into(), reason }));
        }
    }
}

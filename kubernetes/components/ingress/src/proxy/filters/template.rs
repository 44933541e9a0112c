//! Text with parts of the request in it. A client chooses those parts, so none may end the place that it is put in.

use std::borrow::Cow;

use http::HeaderValue;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};

use super::{Exchange, Reply, basic_auth, client_certificate};
use crate::{config::Piece, proxy::headers};

/// What is escaped in text that is part of a URL already.
pub const IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'`');
/// The same where that text may not begin a query or fragment.
pub const IN_ESCAPED_PATH: &AsciiSet = &IN_URL.add(b'?').add(b'#');
const IN_PATH: &AsciiSet = &IN_ESCAPED_PATH.add(b'%').add(b'^').add(b'{').add(b'|').add(b'}');
pub const IN_VALUE: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_QUERY: &AsciiSet = &IN_VALUE.remove(b'/').remove(b':');
const IN_ESCAPED_QUERY: &AsciiSet = &IN_URL.add(b'#').add(b'&');

pub fn escape(text: &mut Vec<u8>, part: &[u8], escaped: &'static AsciiSet) {
    percent_encode(part, escaped).for_each(|chunk| text.extend_from_slice(chunk.as_bytes()));
}

impl Exchange<'_> {
    pub(super) fn part<'a>(&'a self, piece: &'a Piece) -> Result<Cow<'a, [u8]>, Reply> {
        let query = self.current_target().query().unwrap_or_default();
        let uri = self.target.as_str();
        let text = match piece {
            Piece::Text(text) => text,
            Piece::Scheme => self.scheme(),
            Piece::Host => return Ok(self.host().to_ascii_lowercase().into_bytes().into()),
            Piece::Authority => return Ok(self.authority.as_bytes().into()),
            Piece::Path => return Ok(Cow::Borrowed(&self.path)),
            Piece::Query => query,
            Piece::QueryMark if query.is_empty() => "",
            Piece::QueryMark => "?",
            Piece::RequestUri => uri,
            Piece::EscapedRequestUri => {
                return Ok(percent_encode(uri.as_bytes(), IN_VALUE).collect::<String>().into_bytes().into());
            }
            Piece::Method => self.head.method.as_str(),
            Piece::ClientAddress => return Ok(self.client.to_string().into_bytes().into()),
            Piece::RequestId => {
                let given = self.head.headers.get("x-request-id").filter(|id| !id.is_empty());
                let random = || format!("{:032x}", rand::random::<u128>()).into_bytes().into();
                return Ok(given.map_or_else(random, |id| id.as_bytes().into()));
            }
            Piece::Header(name) if name.eq_ignore_ascii_case("host") => return Ok(self.authority.as_bytes().into()),
            Piece::Header(name) => {
                return Ok(name.parse().ok().and_then(|name| headers::value(&self.head, &name)).unwrap_or_default());
            }
            Piece::Cookie(name) => return Ok(headers::cookie(&self.head.headers, name).unwrap_or_default().into()),
            Piece::QueryValue(name) => {
                let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
                pairs.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
            }
            Piece::Capture(index) => {
                let (subject, groups) = match &self.notes.captures {
                    Some(captures) => (&captures.subject[..], Some(captures.groups.clone())),
                    None => (&*self.path, self.route.groups(&self.path)?),
                };
                let range = groups.and_then(|groups| groups.get(usize::from(*index)).cloned());
                return Ok(subject[range.unwrap_or_default()].into());
            }
            Piece::User => return Ok(basic_auth::user(&self.head.headers).unwrap_or_default().into()),
            Piece::ClientCertificate => return Ok(self.of_certificate(client_certificate::escaped_pem)),
            Piece::ClientSubject => return Ok(self.of_certificate(client_certificate::subject)),
        };
        Ok(text.as_bytes().into())
    }

    /// Is empty if the client has sent no certificate.
    fn of_certificate(&self, read: fn(&[u8]) -> String) -> Cow<'static, [u8]> {
        let leaf = self.connection.client_certificate.as_ref().and_then(|verdict| verdict.chain.first());
        leaf.map(|der| read(der)).unwrap_or_default().into_bytes().into()
    }

    /// Returns the piece whose rules of escaping apply. For a group, it is the part that the pattern has matched.
    fn source<'a>(&'a self, piece: &'a Piece) -> &'a Piece {
        match (piece, &self.notes.captures) {
            (Piece::Capture(_), Some(captures)) => &captures.source,
            _ => piece,
        }
    }

    /// The decoded path and its groups are escaped, since they may hold any byte.
    pub fn text(&self, template: &[Piece]) -> Result<Vec<u8>, Reply> {
        let mut text = Vec::new();
        for piece in template {
            match self.source(piece) {
                Piece::Path | Piece::Capture(_) => escape(&mut text, &self.part(piece)?, IN_PATH),
                _ => text.extend_from_slice(&self.part(piece)?),
            }
        }
        Ok(text)
    }

    pub(crate) fn header_value(&self, template: &[Piece]) -> Result<HeaderValue, Reply> {
        self.text(template)?.try_into().map_err(|_| Reply::bad_request("a header of the route cannot be written"))
    }

    pub(crate) fn host_value(&self, template: &[Piece]) -> Result<HeaderValue, Reply> {
        let value = self.header_value(template)?;
        if headers::host(&value).is_some() {
            Ok(value)
        } else {
            Err(Reply::bad_request("the rewritten host is invalid"))
        }
    }

    /// Returns a URL, or a path with its query.
    pub fn url(&self, template: &[Piece]) -> Result<Vec<u8>, Reply> {
        let mut url = Vec::new();
        for piece in template {
            let mut part = &*self.part(piece)?;
            let piece = self.source(piece);
            let is_in_query = url.contains(&b'?') || url.contains(&b'#');
            let is_clients =
                !matches!(piece, Piece::Text(_) | Piece::Scheme | Piece::Host | Piece::Authority | Piece::QueryMark);
            if is_clients && !is_in_query && !part.is_empty() {
                let slashes = url.iter().filter(|byte| **byte == b'/').count();
                let has_authority =
                    url.windows(2).position(|pair| pair == b"//").is_some_and(|at| at == 0 || url[at - 1] == b':');
                if has_authority && slashes == 2 && url.ends_with(b"//") {
                    if !part.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(byte)) {
                        return Err(Reply::bad_request("the rewritten host is invalid"));
                    }
                } else if url.is_empty() || url == b"/" || (has_authority && slashes == 2) {
                    // Here the part could go on with the host, or begin one with two slashes.
                    part = &part[part.iter().take_while(|byte| **byte == b'/').count()..];
                    url.extend((url != b"/").then_some(b'/'));
                }
            }
            let escaped = match piece {
                Piece::QueryValue(_) | Piece::RequestUri if is_in_query => IN_ESCAPED_QUERY,
                Piece::Text(_) | Piece::QueryMark | Piece::RequestUri | Piece::EscapedRequestUri => IN_URL,
                Piece::Scheme | Piece::Host | Piece::Authority => IN_URL,
                Piece::Query if is_in_query => IN_URL,
                Piece::Query | Piece::QueryValue(_) => IN_ESCAPED_PATH,
                _ if is_in_query => IN_QUERY,
                _ => IN_PATH,
            };
            escape(&mut url, part, escaped);
        }
        Ok(url)
    }
}

//! Rewrites the links and redirects of a proxied response, so that they lead through the proxy again.

use std::io::Read;

use bytes::{Bytes, BytesMut};
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use futures::{StreamExt, stream};
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;

use crate::http::body::{self, Body, BoxError};

/// Pages come from pods and are rewritten in memory. One that is longer, before or after, is passed on unchanged.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// The attributes that hold a URL, by element.
const LINKS: [(&str, &str); 12] = [
    ("href", "a area base link"),
    ("src", "audio embed frame iframe img input script source video"),
    ("cite", "blockquote del ins q"),
    ("action", "form"),
    ("formaction", "button input"),
    ("longdesc", "frame iframe img"),
    ("usemap", "img input object"),
    ("codebase", "applet object"),
    ("classid data", "object"),
    ("poster", "video"),
    ("background", "body"),
    ("icon manifest profile", "command html head"),
];
/// Elements whose content is text, even where it looks like tags.
const RAW_TEXT: &str = "iframe noembed noframes noscript plaintext script style textarea title xmp";

pub struct Links<'a> {
    /// The proxy's path, without a trailing slash.
    pub prefix: &'a str,
    /// The backend's `host:port`.
    pub backend: &'a str,
    /// The `Host` of the client's request.
    pub frontend: &'a str,
}

impl Links<'_> {
    pub async fn rewrite(&self, response: Response<Body>) -> Result<Response<Body>, BoxError> {
        let (mut parts, mut body) = response.into_parts();
        if let Some(location) = parts.headers.get_mut(header::LOCATION)
            && let Some(url) = self.url(location.as_bytes())
        {
            *location = HeaderValue::from_bytes(&url)?;
        }
        let text = |name| parts.headers.get(name).map_or(&b""[..], HeaderValue::as_bytes).to_ascii_lowercase();
        let kind = text(header::CONTENT_TYPE);
        let encoding = text(header::CONTENT_ENCODING);
        let is_html = kind.split(|byte| *byte == b';').next().is_some_and(|kind| kind.trim_ascii() == b"text/html");
        if !is_html || parts.status == StatusCode::PARTIAL_CONTENT {
            return Ok(Response::from_parts(parts, body));
        }
        let mut page = BytesMut::new();
        while let Some(frame) = body.frame().await {
            page.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if page.len() > PAGE_BYTES_MAX {
                let whole = stream::iter([Ok(Frame::data(page.freeze()))]).chain(BodyStream::new(body));
                return Ok(Response::from_parts(parts, StreamBody::new(whole).boxed_unsync()));
            }
        }
        let mut page = page.freeze();
        if let Some(rewritten) = decoded(&page, &encoding).and_then(|html| self.html(&html)) {
            parts.headers.remove(header::CONTENT_ENCODING);
            parts.headers.remove(header::CONTENT_LENGTH);
            page = rewritten.into();
        }
        Ok(Response::from_parts(parts, body::full(page)))
    }

    /// Returns the URL through the proxy; `None` for a relative URL or another host.
    fn url(&self, url: &[u8]) -> Option<Vec<u8>> {
        let authority = [&b"http://"[..], b"https://", b"//"].into_iter().find_map(|start| url.strip_prefix(start));
        let (origin, path) = match authority {
            None => (&b""[..], url),
            Some(rest) => {
                let (host, path) = rest.split_at(rest.iter().position(|byte| b"/?#".contains(byte))?);
                let is_backend = |port: &str| [host, port.as_bytes()].concat() == self.backend.as_bytes();
                if ["", ":80", ":443"].into_iter().any(is_backend) {
                    (&b""[..], path)
                } else if host == self.frontend.as_bytes() {
                    (&url[..url.len() - path.len()], path)
                } else {
                    return None;
                }
            }
        };
        let prefix = if path.starts_with(self.prefix.as_bytes()) { "" } else { self.prefix };
        path.starts_with(b"/").then(|| [origin, prefix.as_bytes(), path].concat())
    }

    /// Rewrites the page's links and keeps all other bytes; `None` if nothing changes.
    fn html(&self, html: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        let mut copied = 0;
        let mut scanner = Scanner { html, at: 0 };
        while let Some(element) = scanner.next_start_tag() {
            while let Some((name, start, value)) = scanner.next_attribute() {
                let is_link = LINKS.iter().any(|(names, elements)| has(names, name) && has(elements, element));
                if is_link && let Some(url) = self.url(value) {
                    out.extend_from_slice(&html[copied..start]);
                    out.extend(url);
                    copied = start + value.len();
                }
                if out.len() > PAGE_BYTES_MAX {
                    return None;
                }
            }
            if has(RAW_TEXT, element) {
                scanner.skip_past(&[b"</", element].concat());
            }
        }
        (copied > 0).then(|| [&out, &html[copied..]].concat())
    }
}

fn has(words: &str, word: &[u8]) -> bool {
    words.split(' ').any(|known| known.as_bytes().eq_ignore_ascii_case(word))
}

/// Decompresses a page; `None` if the encoding is unknown, or the page is corrupt or too long.
fn decoded(page: &Bytes, encoding: &[u8]) -> Option<Bytes> {
    let read = |decoder: &mut dyn Read| {
        let mut html = Vec::new();
        let length = decoder.take(PAGE_BYTES_MAX as u64 + 1).read_to_end(&mut html).ok()?;
        (length <= PAGE_BYTES_MAX).then(|| html.into())
    };
    match encoding {
        b"" => Some(page.clone()),
        b"gzip" => read(&mut MultiGzDecoder::new(&page[..])),
        // Servers send `deflate` both with and without the zlib header.
        b"deflate" => read(&mut ZlibDecoder::new(&page[..])).or_else(|| read(&mut DeflateDecoder::new(&page[..]))),
        _ => None,
    }
}

/// Finds start tags and their attributes.
struct Scanner<'a> {
    html: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    fn take_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        self.at += self.html[start..].iter().take_while(|byte| wanted(**byte)).count();
        &self.html[start..self.at]
    }

    fn accept(&mut self, text: &[u8]) -> bool {
        let is_next = self.html[self.at..].starts_with(text);
        self.at += if is_next { text.len() } else { 0 };
        is_next
    }

    fn skip_past(&mut self, text: &[u8]) {
        let found = self.html[self.at..].windows(text.len()).position(|window| window.eq_ignore_ascii_case(text));
        self.at = found.map_or(self.html.len(), |found| self.at + found + text.len());
    }

    /// Advances to the next start tag and returns the element's name.
    fn next_start_tag(&mut self) -> Option<&'a [u8]> {
        loop {
            self.skip_past(b"<");
            if self.html.get(self.at)?.is_ascii_alphabetic() {
                return Some(self.take_while(|byte| !byte.is_ascii_whitespace() && !b"/>".contains(&byte)));
            }
            if self.accept(b"!--") {
                self.skip_past(b"-->");
            }
        }
    }

    /// Returns the next attribute's name, value offset and value; `None` at the end of the tag.
    fn next_attribute(&mut self) -> Option<(&'a [u8], usize, &'a [u8])> {
        self.take_while(|byte| byte.is_ascii_whitespace() || byte == b'/');
        if *self.html.get(self.at)? == b'>' {
            return None;
        }
        let name = self.take_while(|byte| !byte.is_ascii_whitespace() && !b"/>=".contains(&byte));
        self.take_while(|byte| byte.is_ascii_whitespace());
        if !self.accept(b"=") {
            return Some((name, self.at, b""));
        }
        self.take_while(|byte| byte.is_ascii_whitespace());
        let quote = [b'"', b'\''].into_iter().find(|quote| self.accept(&[*quote]));
        let start = self.at;
        let Some(quote) = quote else {
            return Some((name, start, self.take_while(|byte| !byte.is_ascii_whitespace() && byte != b'>')));
        };
        let value = self.take_while(|byte| byte != quote);
        self.accept(&[quote]);
        Some((name, start, value))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const PROXY: Links<'_> = Links { prefix: "/p", backend: "10.0.0.1:80", frontend: "localhost:8001" };

    #[test]
    fn only_links_to_the_backend_change() {
        for (html, expected) in [
            (r#"<a href="/x">/y</a>"#, Some(r#"<a href="/p/x">/y</a>"#)),
            (
                "<IMG alt='>' hidden SRC = /x?a=b><form action='/'/>",
                Some("<IMG alt='>' hidden SRC = /p/x?a=b><form action='/p/'/>"),
            ),
            ("<a href=http://10.0.0.1/x><a href=//10.0.0.1:80/y>", Some("<a href=/p/x><a href=/p/y>")),
            ("<a href=http://localhost:8001/x>", Some("<a href=http://localhost:8001/p/x>")),
            (
                "<script src=/x>'<a href=/y>'</SCRIPT><a href=/z>",
                Some("<script src=/p/x>'<a href=/y>'</SCRIPT><a href=/p/z>"),
            ),
            ("<a href=x><a href=//example.com/x><a href=https://example.com/><a href=mailto:a><a href>", None),
            ("<!-- <a href=/x> --><p href=/x title=/y> 1 < 2 <a ='", None),
        ] {
            assert_eq!(PROXY.html(html.as_bytes()).map(|html| String::from_utf8(html).unwrap()).as_deref(), expected);
        }
        assert_eq!(PROXY.url(b"/p/x").unwrap(), b"/p/x");
    }

    #[tokio::test]
    async fn compressed_pages_are_rewritten_and_long_ones_passed_on() {
        let rewritten = async |kind: &str, encoding: &str, page: &[u8]| {
            let response = Response::builder().header("content-type", kind).header("content-encoding", encoding);
            let response = PROXY.rewrite(response.body(body::full(page.to_vec())).unwrap()).await.unwrap();
            response.into_body().collect().await.unwrap().to_bytes()
        };
        let page = b"<a href=/x>";
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(page).unwrap();
        assert_eq!(rewritten("text/html; charset=utf-8", "gzip", &gzip.finish().unwrap()).await, "<a href=/p/x>");
        assert_eq!(rewritten("text/plain", "", page).await, page[..]);
        assert_eq!(rewritten("text/html", "br", page).await, page[..]);
        let long = page.repeat(PAGE_BYTES_MAX / page.len() + 1);
        assert!(rewritten("text/html", "", &long).await == long);
    }
}

//! A request or a response, and what is compared of it.

use std::{collections::BTreeMap, io::Read as _};

/// They concern one connection or its framing, or say who has answered and when.
const UNCOMPARED: [&str; 7] =
    ["connection", "content-length", "transfer-encoding", "trailer", "date", "server", "x-rudder-hops"];

pub struct Message {
    pub first_line: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

fn split<'a>(data: &'a [u8], separator: &str) -> Option<(&'a [u8], &'a [u8])> {
    let at = data.windows(separator.len()).position(|it| it == separator.as_bytes())?;
    Some((&data[..at], &data[at + separator.len()..]))
}

pub fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

impl Message {
    /// The body is all that follows the head.
    pub fn parse(data: &[u8]) -> Option<Self> {
        let (head, body) = split(data, "\r\n\r\n")?;
        let head = latin1(head);
        let header = |line: &str| line.split_once(':').map(|(name, value)| (name.into(), value.trim().into()));
        let headers = head.lines().skip(1).map(header).collect::<Option<_>>()?;
        Some(Self { first_line: head.lines().next()?.into(), headers, body: body.into() })
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1.as_str())
    }

    pub fn status(&self) -> &str {
        &self.first_line.split_whitespace().nth(1).unwrap()[..3]
    }

    /// Decodes the body's chunks. Returns `None` if the body is incomplete.
    pub fn into_whole(mut self) -> Option<Self> {
        if self.header("transfer-encoding").is_none() {
            let length = self.header("content-length").map_or(Some(0), |length| length.parse().ok())?;
            return (self.body.len() >= length).then_some(self);
        }
        let chunks = std::mem::take(&mut self.body);
        let mut rest = &chunks[..];
        loop {
            let (line, after) = split(rest, "\r\n")?;
            let size = usize::from_str_radix(latin1(line).split(';').next()?, 16).ok()?;
            if size == 0 {
                return chunks.ends_with(b"\r\n\r\n").then_some(self);
            }
            self.body.extend(after.get(..size)?);
            rest = after.get(size + 2..)?;
        }
    }

    pub fn request_facts(&self) -> Vec<String> {
        self.facts(self.first_line.clone(), &[])
    }

    pub fn response_facts(&self) -> Vec<String> {
        let status = self.status();
        // With HTTP/2, nginx removes them from a 204.
        let ignored: &[&str] = if status == "204" { &["content-type", "last-modified"] } else { &[] };
        let mut facts = self.facts(status.into(), ignored);
        // In HTTP/1, the length of a response that never has a body means nothing. In HTTP/2, clients check it.
        if self.first_line.starts_with("HTTP/2") || !matches!(status, "204" | "304") {
            let lengths = self.headers.iter().filter(|it| it.0.eq_ignore_ascii_case("content-length"));
            let lengths = Vec::from_iter(lengths.map(|it| it.1.parse::<u64>().unwrap()));
            facts.push(format!("lengths {lengths:?}"));
        }
        facts
    }

    /// Only the order of headers with the same name has a meaning.
    fn facts(&self, first_line: String, ignored: &[&str]) -> Vec<String> {
        let is_compared = |name: &str| !UNCOMPARED.iter().chain(ignored).any(|it| name.eq_ignore_ascii_case(it));
        let mut headers = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in self.headers.iter().filter(|it| is_compared(&it.0)) {
            // The two spell the names of their own headers differently.
            headers.entry(name.replace("-IP", "-Ip")).or_default().push(value.trim());
        }
        let headers = headers.iter().map(|(name, values)| format!("{name}: {}", values.join("|")));
        let mut content = self.body.clone();
        if self.header("content-encoding") == Some("gzip") {
            content.clear();
            flate2::read::GzDecoder::new(&self.body[..]).read_to_end(&mut content).unwrap();
        }
        headers.chain([first_line, format!("body {}", String::from_utf8_lossy(&content))]).collect()
    }
}

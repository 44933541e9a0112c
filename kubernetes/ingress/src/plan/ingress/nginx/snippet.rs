//! Snippets of nginx's configuration. Response headers are honoured, and any unknown directive may restrict access.

use super::{
    super::annotations::{Parsed, Reach, Reader, UNSUPPORTED, token},
    template,
};
use crate::config::{Filter, HeaderChanges, Template};

/// The directives that ask for what the proxy does.
const HARMLESS: [&str; 7] = [
    "client_max_body_size 0",
    "proxy_buffering off",
    "proxy_http_version 1.1",
    "proxy_set_header Connection $connection_upgrade",
    "proxy_set_header Connection upgrade",
    "proxy_set_header Upgrade $http_upgrade",
    "server_tokens off",
];

#[derive(Default)]
pub struct Snippets {
    pub streams_requests: bool,
    /// Removes headers of the backend, so it must come before all filters that set some.
    pub hiding: Vec<Filter>,
    pub setting: Vec<Filter>,
    pub adding: Vec<Filter>,
}

impl Snippets {
    pub fn read(reader: &mut Reader<'_>) -> Self {
        let server = Self::read_one(reader, "server-snippet", Reach::Hosts);
        let own = Self::read_one(reader, "configuration-snippet", Reach::Paths);
        // A location inherits these directives of its server only if it has none of the kind.
        let or = |own: Vec<Filter>, inherited| if own.is_empty() { inherited } else { own };
        Self {
            streams_requests: own.streams_requests || server.streams_requests,
            hiding: or(own.hiding, server.hiding),
            setting: [server.setting, own.setting].concat(),
            adding: or(own.adding, server.adding),
        }
    }

    fn read_one(reader: &mut Reader<'_>, name: &str, reach: Reach) -> Self {
        let mut snippets = Self::default();
        let mut skipped = None;
        for words in reader.restriction(name, reach, directives).unwrap_or_default() {
            let words = Vec::from_iter(words.iter().map(String::as_str));
            if HARMLESS.iter().any(|it| it.split(' ').eq(words.iter().copied())) {
                continue;
            }
            match snippets.add(&words) {
                Ok(true) => {}
                Ok(false) => {
                    reader.note(UNSUPPORTED, name, &never_run(words[0]), Some(reach));
                    return Self::default();
                }
                Err(cause) => skipped = Some(format!("has a directive {} that {cause}", words[0])),
            }
        }
        if let Some(cause) = skipped {
            reader.note(UNSUPPORTED, name, &cause, None);
        }
        snippets
    }

    /// Returns whether the directive is known. Fails for one about response headers that cannot be honoured.
    fn add(&mut self, words: &[&str]) -> Parsed<bool> {
        let mut changes = HeaderChanges::default();
        let filters = match words {
            ["proxy_request_buffering", "off"] => {
                self.streams_requests = true;
                return Ok(true);
            }
            ["proxy_hide_header", name] => {
                changes.remove.push(token(name)?);
                &mut self.hiding
            }
            ["more_set_headers", lines @ ..] => {
                changes.set = lines.iter().map(|line| header(line)).collect::<Parsed<_>>()?;
                &mut self.setting
            }
            ["more_clear_headers", lines @ ..] => {
                changes.remove = lines.iter().map(|line| Ok(header(line)?.0)).collect::<Parsed<_>>()?;
                &mut self.setting
            }
            ["add_header", name, value] | ["add_header", name, value, "always"] => {
                changes.add.push((token(name)?, template::parse(value)?));
                changes.skips_errors = words.len() == 3;
                &mut self.adding
            }
            ["expires", _] => return Err("is not supported".into()),
            _ => return Ok(false),
        };
        filters.push(Filter::ResponseHeaders(changes));
        Ok(true)
    }
}

fn never_run(directive: &str) -> String {
    format!("has the directive {directive:.40}, which is never run and may restrict access")
}

/// Returns the headers that an `auth-snippet` sets for the authentication server.
pub fn auth_headers(text: &str) -> Parsed<Vec<(String, Template)>> {
    let header = |words: Vec<String>| match &words[..] {
        [directive, name, value] if directive == "proxy_set_header" && !name.eq_ignore_ascii_case("host") => {
            Ok((token(name)?.to_ascii_lowercase(), template::parse(value)?))
        }
        _ => Err(never_run(&words[0])),
    };
    directives(text)?.into_iter().map(header).collect()
}

fn header(line: &str) -> Parsed<(String, Template)> {
    let (name, value) = line.split_once(':').unwrap_or((line, ""));
    if name.starts_with('-') || name.ends_with('*') {
        return Err("has an option or a wildcard".into());
    }
    Ok((token(name)?, template::parse(value.trim())?))
}

/// Returns the words of each directive, of which there is at least one. Braces are ordinary characters here, since no
/// known directive opens a block.
fn directives(text: &str) -> Parsed<Vec<Vec<String>>> {
    let mut all = Vec::new();
    let mut words = Vec::new();
    let mut rest = text.chars().peekable();
    while let Some(&first) = rest.peek() {
        if first == '#' {
            rest.find(|it| *it == '\n');
        } else if rest.next_if_eq(&';').is_some() {
            all.push(std::mem::take(&mut words));
        } else if rest.next_if(char::is_ascii_whitespace).is_none() {
            // Quotes and comments begin only at the start of a word.
            let quote = rest.next_if(|it| matches!(it, '"' | '\''));
            let mut word = String::new();
            let is_end = |it: &char| quote.map_or(*it == ';' || it.is_ascii_whitespace(), |quote| *it == quote);
            while let Some(next) = rest.next_if(|it| !is_end(it)) {
                match rest.next_if(|_| next == '\\') {
                    Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
                    other => word.extend([next].into_iter().chain(other)),
                }
            }
            if quote.is_some() && rest.next().is_none() {
                return Err("has an unclosed quote".into());
            }
            words.push(word);
        }
    }
    all.push(words);
    all.retain(|words| !words.is_empty());
    Ok(all)
}

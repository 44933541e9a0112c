//! Pages of other origins that browsers may let use this server: `--cors-allowed-origins`.

use http::{HeaderMap, HeaderValue, header};
use regex::Regex;

#[derive(Clone, Default)]
pub struct Origins(Vec<Regex>);

impl Origins {
    /// Regular expressions in Go's syntax.
    pub fn new(patterns: &[String]) -> Result<Origins, String> {
        let compiled = patterns.iter().map(|pattern| {
            // Else `example.com` would let `example.com.other` in. (CVE-2022-1996)
            if !(pattern.contains('^') || pattern.contains("//")) || !pattern.contains(['$', ':']) {
                return Err(format!("{pattern:?} does not pin to start/end of host in the origin header"));
            }
            schema::pattern::compile(pattern)
        });
        compiled.collect::<Result<_, _>>().map(Origins)
    }

    /// The origin of a request, if it is one of these.
    pub(super) fn of(&self, request: &HeaderMap) -> Option<HeaderValue> {
        let origin = request.get(header::ORIGIN)?;
        let text = origin.to_str().ok()?;
        self.0.iter().any(|pattern| pattern.is_match(text)).then(|| origin.clone())
    }
}

pub fn allow(origin: HeaderValue, answer: &mut HeaderMap) {
    answer.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    let headers = "Content-Type, Content-Length, Accept-Encoding, X-CSRF-Token, \
                   Authorization, X-Requested-With, If-Modified-Since";
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE, PATCH"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, headers),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "Date"),
        (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
    ] {
        answer.insert(name, HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_must_say_where_the_host_begins_and_ends() {
        let is_taken = |pattern: &str| Origins::new(&[pattern.to_owned()]).is_ok();
        assert!(is_taken(r"//example\.com(:|$)") && is_taken("^https://a$"));
        assert!(!is_taken(r"example\.com$") && !is_taken(r"//example\.com") && !is_taken("") && !is_taken("^($"));
    }
}

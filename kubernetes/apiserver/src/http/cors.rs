//! Cross-origin resource sharing (CORS): `--cors-allowed-origins`.

use http::{HeaderMap, HeaderValue, header};
use regex::Regex;

#[derive(Clone, Default)]
pub struct Origins(Vec<Regex>);

impl Origins {
    /// Compiles `patterns`, which are regular expressions in Go's syntax.
    pub fn new(patterns: &[String]) -> Result<Origins, String> {
        let compiled = patterns.iter().map(|pattern| {
            // Without anchors, `example.com` would also match `example.com.other` (CVE-2022-1996).
            if !(pattern.contains('^') || pattern.contains("//")) || !pattern.contains(['$', ':']) {
                return Err(format!("{pattern:?} does not pin to start/end of host in the origin header"));
            }
            schema::pattern::compile(pattern)
        });
        compiled.collect::<Result<_, _>>().map(Origins)
    }

    /// Returns the request's `Origin` header if it is allowed.
    pub(super) fn of(&self, request: &HeaderMap) -> Option<HeaderValue> {
        let origin = request.get(header::ORIGIN)?;
        let text = origin.to_str().ok()?;
        self.0.iter().any(|pattern| pattern.is_match(text)).then(|| origin.clone())
    }
}

pub fn allow(origin: HeaderValue, response: &mut HeaderMap) {
    response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    let headers = "Content-Type, Content-Length, Accept-Encoding, X-CSRF-Token, \
                   Authorization, X-Requested-With, If-Modified-Since";
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS, PUT, DELETE, PATCH"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, headers),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, "Date"),
        (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true"),
    ] {
        response.insert(name, HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_must_anchor_both_ends_of_the_host() {
        let is_valid = |pattern: &str| Origins::new(&[pattern.to_owned()]).is_ok();
        assert!(is_valid(r"//example\.com(:|$)") && is_valid("^https://a$"));
        assert!(!is_valid(r"example\.com$") && !is_valid(r"//example\.com") && !is_valid("") && !is_valid("^($"));
    }
}

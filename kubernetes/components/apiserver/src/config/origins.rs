//! The origins that `--cors-allowed-origins` allows.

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
            schema::pattern::parse(pattern).map_err(|error| error.to_string())
        });
        compiled.collect::<Result<_, _>>().map(Origins)
    }

    /// Returns the request's `Origin` header if it is allowed.
    pub(crate) fn allowed_origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        let origin = request.get(header::ORIGIN)?;
        let text = origin.to_str().ok()?;
        self.0.iter().any(|pattern| pattern.is_match(text)).then(|| origin.clone())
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

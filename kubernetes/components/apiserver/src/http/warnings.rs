//! `Warning` headers. If their total length exceeds a limit, each is truncated and the excess ones are dropped.

use http::HeaderValue;

const TOTAL_CHARS_MAX: usize = 4096;
const TRUNCATED_CHARS: usize = 256;

/// Formats `299 - "text"`; `None` if the text is not valid in a header.
fn header(text: &str) -> Option<HeaderValue> {
    if text.chars().any(char::is_control) {
        return None;
    }
    let text = text.replace('\\', "\\\\").replace('"', "\\\"");
    HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()).ok()
}

pub fn headers(warnings: &[String]) -> Vec<HeaderValue> {
    let mut all = 0;
    let too_long = warnings.iter().position(|warning| {
        all += warning.chars().count();
        all > TOTAL_CHARS_MAX
    });
    let Some(too_long) = too_long else {
        return warnings.iter().filter_map(|warning| header(warning)).collect();
    };
    let mut written = 0;
    let mut headers = Vec::new();
    for (at, warning) in warnings.iter().enumerate() {
        if at > too_long && written >= TOTAL_CHARS_MAX {
            break;
        }
        let short: String = warning.chars().take(TRUNCATED_CHARS).collect();
        written += short.chars().count();
        headers.extend(header(&short));
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_truncated_above_the_total_limit() {
        let texts = |warnings: &[String]| -> Vec<String> {
            headers(warnings).iter().map(|header| String::from_utf8_lossy(header.as_bytes()).into_owned()).collect()
        };
        assert_eq!(texts(&["a \"b\" é".to_owned(), "two\nlines".to_owned()]), ["299 - \"a \\\"b\\\" é\""]);
        let long = vec!["x".repeat(1000); 30];
        assert_eq!(texts(&long[..4])[3].len(), 1000 + 8);
        assert_eq!((texts(&long).len(), texts(&long)[0].len()), (16, 256 + 8));
    }
}

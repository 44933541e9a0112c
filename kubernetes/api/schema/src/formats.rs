//! The formats of names, labels, ports and other short strings (`apimachinery/pkg/util/validation`).
//!
//! Each function returns upstream's error messages. For a valid string, it returns none and does not allocate.

/// The error messages for one string.
pub type Messages = Vec<String>;

const DNS_LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const DNS_SUBDOMAIN: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const LABEL_KEY: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";

/// Formats upstream's `RegexError`: `… (e.g. 'a',  or 'b', regex used for validation is '…')`.
pub fn pattern(message: &str, pattern: &str, examples: &[&str]) -> String {
    if examples.is_empty() {
        return format!("{message} (regex used for validation is '{pattern}')");
    }
    let examples: Vec<String> = examples.iter().map(|example| format!("'{example}', ")).collect();
    format!("{message} (e.g. {}regex used for validation is '{pattern}')", examples.join(" or "))
}

pub fn range(min: i64, max: i64) -> String {
    format!("must be between {min} and {max}, inclusive")
}

fn is_lower(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

/// Whether `text` is non-empty, its first and last bytes satisfy `ends`, and all bytes are `-` or satisfy `inner`.
fn is_word(text: &str, ends: fn(u8) -> bool, inner: fn(u8) -> bool) -> bool {
    let bytes = text.as_bytes();
    let (Some(&first), Some(&last)) = (bytes.first(), bytes.last()) else { return false };
    ends(first) && ends(last) && bytes.iter().all(|&byte| byte == b'-' || inner(byte))
}

fn is_dns_label(text: &str) -> bool {
    is_word(text, is_lower, is_lower)
}

fn is_subdomain(text: &str) -> bool {
    text.split('.').all(is_dns_label)
}

fn is_label_word(text: &str) -> bool {
    is_word(
        text,
        |byte| byte.is_ascii_alphanumeric(),
        |byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'.',
    )
}

fn longer_than(text: &str, max: usize, unit: &str) -> Messages {
    if text.len() > max { vec![format!("must be no more than {max} {unit}")] } else { Messages::new() }
}

/// Validates a DNS-1123 label such as `my-name`, the format of Service, Namespace and container names.
pub fn dns_label(text: &str) -> Messages {
    let mut errors = longer_than(text, 63, "characters");
    if !is_dns_label(text) {
        errors.push(if is_subdomain(text) {
            "must not contain dots".to_owned()
        } else {
            pattern(
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character",
                DNS_LABEL,
                &["my-name", "123-abc"],
            )
        });
    }
    errors
}

/// Validates a DNS-1123 subdomain such as `example.com`, the format of most object names.
pub fn dns_subdomain(text: &str) -> Messages {
    subdomain(text, "characters")
}

/// Like [`dns_subdomain`], with the messages of declarative validation (`k8s-long-name`).
pub fn long_name(text: &str) -> Messages {
    subdomain(text, "bytes")
}

fn subdomain(text: &str, unit: &str) -> Messages {
    let mut errors = longer_than(text, 253, unit);
    if !is_subdomain(text) {
        errors.push(pattern(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character",
            DNS_SUBDOMAIN,
            &["example.com"],
        ));
    }
    errors
}

/// Validates a subdomain whose labels may contain underscores, as in DNS search paths.
pub fn dns_subdomain_with_underscore(text: &str) -> Messages {
    let mut errors = longer_than(text, 253, "characters");
    let is_label = |label: &str| {
        is_word(label.strip_prefix('_').unwrap_or(label), is_lower, |byte| is_lower(byte) || byte == b'_')
    };
    if !text.split('.').all(is_label) {
        errors.push(pattern(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character",
            r"_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*",
            &["example.com"],
        ));
    }
    errors
}

/// Validates a DNS-1035 label, which starts with a letter. Service names used to require this.
pub fn dns1035_label(text: &str) -> Messages {
    let mut errors = longer_than(text, 63, "characters");
    if !is_dns_label(text) || text.starts_with(|c: char| c.is_ascii_digit()) {
        errors.push(pattern(
            "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character",
            "[a-z]([-a-z0-9]*[a-z0-9])?",
            &["my-name", "abc-123"],
        ));
    }
    errors
}

/// Validates a wildcard subdomain such as `*.example.com`.
pub fn wildcard_subdomain(text: &str) -> Messages {
    let mut errors = longer_than(text, 253, "characters");
    if !text.strip_prefix("*.").is_some_and(is_subdomain) {
        errors.push(pattern(
            "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character",
            &format!(r"\*\.{DNS_SUBDOMAIN}"),
            &["*.example.com"],
        ));
    }
    errors
}

/// Validates `example.com/MyName` or `MyName`, the format of label and annotation keys, resource names and finalizers.
pub fn qualified_name(text: &str) -> Messages {
    const MESSAGE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";
    let explained = || pattern(MESSAGE, LABEL_KEY, &["MyName", "my.name", "123-abc"]);
    let mut errors = Messages::new();
    let (prefix, name) = match text.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, text),
    };
    if name.contains('/') {
        errors.push(format!(
            "a valid label key {} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
            explained()
        ));
        return errors;
    }
    match prefix {
        Some("") => errors.push("prefix part must be non-empty".to_owned()),
        Some(prefix) => {
            errors.extend(subdomain(prefix, "bytes").into_iter().map(|error| format!("prefix part {error}")));
        }
        None => {}
    }
    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > 63 {
        errors.push("name part must be no more than 63 bytes".to_owned());
    }
    if !is_label_word(name) {
        errors.push(format!("name part {}", explained()));
    }
    errors
}

pub fn label_value(text: &str) -> Messages {
    let mut errors = longer_than(text, 63, "bytes");
    if !text.is_empty() && !is_label_word(text) {
        errors.push(pattern(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character",
            &format!("({LABEL_KEY})?"),
            &["MyValue", "my_value", "12345"],
        ));
    }
    errors
}

/// Validates a C identifier such as `my_name`.
pub fn c_identifier(text: &str) -> Messages {
    let is_ok = !text.starts_with(|c: char| c.is_ascii_digit())
        && !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_ok {
        return Messages::new();
    }
    vec![pattern(
        "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_'",
        "[A-Za-z_][A-Za-z0-9_]*",
        &["my_name", "MY_NAME", "MyName"],
    )]
}

pub fn port(port: i64) -> Messages {
    within(port, 1, 65535)
}

/// Validates a Unix user or group ID.
pub fn user_id(id: i64) -> Messages {
    within(id, 0, i64::from(i32::MAX))
}

pub fn within(value: i64, min: i64, max: i64) -> Messages {
    if (min..=max).contains(&value) { Messages::new() } else { vec![range(min, max)] }
}

/// Validates a port name such as `http`.
pub fn port_name(text: &str) -> Messages {
    let mut errors = longer_than(text, 15, "characters");
    if text.is_empty() || !text.bytes().all(|byte| is_lower(byte) || byte == b'-') {
        errors.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".to_owned());
    }
    if !text.bytes().any(|byte| byte.is_ascii_lowercase()) {
        errors.push("must contain at least one letter (a-z)".to_owned());
    }
    if text.contains("--") {
        errors.push("must not contain consecutive hyphens".to_owned());
    }
    if text.starts_with('-') || text.ends_with('-') {
        errors.push("must not begin or end with a hyphen".to_owned());
    }
    errors
}

/// Validates a percentage such as `10%`.
pub fn percent(text: &str) -> Messages {
    if text.strip_suffix('%').is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())) {
        return Messages::new();
    }
    vec![pattern(
        "a valid percent string must be a numeric string followed by an ending '%'",
        "[0-9]+%",
        &["1%", "93%"],
    )]
}

pub fn http_header_name(text: &str) -> Messages {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Messages::new();
    }
    vec![pattern(
        "a valid HTTP header must consist of alphanumeric characters or '-'",
        "[-A-Za-z0-9]+",
        &["X-Header-Name"],
    )]
}

fn is_key_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')
}

/// Rejects `.` and names that start with `..`, which could escape a directory (upstream's `hasChDirPrefix`).
fn chdir_prefix_error(text: &str) -> Option<String> {
    match text {
        "." => Some("must not be '.'".to_owned()),
        ".." => Some("must not be '..'".to_owned()),
        _ if text.starts_with("..") => Some("must not start with '..'".to_owned()),
        _ => None,
    }
}

pub fn env_name(text: &str) -> Messages {
    let mut errors = Messages::new();
    if text.is_empty() || text.starts_with(|c: char| c.is_ascii_digit()) || !text.bytes().all(is_key_byte) {
        errors.push(pattern(
            "a valid environment variable name must consist of alphabetic characters, digits, '_', '-', or '.', and must not start with a digit",
            "[-._a-zA-Z][-._a-zA-Z0-9]*",
            &["my.env-name", "MY_ENV.NAME", "MyEnvName1"],
        ));
    }
    errors.extend(chdir_prefix_error(text));
    errors
}

/// Validates an environment variable name by the relaxed rule that applies to containers.
pub fn relaxed_env_name(text: &str) -> Messages {
    let mut errors = Messages::new();
    if text.is_empty() {
        errors.push("environment variable name must be non-empty".to_owned());
    }
    if text.bytes().any(|byte| !(b' '..=b'~').contains(&byte) || byte == b'=') {
        errors.push(
            "a valid environment variable name must consist only of printable ASCII characters other than '='"
                .to_owned(),
        );
    }
    errors
}

/// Validates a ConfigMap or Secret key.
pub fn config_key(text: &str) -> Messages {
    let mut errors = longer_than(text, 253, "characters");
    if text.is_empty() || !text.bytes().all(is_key_byte) {
        errors.push(pattern(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.'",
            "[-._a-zA-Z0-9]+",
            &["key.name", "KEY_NAME", "key-name"],
        ));
    }
    errors.extend(chdir_prefix_error(text));
    errors
}

/// Validates a URL path segment, the format of the names of RBAC objects.
pub fn path_segment(text: &str) -> Messages {
    match text {
        "." | ".." => return vec![format!("may not be '{text}'")],
        _ => {}
    }
    ["/", "%"]
        .into_iter()
        .filter(|illegal| text.contains(illegal))
        .map(|illegal| format!("may not contain '{illegal}'"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(check: fn(&str) -> Messages, good: &[&str], bad: &[&str]) {
        for text in good {
            assert_eq!(check(text), Messages::new(), "{text:?}");
        }
        for text in bad {
            assert_ne!(check(text), Messages::new(), "{text:?}");
        }
    }

    #[test]
    fn formats_accept_valid_and_reject_invalid_strings() {
        let long = "a".repeat(64);
        all(dns_label, &["a", "0", "a--1"], &["", "A", "-a", "a-", "a.b", "a_b", "é", &long]);
        all(dns_subdomain, &["a", "a.b-c.1", &long], &["", "a..b", ".a", "a.", "A.a", "a.-b"]);
        all(dns1035_label, &["a1"], &["1a", "a.b", ""]);
        all(qualified_name, &["a", "A_b.c", "a.b/C"], &["", "/a", "a/", "a/b/c", "A.b/c", "a b", &long]);
        all(label_value, &["", "a", "A_b.c-1"], &["-a", "a/b", &long]);
        all(port_name, &["http", "a-1"], &["", "1", "a--b", "-a", "Http", "abcdefghijklmnop"]);
        all(config_key, &["a", ".a", "A_b"], &["", ".", "..", "..a", "a/b"]);
        all(wildcard_subdomain, &["*.a.b"], &["a.b", "*", "*.", "*.*.a"]);
        all(env_name, &["A", "_a.b"], &["", "1a", "a b", ".."]);
        all(dns_subdomain_with_underscore, &["_a.b", "a_b"], &["a_", "__a", ""]);
    }

    #[test]
    fn errors_have_upstream_messages() {
        assert_eq!(
            dns_label("A_b"),
            [
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')"
            ]
        );
        assert_eq!(dns_label("a.b"), ["must not contain dots"]);
    }
}

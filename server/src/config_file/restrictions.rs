//! etcd ignores what it does not understand in its configuration file. For a setting of TLS or authentication that would
//! leave the store open, so Pintle refuses the start instead, and says where the setting belongs.

use serde_json::Value;

use super::{FileError, SECTIONS};
use crate::flags::{Flags, RESTRICTIONS};

/// A key is about TLS or authentication if one of these is part of its name.
const WORDS: &[&str] = &["allowed", "auth", "cafile", "cert", "cipher", "crl", "secur", "ssl", "tls", "whitelist"];
/// Or if it is a misspelling of one of these, or of a [restriction](RESTRICTIONS).
const NAMES: &[&str] = &["cert-file", "key-file", "peer-cert-file", "peer-key-file", "auth-token", "tls-max-version"];

/// Checks a key that is not known at its `path`.
pub(super) fn check_unknown(path: &[&str], value: &Value) -> Result<(), FileError> {
    if let Value::Object(keys) = value {
        return keys.iter().try_for_each(|(key, value)| check_unknown(&[path, &[key.as_str()]].concat(), value));
    }
    // Without a space after its colon, YAML reads `key:true` as a key without a value.
    let has_value = is_set(value) || path.last().is_some_and(|key| key.contains([':', '=']));
    if !has_value || !path.iter().any(|key| is_about_security(key)) {
        return Ok(());
    }
    let advice = match nearest_flag(path) {
        Some(flag) => format!("write it as {}", place_of(flag)),
        None => "correct it or remove it".to_owned(),
    };
    Err(FileError::UnknownRestriction { key: path.join("."), advice })
}

/// Refuses a section or one of its keys that is given twice, if that drops a setting. The arguments are the file as it reads when
/// the `first` of two equal keys counts, and when the `last` does.
pub(super) fn check_repeated(first: &Value, last: &Value) -> Result<(), FileError> {
    for (section, keys) in first.as_object().into_iter().flatten().filter(|(name, _)| is_about_security(name)) {
        let mut keys = keys.as_object().into_iter().flatten();
        if let Some((key, _)) = keys.find(|(key, value)| is_set(value) && !is_set(&last[section][key])) {
            return Err(FileError::RepeatedSection { section: section.clone(), key: key.clone() });
        }
    }
    Ok(())
}

/// Refuses a restriction that only the command line or the environment has, since the `file` replaces both.
pub(super) fn check_replaced(given: &Flags, file: &Flags) -> Result<(), FileError> {
    match RESTRICTIONS.iter().find(|flag| given.restricts(flag) && !file.restricts(flag)) {
        Some(flag) => Err(FileError::ReplacedRestriction { flag, place: place_of(flag) }),
        None => Ok(()),
    }
}

/// Ignoring a key that is empty or false changes nothing. Templates have many of them.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(elements) => !elements.is_empty(),
        _ => true,
    }
}

/// In lower case, and without separators.
fn letters(key: &str) -> String {
    key.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
}

fn is_misspelling(key: &str, name: &str) -> bool {
    strsim::levenshtein(&letters(key), &letters(name)) <= 2
}

fn is_about_security(key: &str) -> bool {
    let letters = letters(key);
    WORDS.iter().any(|word| letters.contains(word))
        || NAMES.iter().chain(RESTRICTIONS).any(|name| is_misspelling(key, name))
}

/// The flag that the last key of `path` probably stands for.
fn nearest_flag(path: &[&str]) -> Option<&'static str> {
    let (key, sections) = path.split_last()?;
    let key = key.split([':', '=']).next()?;
    let key = match key.strip_prefix("experimental-").unwrap_or(key) {
        // These are the names in etcd 3.3 and in etcdctl.
        "ca-file" | "cacert" => "trusted-ca-file",
        "peer-ca-file" => "peer-trusted-ca-file",
        other => other,
    };
    let is_for_peers = sections.iter().any(|section| letters(section).contains("peer"));
    let in_sections = SECTIONS.iter().flat_map(|section| section.keys).map(|(key, flag, _)| (*key, *flag));
    let by_flag = in_sections.clone().map(|(_, flag)| flag).chain(NAMES.iter().chain(RESTRICTIONS).copied());
    let names = in_sections.chain(by_flag.map(|flag| (flag, flag))).filter(|(name, _)| is_misspelling(key, name));
    let rank = |(name, flag): &(&str, &str)| {
        (strsim::levenshtein(&letters(key), &letters(name)), flag.starts_with("peer-") != is_for_peers)
    };
    names.min_by_key(rank).map(|(_, flag)| flag)
}

/// Where the file has a flag.
fn place_of(flag: &str) -> String {
    let in_section = SECTIONS.iter().find_map(|section| {
        let (key, ..) = section.keys.iter().find(|(_, name, _)| *name == flag)?;
        Some(format!("{key:?} in the section {:?}", section.path.join(".")))
    });
    in_section.unwrap_or_else(|| format!("{flag:?} at the top level"))
}

#[cfg(test)]
mod tests {
    use super::{super::parse, *};

    #[test]
    fn a_misplaced_or_misspelt_restriction_is_refused_with_its_place() {
        let client = r#""client-cert-auth" in the section "client-transport-security""#;
        let peer = r#""client-cert-auth" in the section "peer-transport-security""#;
        for (text, advice) in [
            ("client-cert-auth: true", client),
            ("client_cert_auth: 'true'", client),
            ("clientCertAuth: true", client),
            ("client-transport-security:\nclient-cert-auth: true", client),
            ("client-transport-security: {client-cert-atuh: true}", client),
            ("client-transport-secruity: {client-cert-auth: true}", client),
            ("etcd: {client-transport-security: {client-cert-auth: true}}", client),
            ("peer-client-cert-auth: true", peer),
            ("peer-transport-security: {peer-client-cert-auth: true}", peer),
            ("peer-transport: {client-cert-auth: true}", peer),
            ("client-transport-security: {crl-file: a}", r#""CRLFile" in the section "ClientTLSInfo""#),
            ("client-transport-security: {tls-min-version: TLS1.3}", r#""tls-min-version" at the top level"#),
            ("client-transport-security: {client-cert-auth:true}", client),
            (
                "client-transport-security: {ca-file: a}",
                r#""trusted-ca-file" in the section "client-transport-security""#,
            ),
            ("peer-ca-file: a", r#""trusted-ca-file" in the section "peer-transport-security""#),
            ("host-whitlist: a", r#""host-whitelist" at the top level"#),
            ("peer-transport-security: {verify: true}", "remove it"),
            ("enable-auth: true", "remove it"),
        ] {
            let error = parse(text).map(drop).expect_err(text).to_string();
            assert!(error.ends_with(advice), "{text}: {error}");
        }
    }

    #[test]
    fn no_typing_error_in_a_restriction_starts_the_member() {
        for name in RESTRICTIONS {
            for at in 0..name.len() {
                let (before, after) = name.split_at(at);
                for key in [format!("{before}{}", &after[1..]), format!("{before}z{}", &after[1..])] {
                    parse(&format!("{key}: x")).map(drop).expect_err(&key);
                }
                let variable = format!("ETCD_{before}Z{after}").replace('-', "_").to_uppercase();
                Flags::read([], [(variable.clone(), "true".to_owned())]).map(drop).expect_err(&variable);
            }
        }
    }

    #[test]
    fn what_restricts_nothing_is_only_warned_of() {
        let text = "client-cert-auth: false\ncert-file:\nclient-transport-security: {ca-file: ''}\nproxy-failure-wait: 5\n\
                    discovery-fallback: proxy\nbackup: {keep: 1}\n";
        assert_eq!(parse(text).unwrap().warnings.len(), 6);
        let others = ["ETCD_PEER_CA_FILE", "ETCD_CA_FILE", "ETCD_CERTFILE", "ETCD_ROOT_PASSWORD"];
        Flags::read([], others.map(|variable| (variable.to_owned(), "x".to_owned()))).unwrap();
    }

    #[test]
    fn a_repeated_section_drops_no_restriction() {
        let section = "client-transport-security:\n  client-cert-auth: true\n";
        for rest in
            ["client-transport-security:\n  cert-file: a\n", &section.replace("true", "false"), "  client-cert-auth:\n"]
        {
            let error = parse(&format!("{section}{rest}")).unwrap_err();
            assert!(matches!(error, FileError::RepeatedSection { .. }), "{rest}: {error}");
        }
        assert!(parse(&section.repeat(2)).unwrap().is_true("client-cert-auth"));
    }

    #[test]
    fn the_file_drops_no_restriction_of_the_environment() {
        let given = |value: &str| {
            let environment = [("ETCD_CLIENT_CERT_AUTH".to_owned(), value.to_owned())];
            Flags::read(["--config-file=a".to_owned()], environment).unwrap()
        };
        check_replaced(&given("true"), &parse("").unwrap()).unwrap_err();
        check_replaced(&given("false"), &parse("").unwrap()).unwrap();
        check_replaced(&given("true"), &parse("client-transport-security: {client-cert-auth: true}").unwrap()).unwrap();
    }
}

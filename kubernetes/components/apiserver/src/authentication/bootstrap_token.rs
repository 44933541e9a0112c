//! Bootstrap tokens for joining nodes (`0a1b2c.0123456789abcdef`), backed by Secrets in `kube-system`.

use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{Object, ObjectExt, time::Time};
use subtle::ConstantTimeEq;

use super::lookup::{self, Failure};
use crate::{api::User, loopback::View};

const GROUP: &str = "system:bootstrappers";

/// Returns `None` if `token` is not a bootstrap token, or is invalid or expired.
pub async fn authenticate(view: &dyn View, token: &str, now: Time) -> Result<Option<User>, Failure> {
    let Some((id, key)) = parse(token) else { return Ok(None) };
    let secret = lookup::get(view, "secrets", "kube-system", &format!("bootstrap-token-{id}")).await?;
    Ok(secret.and_then(|secret| user(&secret, id, key, now)))
}

fn parse(token: &str) -> Option<(&str, &str)> {
    let (id, key) = token.split_once('.')?;
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    (id.len() == 6 && key.len() == 16 && is_plain(id) && is_plain(key)).then_some((id, key))
}

fn user(secret: &Object, id: &str, key: &str, now: Time) -> Option<User> {
    let data = |name: &str| -> String {
        let bytes = BASE64_STANDARD.decode(secret["data"][name].as_str().unwrap_or("")).unwrap_or_default();
        String::from_utf8(bytes).unwrap_or_default()
    };
    let expiration = data("expiration");
    let is_valid = !secret.is_deleted()
        && secret["type"] == "bootstrap.kubernetes.io/token"
        && bool::from(data("token-secret").as_bytes().ct_eq(key.as_bytes()))
        && data("token-id") == id
        && (expiration.is_empty() || schema::time::parse(&expiration).is_some_and(|end| end > now))
        && data("usage-bootstrap-authentication") == "true";
    if !is_valid {
        tracing::debug!(secret = secret.name(), "invalid bootstrap token");
        return None;
    }
    let mut groups = vec![GROUP.to_owned()];
    let extra = data("auth-extra-groups");
    for group in extra.split(',').filter(|_| !extra.is_empty()) {
        let rest = group.strip_prefix("system:bootstrappers:")?;
        let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b":-".contains(&byte);
        if rest.is_empty() || rest.len() > 256 || !rest.bytes().all(is_inner) || rest.ends_with([':', '-']) {
            return None;
        }
        groups.push(group.to_owned());
    }
    groups.sort();
    groups.dedup();
    Some(User { name: format!("system:bootstrap:{id}"), groups, ..User::default() })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_valid_secret_authenticates() {
        let now = schema::time::parse("2026-01-01T00:00:00Z").unwrap();
        let encode = |text: &str| BASE64_STANDARD.encode(text);
        let secret = json!({"type": "bootstrap.kubernetes.io/token", "data": {
            "token-id": encode("abcdef"), "token-secret": encode("0123456789abcdef"),
            "usage-bootstrap-authentication": encode("true"), "expiration": encode("2026-01-01T00:00:01Z"),
            "auth-extra-groups": encode("system:bootstrappers:workers"),
        }});
        let (id, key) = parse("abcdef.0123456789abcdef").unwrap();
        let found = user(&secret, id, key, now).unwrap();
        assert_eq!(found.name, "system:bootstrap:abcdef");
        assert_eq!(found.groups, ["system:bootstrappers", "system:bootstrappers:workers"]);
        assert_eq!(user(&secret, id, "0123456789abcdeg", now), None);
        assert_eq!(user(&secret, id, key, now + std::time::Duration::from_secs(1)), None);
        for (field, value) in [("auth-extra-groups", "system:masters"), ("usage-bootstrap-authentication", "false")] {
            let mut secret = secret.clone();
            secret["data"][field] = encode(value).into();
            assert_eq!(user(&secret, id, key, now), None, "{field}");
        }
        assert_eq!(["abcdef", "abcdef.0123", "ABCDEF.0123456789abcdef"].map(parse), [None; 3]);
    }
}

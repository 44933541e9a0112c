//! Signs the public ConfigMap `cluster-info` with each bootstrap token, so that a joining node can verify it
//! (`bootstrap/bootstrapsigner.go`).

use api_client::{Delta, Key, Selection};
use api_types::core::{ConfigMap, Secret};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, crypto};
use serde_json::json;
use time::OffsetDateTime;

use super::secret::{bootstrap_tokens, expiration, is_bootstrap_token, text};
use crate::runner::{Controller, Plan, Planned, Stop, View, Watch, Write};

const NAMESPACE: &str = "kube-public";
const NAME: &str = "cluster-info";
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

pub struct BootstrapSigner;

impl Controller for BootstrapSigner {
    fn watches(&self) -> Vec<Watch> {
        let cluster_info = Selection::all().namespace(NAMESPACE).fields(format!("metadata.name={NAME}"));
        vec![
            Watch::new(|_: &Delta<ConfigMap>, _: &View| vec![Key::new(NAMESPACE, NAME)]).with_selection(cluster_info),
            Watch::new(|_: &Delta<Secret>, _: &View| vec![Key::new(NAMESPACE, NAME)])
                .with_selection(bootstrap_tokens()),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(info) = view.by_key::<ConfigMap>(key) else { return Ok(Plan::none()) };
        let Some(kubeconfig) = info.data.get("kubeconfig") else { return Ok(Plan::none()) };
        let mut next = (*info).clone();
        next.data.retain(|name, _| !name.starts_with(SIGNATURE_PREFIX));
        for secret in view.list::<Secret>("").iter().filter(|secret| is_bootstrap_token(secret)) {
            if let (Some(id), Some(token)) = (text(secret, "token-id"), text(secret, "token-secret"))
                && text(secret, "usage-bootstrap-signing") == Some("true")
                && expiration(secret).is_none_or(|expiration| expiration > now)
            {
                next.data.insert(format!("{SIGNATURE_PREFIX}{id}"), sign(kubeconfig, id, token).map_err(Stop::retry)?);
            }
        }
        Ok(if next.data == info.data { Plan::none() } else { Write::update(next).into() })
    }
}

/// A JSON web signature with detached content (RFC 7515, appendix F).
fn sign(content: &str, id: &str, token: &str) -> Result<String, jsonwebtoken::errors::Error> {
    let header = BASE64_URL_SAFE_NO_PAD.encode(json!({"alg": "HS256", "kid": id}).to_string());
    let message = format!("{header}.{}", BASE64_URL_SAFE_NO_PAD.encode(content));
    let signature = crypto::sign(message.as_bytes(), &EncodingKey::from_secret(token.as_bytes()), Algorithm::HS256)?;
    Ok(format!("{header}..{signature}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_are_those_of_kubeadm() {
        // This test vector is from `cluster-bootstrap/token/jws`.
        let signature = sign(
            "Hello from the other side. I must have called a thousand times.",
            "joshua",
            "my voice is my passcode",
        );
        let expected = "eyJhbGciOiJIUzI1NiIsImtpZCI6Impvc2h1YSJ9..VShe2taLd-YTrmWuRkcL_8QTNDHYxQIEBsAYYiIj1_8";
        assert_eq!(signature.unwrap(), expected);
    }
}

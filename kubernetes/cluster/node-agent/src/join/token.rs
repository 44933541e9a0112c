//! The join token: a bootstrap token in kubeadm's format, followed by the fingerprint of the cluster's authority.

use std::{str::FromStr, time::Duration};

use addons::objects;
use anyhow::Context as _;
use api_client::{Client, Kubeconfig};
use api_types::{
    core::{Secret, SecretType},
    meta::ObjectMeta,
};
use cluster_config::data_dir::DataDir;
use credentials::certificates;
use rand::Rng as _;
use time::OffsetDateTime;

#[derive(Debug, PartialEq, Eq)]
pub struct Token {
    /// The bootstrap token, `id.secret`.
    pub secret: String,
    /// The fingerprint of the authority's public key.
    pub authority: String,
}

impl FromStr for Token {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = |part: &str, length: usize| {
            part.len() == length && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
        };
        let parts: Vec<&str> = text.trim().split('.').collect();
        match parts.as_slice() {
            [id, secret, authority] if is_valid(id, 6) && is_valid(secret, 16) && is_valid(authority, 64) => {
                Ok(Self { secret: format!("{id}.{secret}"), authority: (*authority).to_owned() })
            }
            _ => anyhow::bail!("--token is incomplete: it has 6, 16 and 64 characters with dots between"),
        }
    }
}

/// `rudder token`: creates a token and prints the command that joins with it.
pub async fn create(data_dir: &DataDir, ttl: Duration) -> anyhow::Result<()> {
    let admin = data_dir.admin_conf();
    let server = Kubeconfig::read(&admin).context("tokens are made as root on a server")?.server;
    let authority = data_dir.pki().join("ca.crt");
    let authority = std::fs::read_to_string(&authority).with_context(|| authority.display().to_string())?;
    let id = random(6);
    let secret = random(16);
    let mut object = Secret {
        metadata: ObjectMeta::named("kube-system", &format!("bootstrap-token-{id}")),
        type_: SecretType::BootstrapToken,
        string_data: [
            ("token-id", id.as_str()),
            ("token-secret", &secret),
            ("usage-bootstrap-authentication", "true"),
            ("usage-bootstrap-signing", "true"),
            ("auth-extra-groups", objects::BOOTSTRAP_GROUP),
            ("description", "made by rudder token"),
        ]
        .into(),
        ..Secret::default()
    };
    if !ttl.is_zero() {
        object.string_data.insert("expiration", schema::time::format(OffsetDateTime::now_utc() + ttl));
    }
    Client::from_kubeconfig(&admin)?.with_retries().api().create(&object).await?;
    println!("rudder join {server} --token {id}.{secret}.{}", certificates::pem_fingerprint(&authority)?);
    Ok(())
}

fn random(length: usize) -> String {
    let mut source = rand::rng();
    (0..length).map(|_| char::from(b"abcdefghijklmnopqrstuvwxyz0123456789"[source.random_range(0..36)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_tokens_are_rejected() {
        let authority = "0a".repeat(32);
        let token: Token = format!("abc123.0123456789abcdef.{authority}\n").parse().unwrap();
        assert_eq!(token, Token { secret: "abc123.0123456789abcdef".into(), authority: authority.clone() });
        for bad in ["", "abc123.0123456789abcdef", &format!("ABC123.0123456789abcdef.{authority}")] {
            assert!(bad.parse::<Token>().unwrap_err().to_string().contains("--token"), "{bad:?}");
        }
        assert_eq!((random(6).len(), random(16) == random(16)), (6, false));
    }
}

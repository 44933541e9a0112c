//! Join tokens. The one that `rudder token` prints for a worker is a bootstrap token in kubeadm's format, followed by
//! the fingerprint of the cluster's authority.

use std::time::Duration;

use addons::objects;
use anyhow::Context as _;
use api_client::{Client, DeleteOptions, Kubeconfig};
use api_types::{
    core::{Secret, SecretType},
    meta::ObjectMeta,
};
use cluster_config::data_dir::DataDir;
use credentials::certificates;
use rand::Rng as _;
use time::OffsetDateTime;

use super::{
    chosen::{ChosenToken, ID_LENGTH, Role},
    discovery, retry,
};

/// The namespace of the bootstrap tokens' Secrets.
pub const NAMESPACE: &str = "kube-system";
/// Their names end with the token's id.
pub const SECRET_PREFIX: &str = "bootstrap-token-";

/// A worker's or a server's.
#[derive(Debug)]
pub enum Token {
    Printed {
        /// `id.secret`
        credential: String,
        /// The fingerprint of the authority's public key.
        authority: String,
    },
    Chosen(ChosenToken),
}

/// A server that is verified to be of the token's cluster, and what to show it.
pub struct Access {
    pub server: String,
    /// The cluster's certificate authority (PEM).
    pub authority: String,
    /// `id.secret`
    pub credential: String,
}

impl Token {
    pub fn for_worker(text: &str) -> anyhow::Result<Self> {
        if !text.contains('.') {
            return Self::chosen(text, Role::Worker);
        }
        Self::printed(text, Role::Worker)
            .context("--token is incomplete: it has 6, 16 and 64 characters with dots between")
    }

    pub fn chosen(text: &str, role: Role) -> anyhow::Result<Self> {
        let chosen = ChosenToken::parse(text, role);
        chosen.map(Self::Chosen).context("--token is not one that `rudder token` prints")
    }

    /// Parses `id.secret.fingerprint`.
    pub fn printed(text: &str, role: Role) -> Option<Self> {
        let (credential, authority) = text.trim().rsplit_once('.')?;
        let is_whole = split(credential, role).is_some() && is_part(authority, 64);
        is_whole.then(|| Self::Printed { credential: credential.to_owned(), authority: authority.to_owned() })
    }

    /// The part that is no secret.
    pub fn id(&self) -> String {
        match self {
            Self::Printed { credential, .. } => credential.split('.').next().unwrap_or_default().to_owned(),
            Self::Chosen(chosen) => chosen.id(),
        }
    }

    /// Checks that the server is of the token's cluster. It sends no credential.
    pub async fn verify(&self, server: &str) -> anyhow::Result<Access> {
        let (authority, credential) = match self {
            Self::Printed { credential, authority } => {
                (discovery::authority(server, authority).await?, credential.clone())
            }
            Self::Chosen(chosen) => {
                let authority = chosen.authority(server).await?;
                let secret = chosen.secret(&certificates::pem_fingerprint(&authority)?);
                (authority, format!("{}.{secret}", chosen.id()))
            }
        };
        Ok(Access { server: server.to_owned(), authority, credential })
    }

    /// Returns the first of the servers that is verified.
    pub async fn verify_any(&self, servers: &[String]) -> anyhow::Result<Access> {
        retry::first_success(servers, |server| self.verify(server)).await
    }
}

/// Returns the id and the secret of a credential that has the right form.
pub fn split(credential: &str, role: Role) -> Option<(&str, &str)> {
    credential.split_once('.').filter(|(id, secret)| is_part(id, ID_LENGTH) && is_part(secret, role.secret_length()))
}

fn is_part(part: &str, length: usize) -> bool {
    part.len() == length && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// `rudder token`: creates a token and prints the command that joins with it.
pub async fn create(data_dir: &DataDir, ttl: Duration) -> anyhow::Result<()> {
    let admin = data_dir.admin_conf();
    let server = Kubeconfig::read(&admin).context("tokens are made as root on a server")?.server;
    let fingerprint = own_fingerprint(data_dir)?;
    let id = random(ID_LENGTH);
    let secret = random(Role::Worker.secret_length());
    let mut object = object(&id, &secret, "made by rudder token");
    object.string_data.insert("usage-bootstrap-signing", "true");
    if !ttl.is_zero() {
        object.string_data.insert("expiration", schema::time::format(OffsetDateTime::now_utc() + ttl));
    }
    Client::from_kubeconfig(&admin)?.with_retries().api().create(&object).await?;
    println!("rudder join {server} --token {id}.{secret}.{fingerprint}");
    Ok(())
}

/// On a server, the fingerprint of the authority that new tokens are for.
pub fn own_fingerprint(data_dir: &DataDir) -> anyhow::Result<String> {
    let path = data_dir.pki().join("ca.crt");
    let authority = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    Ok(certificates::pem_fingerprint(&authority)?)
}

/// The Secret of a worker's token that does not expire.
pub fn object(id: &str, secret: &str, description: &str) -> Secret {
    Secret {
        metadata: ObjectMeta::named(NAMESPACE, &format!("{SECRET_PREFIX}{id}")),
        type_: SecretType::BootstrapToken,
        string_data: [
            ("token-id", id),
            ("token-secret", secret),
            ("usage-bootstrap-authentication", "true"),
            ("auth-extra-groups", objects::BOOTSTRAP_GROUP),
            ("description", description),
        ]
        .into(),
        ..Secret::default()
    }
}

pub async fn exists(api: &Client, id: &str) -> anyhow::Result<bool> {
    was_found(api.api::<Secret>().get(NAMESPACE, &format!("{SECRET_PREFIX}{id}")).await)
}

/// Returns whether the worker's token existed.
pub async fn revoke(api: &Client, id: &str) -> anyhow::Result<bool> {
    was_found(api.api::<Secret>().delete(NAMESPACE, &format!("{SECRET_PREFIX}{id}"), &DeleteOptions::default()).await)
}

fn was_found<T>(result: Result<T, api_client::Error>) -> anyhow::Result<bool> {
    match result {
        Err(error) if error.is_not_found() => Ok(false),
        result => Ok(result.map(|_| true)?),
    }
}

pub fn random(length: usize) -> String {
    let mut source = rand::rng();
    (0..length).map(|_| char::from(b"abcdefghijklmnopqrstuvwxyz0123456789"[source.random_range(0..36)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_tokens_are_rejected() {
        let authority = "0a".repeat(32);
        let token = Token::for_worker(&format!("abc123.0123456789abcdef.{authority}\n")).unwrap();
        let Token::Printed { credential, authority: parsed } = token else { panic!("{token:?}") };
        assert_eq!((&*credential, &parsed), ("abc123.0123456789abcdef", &authority));
        for bad in ["", "abc123.0123456789abcdef", &format!("ABC123.0123456789abcdef.{authority}")] {
            assert!(Token::for_worker(bad).unwrap_err().to_string().contains("--token"), "{bad:?}");
        }
        assert_eq!((random(6).len(), random(16) == random(16)), (6, false));
    }
}

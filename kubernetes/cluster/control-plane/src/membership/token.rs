//! Server tokens, which yield the cluster's keys. The store holds only their hashes, outside the API's objects.

use std::{str::FromStr, time::Duration};

use anyhow::{Context as _, bail, ensure};
use client::{Client, Delete, Get, Put};
use cluster_config::data_dir::DataDir;
use credentials::certificates;
use rand::Rng as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use super::servers;

pub const PREFIX: &str = "/rudder/server-tokens/";
/// What every server token begins with, and no worker's token.
pub const KIND: &str = "server.";

const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 32;

pub struct Token {
    /// `id.secret`
    pub credential: String,
    /// The fingerprint of the cluster's authority.
    pub authority: String,
}

impl Token {
    /// The part that is no secret.
    pub(crate) fn id(&self) -> &str {
        self.credential.split('.').next().unwrap_or_default()
    }
}

/// A token as it is stored. The times are Unix seconds.
#[derive(Debug, Serialize, Deserialize)]
pub struct TokenRecord {
    pub hash: String,
    pub created: i64,
    pub expires: Option<i64>,
}

impl TokenRecord {
    fn is_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= OffsetDateTime::now_utc().unix_timestamp())
    }
}

impl FromStr for Token {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some(rest) = text.trim().strip_prefix(KIND) else {
            bail!("--token is not a server token: `rudder token --control-plane` prints one");
        };
        let (credential, authority) = rest.rsplit_once('.').unwrap_or_default();
        let is_whole = split(credential).is_some() && is_part(authority, 64);
        ensure!(is_whole, "--token is incomplete: `server` is followed by 6, 32 and 64 characters with dots between");
        Ok(Self { credential: credential.to_owned(), authority: authority.to_owned() })
    }
}

fn is_part(part: &str, length: usize) -> bool {
    part.len() == length && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

fn split(credential: &str) -> Option<(&str, &str)> {
    credential.split_once('.').filter(|(id, secret)| is_part(id, ID_LENGTH) && is_part(secret, SECRET_LENGTH))
}

/// `rudder token --control-plane`: creates a token and prints the command that joins with it.
pub async fn create(data_dir: &DataDir, ttl: Duration) -> anyhow::Result<()> {
    let store = super::connect(data_dir)?;
    let name = data_dir.node_name(None)?;
    let all = servers::list(&store).await.context("the cluster's store does not answer")?;
    let own = all.iter().find(|server| server.name == name);
    let own = own.context("the running server is still starting, or is of an earlier release and needs a restart")?;
    let authority = data_dir.pki().join("ca.crt");
    let authority = std::fs::read_to_string(&authority).with_context(|| authority.display().to_string())?;
    for (id, _) in list(&store).await?.iter().filter(|(_, token)| token.is_expired()) {
        revoke(&store, id).await?;
    }
    let id = random(ID_LENGTH);
    let secret = random(SECRET_LENGTH);
    let created = OffsetDateTime::now_utc().unix_timestamp();
    let expires = (!ttl.is_zero()).then(|| created.saturating_add_unsigned(ttl.as_secs()));
    let stored = TokenRecord { hash: hash(&secret), created, expires };
    store.put(Put::new(format!("{PREFIX}{id}"), serde_json::to_vec(&stored)?)).await?;
    let fingerprint = certificates::pem_fingerprint(&authority)?;
    println!("rudder join {} --control-plane --token {KIND}{id}.{secret}.{fingerprint}", own.url);
    Ok(())
}

/// Returns the token's id if the credential is that of a stored token that has not expired.
pub(crate) async fn verify<'a>(store: &Client, credential: &'a str) -> anyhow::Result<Option<&'a str>> {
    let Some((id, secret)) = split(credential) else { return Ok(None) };
    let found = store.get(Get::key(format!("{PREFIX}{id}"))).await?;
    let stored = found.kvs.first().map(|pair| serde_json::from_slice::<TokenRecord>(&pair.value)).transpose()?;
    // The time that comparing hashes takes tells nothing about the secret.
    Ok(stored.filter(|stored| stored.hash == hash(secret) && !stored.is_expired()).map(|_| id))
}

/// Returns all tokens with their ids.
pub async fn list(store: &Client) -> anyhow::Result<Vec<(String, TokenRecord)>> {
    servers::read_prefix(store, Get::prefix(PREFIX), PREFIX).await
}

/// Returns whether the token existed.
pub async fn revoke(store: &Client, id: &str) -> anyhow::Result<bool> {
    Ok(store.delete(Delete::key(format!("{PREFIX}{id}"))).await?.deleted > 0)
}

/// Returns the SHA-256 in hexadecimal.
pub(crate) fn hash(secret: &str) -> String {
    hex::encode(Sha256::digest(secret))
}

pub fn random(length: usize) -> String {
    let mut source = rand::rng();
    (0..length).map(|_| char::from(b"abcdefghijklmnopqrstuvwxyz0123456789"[source.random_range(0..36)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_server_token_is_accepted() {
        let credential = format!("{}.{}", random(6), random(32));
        let authority = "0a".repeat(32);
        let token: Token = format!("server.{credential}.{authority}\r\n").parse().unwrap();
        assert_eq!((&token.credential, &token.authority), (&credential, &authority));
        let error = |text: &str| text.parse::<Token>().err().unwrap().to_string();
        assert!(error(&format!("abc123.0123456789abcdef.{authority}")).contains("not a server token"));
        for cut in ["server.", &format!("server.{credential}"), &format!("server.{credential}.0a")] {
            assert!(error(cut).contains("incomplete"), "{cut}");
        }
    }
}

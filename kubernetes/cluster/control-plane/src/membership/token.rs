//! Server tokens, which yield the cluster's keys. The store holds only their hashes, outside the API's objects.

use std::time::Duration;

use anyhow::Context as _;
use client::{Client, Delete, Get, Put};
use cluster_config::data_dir::DataDir;
pub use node_agent::join::token::random;
use node_agent::join::{
    chosen::{ID_LENGTH, Role},
    token::{Token, own_fingerprint, split},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;

use super::servers;

pub const PREFIX: &str = "/rudder/server-tokens/";
/// What every printed server token begins with, and no worker's token.
pub const KIND: &str = "server.";

/// A token as it is stored. The times are Unix seconds.
#[derive(Debug, Serialize, Deserialize)]
pub struct TokenRecord {
    pub hash: String,
    pub created: i64,
    pub expires: Option<i64>,
    #[serde(default)]
    pub description: String,
}

impl TokenRecord {
    fn is_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= OffsetDateTime::now_utc().unix_timestamp())
    }
}

pub fn parse(text: &str) -> anyhow::Result<Token> {
    if !text.contains('.') {
        return Token::chosen(text, Role::Server);
    }
    let rest = text.trim().strip_prefix(KIND);
    let rest = rest.context("--token is not a server token: `rudder token --control-plane` prints one")?;
    Token::printed(rest, Role::Server)
        .context("--token is incomplete: `server` is followed by 6, 32 and 64 characters with dots between")
}

/// `rudder token --control-plane`: creates a token and prints the command that joins with it.
pub async fn create(data_dir: &DataDir, ttl: Duration) -> anyhow::Result<()> {
    let store = super::connect(data_dir)?;
    let name = data_dir.node_name(None)?;
    let all = servers::list(&store).await.context("the cluster's store does not answer")?;
    let own = all.iter().find(|server| server.name == name);
    let own = own.context("the running server is still starting, or is of an earlier release and needs a restart")?;
    let fingerprint = own_fingerprint(data_dir)?;
    for (id, _) in list(&store).await?.iter().filter(|(_, token)| token.is_expired()) {
        revoke(&store, id).await?;
    }
    let id = random(ID_LENGTH);
    let secret = random(Role::Server.secret_length());
    put(&store, &id, &secret, Some(ttl).filter(|ttl| !ttl.is_zero()), "").await?;
    println!("rudder join {} --control-plane --token {KIND}{id}.{secret}.{fingerprint}", own.url);
    Ok(())
}

pub(super) async fn put(
    store: &Client,
    id: &str,
    secret: &str,
    ttl: Option<Duration>,
    description: &str,
) -> anyhow::Result<()> {
    let created = OffsetDateTime::now_utc().unix_timestamp();
    let expires = ttl.map(|ttl| created.saturating_add_unsigned(ttl.as_secs()));
    let stored = TokenRecord { hash: hash(secret), created, expires, description: description.to_owned() };
    store.put(Put::new(format!("{PREFIX}{id}"), serde_json::to_vec(&stored)?)).await?;
    Ok(())
}

/// Returns the token's id if the credential is that of a stored token that has not expired.
pub(crate) async fn verify<'a>(store: &Client, credential: &'a str) -> anyhow::Result<Option<&'a str>> {
    let Some((id, secret)) = split(credential, Role::Server) else { return Ok(None) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_server_token_is_accepted() {
        let credential = format!("{}.{}", random(6), random(32));
        let authority = "0a".repeat(32);
        let token = parse(&format!("server.{credential}.{authority}\r\n")).unwrap();
        let Token::Printed { credential: first, authority: last } = token else { panic!("{token:?}") };
        assert_eq!((&first, &last), (&credential, &authority));
        let error = |text: &str| parse(text).unwrap_err().to_string();
        assert!(error(&format!("abc123.0123456789abcdef.{authority}")).contains("not a server token"));
        for cut in ["server.", &format!("server.{credential}"), &format!("server.{credential}.0a")] {
            assert!(error(cut).contains("incomplete"), "{cut}");
        }
    }
}

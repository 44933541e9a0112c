//! The flags for signing and verifying service account tokens.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, bail, ensure};
use apiserver::ServiceAccounts;
use flags::Flags;

use crate::serving::read_file;

flags::declare! {
    pub const FLAGS = {
        /// The audiences of the API server: a token must have one of them. By default the issuers.
        API_AUDIENCES: Vec<String> = "api-audiences";
        /// The host name in the URL of the public keys, unless --service-account-jwks-uri is given.
        EXTERNAL_HOSTNAME: Option<String> = "external-hostname";
        /// Extends the tokens that are projected into pods to a year, for clients that do not reload them.
        EXTEND_EXPIRATION: bool = "service-account-extend-token-expiration", default "true";
        /// The accepted issuers of service account tokens. New tokens get the first one.
        ISSUER: Vec<String> = "service-account-issuer";
        /// The URL of the public keys in the OpenID discovery document.
        JWKS_URI: Option<String> = "service-account-jwks-uri";
        /// Files with the keys (PEM) that verify service account tokens.
        KEY_FILE: Vec<PathBuf> = "service-account-key-file";
        /// The longest lifetime of a requested token.
        MAX_EXPIRATION: Option<Duration> = "service-account-max-token-expiration";
        /// The Unix socket of an external token signer. It excludes the key files.
        SIGNING_ENDPOINT: Option<String> = "service-account-signing-endpoint";
        /// The private key (PEM) that signs service account tokens.
        SIGNING_KEY_FILE: Option<PathBuf> = "service-account-signing-key-file";
    }
}

/// Returns `None` if neither a signing key nor an external signer is given. `port` is the API server's.
pub fn read(flags: &Flags, port: u16) -> anyhow::Result<Option<ServiceAccounts>> {
    let signer_socket = flags.get(SIGNING_ENDPOINT)?;
    let signing_key = match (read_file(flags, SIGNING_KEY_FILE)?, &signer_socket) {
        (None, None) => return Ok(None),
        (Some(key), None) => key,
        (None, Some(_)) if !flags.has(KEY_FILE) => Vec::new(),
        _ => bail!("{SIGNING_ENDPOINT} and files of keys for service accounts are mutually exclusive"),
    };
    let accounts = without_keys(flags, port)?;
    ensure!(!accounts.issuers.is_empty(), "{ISSUER} is a required flag where tokens are signed");
    let read = |path: &PathBuf| std::fs::read(path).with_context(|| format!("{KEY_FILE} {}", path.display()));
    let keys = flags.get(KEY_FILE)?.iter().map(read).collect::<Result<_, _>>()?;
    Ok(Some(ServiceAccounts { signing_key, keys, signer_socket, ..accounts }))
}

pub fn without_keys(flags: &Flags, port: u16) -> anyhow::Result<ServiceAccounts> {
    let external_url = flags.get(EXTERNAL_HOSTNAME)?.map(|host| {
        let port = if host.contains(':') { String::new() } else { format!(":{port}") };
        format!("https://{host}{port}/openid/v1/jwks")
    });
    Ok(ServiceAccounts {
        issuers: flags.get(ISSUER)?,
        audiences: flags.get(API_AUDIENCES)?,
        keys_url: flags.get(JWKS_URI)?.or(external_url),
        longest: flags.get(MAX_EXPIRATION)?,
        extends: flags.get(EXTEND_EXPIRATION)?,
        ..ServiceAccounts::default()
    })
}

//! The HTTPS flags that the API server, the controller manager and the scheduler have in common.

use std::{net::IpAddr, path::PathBuf};

use anyhow::{Context as _, bail};
use apiserver::Identity;
use flags::{Flags, TypedFlag};

flags::declare! {
    pub const FLAGS = {
        /// The address to listen on.
        pub BIND_ADDRESS: IpAddr = "bind-address", default "0.0.0.0";
        /// The serving certificate, followed by its intermediates. Without it, a self-signed one is generated.
        TLS_CERT_FILE: Option<PathBuf> = "tls-cert-file";
        /// The private key for --tls-cert-file.
        TLS_PRIVATE_KEY_FILE: Option<PathBuf> = "tls-private-key-file";
        /// The oldest TLS version to accept: VersionTLS12 or VersionTLS13. Older versions count as VersionTLS12.
        TLS_MIN_VERSION: String = "tls-min-version", default "VersionTLS12";
    }
}

pub type FileFlag = TypedFlag<Option<PathBuf>>;

/// Reads the file that the flag names, if it is given.
pub fn read_file(flags: &Flags, flag: FileFlag) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(path) = flags.get(flag)? else { return Ok(None) };
    std::fs::read(&path).map(Some).with_context(|| format!("{flag} {}", path.display()))
}

/// Reads a certificate and its key from two flags that must be given together.
pub fn read_key_pair(flags: &Flags, certificate: FileFlag, key: FileFlag) -> anyhow::Result<Option<Identity>> {
    match (read_file(flags, certificate)?, read_file(flags, key)?) {
        (Some(certificates), Some(key)) => Ok(Some(Identity { certificates, key })),
        (None, None) => Ok(None),
        _ => bail!("{certificate} and {key} must be specified together"),
    }
}

/// Reads the serving certificate and its key, if they are given.
pub fn key_pair(flags: &Flags) -> anyhow::Result<Option<Identity>> {
    read_key_pair(flags, TLS_CERT_FILE, TLS_PRIVATE_KEY_FILE)
}

pub fn requires_tls13(flags: &Flags) -> anyhow::Result<bool> {
    match flags.get(TLS_MIN_VERSION)?.as_str() {
        "VersionTLS13" => Ok(true),
        "VersionTLS10" | "VersionTLS11" | "VersionTLS12" => Ok(false),
        other => bail!("{TLS_MIN_VERSION}: unknown tls version {other:?}"),
    }
}

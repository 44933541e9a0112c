//! The flags for the connection to the store and for encryption at rest.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use apiserver::Config;
use flags::Flags;

flags::declare! {
    pub const FLAGS = {
        /// The client URLs of etcd or Pintle. Required.
        ETCD_SERVERS: Vec<String> = "etcd-servers";
        /// Other stores for single resources, each as group/resource#url;url.
        ETCD_SERVERS_OVERRIDES: Vec<String> = "etcd-servers-overrides";
        /// The prefix of all keys in the store.
        ETCD_PREFIX: String = "etcd-prefix", default "/registry";
        /// The certificate authority of the store.
        ETCD_CAFILE: Option<PathBuf> = "etcd-cafile";
        /// The client certificate for the store.
        ETCD_CERTFILE: Option<PathBuf> = "etcd-certfile";
        /// The private key for --etcd-certfile.
        ETCD_KEYFILE: Option<PathBuf> = "etcd-keyfile";
        /// An EncryptionConfiguration, which selects the resources that are encrypted in the store.
        ENCRYPTION_CONFIG: Option<PathBuf> = "encryption-provider-config";
        /// Reloads --encryption-provider-config when the file changes.
        ENCRYPTION_RELOAD: bool = "encryption-provider-config-automatic-reload", default "false";
    }
}

pub fn apply(flags: &Flags, config: &mut Config) -> anyhow::Result<()> {
    config.store = flags.get(ETCD_SERVERS)?;
    ensure!(!config.store.is_empty(), "{ETCD_SERVERS} must be specified");
    config.store_tls = tls(flags)?;
    config.store_prefix = flags.get(ETCD_PREFIX)?;
    Ok(())
}

pub fn encryption(flags: &Flags) -> anyhow::Result<Option<(PathBuf, bool)>> {
    let path = flags.get(ENCRYPTION_CONFIG)?;
    let reloads = flags.get(ENCRYPTION_RELOAD)?;
    ensure!(!reloads || path.is_some(), "{ENCRYPTION_RELOAD} must be set with {ENCRYPTION_CONFIG}");
    Ok(path.map(|path| (path, reloads)))
}

pub fn overrides(flags: &Flags) -> Result<Vec<(String, Vec<String>)>, flags::Error> {
    flags.get(ETCD_SERVERS_OVERRIDES)?.iter().map(|text| parse_override(text)).collect()
}

fn parse_override(text: &str) -> Result<(String, Vec<String>), flags::Error> {
    let invalid = || ETCD_SERVERS_OVERRIDES.invalid(text, "it is not of the form group/resource#url;url");
    let (resource, urls) = text.split_once('#').ok_or_else(invalid)?;
    let urls: Vec<String> = urls.split(';').map(|url| url.trim().to_owned()).collect();
    if urls.iter().any(String::is_empty) {
        return Err(invalid());
    }
    Ok((resource.to_owned(), urls))
}

/// Passes on the paths only: the store's client reads the files again for each connection.
fn tls(flags: &Flags) -> anyhow::Result<Option<client::Tls>> {
    let tls = flags.get(ETCD_CAFILE)?.map(client::Tls::with_ca);
    match (flags.get(ETCD_CERTFILE)?, flags.get(ETCD_KEYFILE)?) {
        (Some(certificate), Some(key)) => Ok(Some(tls.unwrap_or_default().identity(certificate, key))),
        (None, None) => Ok(tls),
        _ => bail!("{ETCD_CERTFILE} and {ETCD_KEYFILE} must be specified together"),
    }
}

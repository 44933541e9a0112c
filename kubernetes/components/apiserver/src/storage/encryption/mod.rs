//! Encryption at rest (`--encryption-provider-config`).
//!
//! An encrypted value starts with the name of its provider. A resource's first provider encrypts, and all of them
//! decrypt. A value from any other provider is stale: the next update rewrites it, even if the object is unchanged.
//!
//! ```text
//!  k8s:enc:aescbc:v1:key1:…      a static key from the file
//!  k8s:enc:kms:v2:plugin:…       a KMS plugin
//!  {"kind":"Secret",…            not encrypted
//! ```

mod cipher;
mod config;
mod error;
mod kms;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, path::Path, sync::Arc, time::Instant};

use bytes::Bytes;
use parking_lot::RwLock;

pub use self::error::{ConfigError, CryptoError};
use self::{cipher::AnyCipher, error::ProbeError, kms::Kms};
use crate::{
    config_file::{ReloadableFile, read},
    metrics::steps,
};

const ENCRYPTED: &[u8] = b"k8s:enc:";

enum Provider {
    Identity,
    /// Static keys, of which the first encrypts. Each key name ends in a colon.
    Keys {
        prefix: String,
        keys: Vec<(String, AnyCipher)>,
    },
    Kms {
        prefix: String,
        kms: Kms,
    },
}

impl Provider {
    fn prefix(&self) -> &str {
        match self {
            Provider::Identity => "",
            Provider::Keys { prefix, .. } | Provider::Kms { prefix, .. } => prefix,
        }
    }

    /// Unencrypted values, which are most, are not measured.
    fn start_timer(&self) -> Option<Instant> {
        (!matches!(self, Provider::Identity)).then(Instant::now)
    }

    fn encrypt(&self, plain: &Bytes, store_key: &[u8]) -> Result<Bytes, CryptoError> {
        match self {
            Provider::Identity => Ok(plain.clone()),
            Provider::Keys { prefix, keys } => {
                let (name, key) = keys.first().ok_or(CryptoError::NoKeys)?;
                Ok([prefix.as_bytes(), name.as_bytes(), &key.encrypt(plain, store_key)].concat().into())
            }
            Provider::Kms { prefix, kms } => Ok([prefix.as_bytes(), &kms.encrypt(plain, store_key)?].concat().into()),
        }
    }

    /// Decrypts a value whose provider prefix has been removed, and also returns whether it is stale.
    async fn decrypt(&self, sealed: &Bytes, store_key: &[u8]) -> Result<(Bytes, bool), CryptoError> {
        match self {
            Provider::Identity if sealed.starts_with(ENCRYPTED) => Err(CryptoError::NotPlain),
            Provider::Identity => Ok((sealed.clone(), false)),
            Provider::Keys { prefix, keys } => {
                let mut errors = Vec::new();
                for (at, (name, key)) in keys.iter().enumerate() {
                    let Some(sealed) = sealed.strip_prefix(name.as_bytes()) else { continue };
                    match key.decrypt(sealed, store_key) {
                        Ok(plain) => return Ok((plain.into(), at > 0)),
                        Err(why) => errors.push(CryptoError::Cipher(why)),
                    }
                }
                let kind = if prefix.contains("secretbox") { "Secretbox" } else { "AES" };
                Err(CryptoError::of_attempts(errors, CryptoError::NoMatchingKey(kind)))
            }
            Provider::Kms { kms, .. } => {
                kms.decrypt(sealed, store_key).await.map(|(plain, is_stale)| (plain.into(), is_stale))
            }
        }
    }
}

/// The providers of each resource.
#[derive(Default)]
struct Rules(HashMap<(String, String), Vec<Arc<Provider>>>);

impl Rules {
    fn has(&self, (group, plural): (&str, &str)) -> bool {
        self.0.contains_key(&(group.to_owned(), plural.to_owned()))
    }

    fn add(&mut self, group: &str, plural: &str, providers: &[Arc<Provider>]) {
        self.0.entry((group.to_owned(), plural.to_owned())).or_default().extend_from_slice(providers);
    }

    fn of(&self, group: &str, plural: &str) -> &[Arc<Provider>] {
        static PLAIN: std::sync::LazyLock<[Arc<Provider>; 1]> =
            std::sync::LazyLock::new(|| [Arc::new(Provider::Identity)]);
        if self.0.is_empty() {
            return &*PLAIN;
        }
        let places = [(group, plural), (group, "*"), ("*", "*")];
        let found = places.into_iter().find_map(|(group, plural)| self.0.get(&(group.to_owned(), plural.to_owned())));
        found.map_or(&*PLAIN, Vec::as_slice)
    }
}

/// The current encryption configuration.
#[derive(Default)]
pub struct Encryption(RwLock<Arc<Rules>>);

impl std::fmt::Debug for Encryption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Encryption")
    }
}

impl Encryption {
    /// Loads the configuration file.
    pub async fn load(path: &Path) -> Result<(Arc<Encryption>, ReloadableFile), ConfigError> {
        let text = read(path)?;
        let rules = config::load(&text).await?;
        Ok((Arc::new(Encryption(RwLock::new(Arc::new(rules)))), ReloadableFile::new(path, text)))
    }

    /// Reloads the configuration file now.
    pub(crate) async fn reload(&self, path: &Path) -> Result<(), ConfigError> {
        let rules = config::load(&read(path)?).await?;
        *self.0.write() = Arc::new(rules);
        Ok(())
    }

    /// Reloads the file when it changes. A new configuration takes effect only if its KMS plugins are healthy.
    pub async fn follow(self: Arc<Self>, mut file: ReloadableFile) {
        loop {
            let text = file.changed().await;
            match config::load(&text).await.and_then(|rules| check_health(&rules).map(|()| rules)) {
                Ok(rules) => {
                    *self.0.write() = Arc::new(rules);
                    file.take(text);
                }
                Err(why) => file.refuse(&why),
            }
        }
    }

    pub fn encrypt(
        &self,
        (group, plural): (&str, &str),
        plain: &Bytes,
        store_key: &[u8],
    ) -> Result<Bytes, CryptoError> {
        let rules = self.0.read().clone();
        let provider = &rules.of(group, plural)[0];
        let began = provider.start_timer();
        let result = provider.encrypt(plain, store_key);
        steps::transformation("to_storage", provider.prefix(), (group, plural), began, result.is_ok());
        result
    }

    /// Decrypts a value, and also returns whether it is stale.
    pub async fn decrypt(
        &self,
        (group, plural): (&str, &str),
        value: Bytes,
        store_key: &[u8],
    ) -> Result<(Bytes, bool), CryptoError> {
        let rules = self.0.read().clone();
        let mut errors = Vec::new();
        for (at, provider) in rules.of(group, plural).iter().enumerate() {
            let prefix = provider.prefix().len();
            if !value.starts_with(provider.prefix().as_bytes()) {
                continue;
            }
            let began = provider.start_timer();
            let result = provider.decrypt(&value.slice(prefix..), store_key).await;
            steps::transformation("from_storage", provider.prefix(), (group, plural), began, result.is_ok());
            match result {
                Ok((plain, is_stale)) => return Ok((plain, is_stale || at > 0)),
                // A later provider may still decrypt the value.
                Err(why) if prefix > 0 || rules.of(group, plural).len() == 1 => errors.push(why),
                Err(_) => {}
            }
        }
        Err(CryptoError::of_attempts(errors, CryptoError::NoMatchingPrefix))
    }

    /// Checks that all KMS plugins are healthy.
    pub fn health(&self) -> Result<(), ConfigError> {
        check_health(&self.0.read())
    }
}

fn check_health(rules: &Rules) -> Result<(), ConfigError> {
    let errors = rules.0.values().flatten().filter_map(|provider| match &**provider {
        Provider::Kms { kms, .. } => kms.health().err(),
        _ => None,
    });
    let errors: Vec<Arc<ProbeError>> = errors.collect();
    if errors.is_empty() { Ok(()) } else { Err(ConfigError::Unhealthy(errors)) }
}

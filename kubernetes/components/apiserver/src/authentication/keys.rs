//! The keys that sign and verify service account tokens: from files, or from an external JWT signer.

use std::{sync::Arc, time::Duration};

use jwt::{KeyError, PublicKey, Signer};
use parking_lot::RwLock;
use serde_json::Value;

use super::signer::{ExternalSigner, SignerError};

/// How long clients may cache keys from files.
const STATIC_KEYS_MAX_AGE: Duration = Duration::from_secs(3600);

pub enum Keys {
    Static(RwLock<(Signer, Arc<[PublicKey]>)>),
    External(ExternalSigner),
}

impl Keys {
    pub fn new(config: &crate::config::ServiceAccounts) -> Result<Keys, KeyError> {
        if let Some(socket) = &config.signer_socket {
            return Ok(Keys::External(ExternalSigner::new(socket)));
        }
        let signer = Signer::from_pem(&config.signing_key)?;
        let mut keys: Vec<PublicKey> = Vec::new();
        for pem in &config.keys {
            keys.extend(PublicKey::all_from_pem(pem)?);
        }
        if !keys.iter().any(|key| key.id == signer.public.id) {
            keys.push(signer.public.clone());
        }
        Ok(Keys::Static(RwLock::new((signer, keys.into()))))
    }

    /// Replaces keys from files. An external signer rotates its own.
    pub fn renew(&self, config: &crate::config::ServiceAccounts) -> Result<(), KeyError> {
        if let (Keys::Static(current), Keys::Static(new)) = (self, Keys::new(config)?) {
            *current.write() = new.into_inner();
        }
        Ok(())
    }

    pub fn external(&self) -> Option<&ExternalSigner> {
        match self {
            Keys::Static(..) => None,
            Keys::External(signer) => Some(signer),
        }
    }

    /// Returns all public keys and how long clients may cache them.
    pub fn all(&self) -> (Arc<[PublicKey]>, Duration) {
        match self {
            Keys::Static(keys) => (keys.read().1.clone(), STATIC_KEYS_MAX_AGE),
            Keys::External(signer) => signer.keys(),
        }
    }

    /// Returns all public keys. An external signer's keys are refreshed first if `id` is unknown.
    pub async fn including(&self, id: &str) -> Arc<[PublicKey]> {
        match self {
            Keys::Static(keys) => keys.read().1.clone(),
            Keys::External(signer) => Box::pin(signer.keys_including(id)).await,
        }
    }

    pub async fn sign(&self, claims: &Value) -> Result<String, SignerError> {
        match self {
            Keys::Static(keys) => Ok(keys.read().0.sign(claims)?),
            Keys::External(signer) => signer.sign(claims).await,
        }
    }
}

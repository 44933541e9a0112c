//! What signs and checks the tokens of service accounts: keys from files, or a program that keeps its own.

use std::{sync::Arc, time::Duration};

use serde_json::Value;

use super::{
    jwt::{PublicKey, Signer},
    signer::ExternalSigner,
};

/// How long others may keep keys that only change with a restart.
const KEPT_FOR: Duration = Duration::from_secs(3600);

pub enum Keys {
    Own(Signer, Arc<[PublicKey]>),
    External(ExternalSigner),
}

impl Keys {
    pub fn new(config: &crate::ServiceAccounts) -> Result<Keys, String> {
        if let Some(socket) = &config.signer_socket {
            return Ok(Keys::External(ExternalSigner::new(socket)));
        }
        let signer = Signer::from_pem(&config.signing_key)?;
        let mut keys: Vec<PublicKey> = Vec::new();
        for pem in &config.keys {
            keys.extend(PublicKey::all_of(pem)?);
        }
        if !keys.iter().any(|key| key.id == signer.public.id) {
            keys.push(signer.public.clone());
        }
        Ok(Keys::Own(signer, keys.into()))
    }

    pub fn external(&self) -> Option<&ExternalSigner> {
        match self {
            Keys::Own(..) => None,
            Keys::External(signer) => Some(signer),
        }
    }

    /// All, and for how long they may be kept.
    pub fn all(&self) -> (Arc<[PublicKey]>, Duration) {
        match self {
            Keys::Own(_, keys) => (keys.clone(), KEPT_FOR),
            Keys::External(signer) => signer.keys(),
        }
    }

    /// All, with the one of this name if it can be had.
    pub async fn with(&self, id: &str) -> Arc<[PublicKey]> {
        match self {
            Keys::Own(_, keys) => keys.clone(),
            Keys::External(signer) => Box::pin(signer.keys_with(id)).await,
        }
    }

    pub async fn sign(&self, claims: &Value) -> Result<String, String> {
        match self {
            Keys::Own(signer, _) => signer.sign(claims),
            Keys::External(signer) => signer.sign(claims).await,
        }
    }
}

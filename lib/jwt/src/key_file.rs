//! Reads a [`Signer`] and [`PublicKey`]s from PEM files.

use rustls::pki_types::PrivateKeyDer;
use x509_parser::{
    pem::Pem,
    prelude::{FromDer as _, X509Certificate},
};

use crate::{KeyError, PublicKey, Signer};

impl Signer {
    /// Uses the first private key in a PEM file.
    pub fn from_pem(pem: &[u8]) -> Result<Self, KeyError> {
        let blocks = Pem::iter_from_buffer(pem).filter_map(Result::ok);
        let key = blocks.filter_map(|block| private_key(&block)).next();
        Self::new(key.ok_or(KeyError::NoPrivateKey)?)
    }
}

impl PublicKey {
    /// Returns all public keys in a PEM file, including those of private keys and certificates.
    pub fn all_from_pem(pem: &[u8]) -> Result<Vec<Self>, KeyError> {
        let mut keys: Vec<Self> = Vec::new();
        for block in Pem::iter_from_buffer(pem) {
            let block = block?;
            match block.label.as_str() {
                "PUBLIC KEY" => keys.push(Self::new(&block.contents)?),
                "CERTIFICATE" => {
                    let (_, parsed) = X509Certificate::from_der(&block.contents)?;
                    keys.push(Self::new(parsed.public_key().raw)?);
                }
                _ => {
                    if let Some(key) = private_key(&block) {
                        keys.push(Signer::new(key)?.public);
                    }
                }
            }
        }
        if keys.is_empty() { Err(KeyError::NoKeys) } else { Ok(keys) }
    }
}

fn private_key(block: &Pem) -> Option<PrivateKeyDer<'static>> {
    let contents = block.contents.clone();
    Some(match block.label.as_str() {
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(contents.into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(contents.into()),
        "PRIVATE KEY" => PrivateKeyDer::Pkcs8(contents.into()),
        _ => return None,
    })
}

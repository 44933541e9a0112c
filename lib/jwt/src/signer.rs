//! Signs tokens with the algorithm that follows from the key's type.

use ring::hmac;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};

use crate::{KeyError, PublicKey, signing::SigningKey, token};

/// A key that signs tokens.
pub struct Signer {
    key: SigningKey,
    pub public: PublicKey,
}

impl Signer {
    pub fn new(key: PrivateKeyDer<'static>) -> Result<Self, KeyError> {
        let key = trust::signing_key(key)?;
        let public = PublicKey::new(&key.public_key().ok_or(KeyError::NoPublicKey)?)?;
        Ok(Self { key: SigningKey::Tls(key, public.kind.scheme()), public })
    }

    pub fn sign(&self, claims: &Value) -> Result<String, KeyError> {
        let header = json!({"alg": self.public.algorithm(), "kid": self.public.id});
        Ok(token::sign(&header, &claims.to_string(), &self.key)?.join("."))
    }
}

/// An HS256 signature with detached content (RFC 7515, appendix F).
pub fn sign_detached(content: &str, key_id: &str, secret: &str) -> String {
    let key = SigningKey::Secret(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()));
    let header = json!({"alg": "HS256", "kid": key_id});
    let [header, _, signature] = token::sign(&header, content, &key).expect("HMAC cannot fail");
    format!("{header}..{signature}")
}

//! A key that signs tokens.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _},
};
use serde_json::{Value, json};

pub struct Key(pub EcdsaKeyPair);

impl Key {
    pub fn generate() -> Key {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).expect("the system has randomness");
        Key(EcdsaKeyPair::from_pkcs8(&ES256, pkcs8.as_ref(), &SystemRandom::new()).expect("the key is valid"))
    }

    pub fn token(&self, header: &Value, claims: &Value) -> String {
        let text = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
        format!("{text}.{}", self.signature(&text))
    }

    pub fn signature(&self, text: &str) -> String {
        BASE64.encode(self.0.sign(&SystemRandom::new(), text.as_bytes()).expect("the system has randomness"))
    }

    /// Returns one document that serves as both the issuer's discovery document and its JWKS. The key's ID is `1`.
    pub fn document(&self, issuer: &str) -> Value {
        // The first byte marks the point as uncompressed.
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let public = json!({"kty": "EC", "crv": "P-256", "kid": "1", "x": BASE64.encode(x), "y": BASE64.encode(y)});
        json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys"), "keys": [public]})
    }
}

//! A key that signs tokens.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _},
};
use serde_json::{Value, json};

pub struct Key(pub EcdsaKeyPair);

impl Key {
    pub fn new() -> Key {
        let made = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).expect("random numbers");
        Key(EcdsaKeyPair::from_pkcs8(&ES256, made.as_ref(), &SystemRandom::new()).expect("it was just made"))
    }

    pub fn token(&self, header: &Value, claims: &Value) -> String {
        let text = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
        format!("{text}.{}", self.signature(&text))
    }

    pub fn signature(&self, text: &str) -> String {
        BASE64.encode(self.0.sign(&SystemRandom::new(), text.as_bytes()).expect("random numbers"))
    }

    /// One document that serves as an issuer's description and as that of its keys. This key's name there is `1`.
    pub fn document(&self, issuer: &str) -> Value {
        // After the byte that says that the point is not compressed.
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let public = json!({"kty": "EC", "crv": "P-256", "kid": "1", "x": BASE64.encode(x), "y": BASE64.encode(y)});
        json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys"), "keys": [public]})
    }
}

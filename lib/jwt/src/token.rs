//! The compact serialization of a token (RFC 7515, 7.1): `header.claims.signature`, each in base64url.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::Value;

use crate::{KeyError, signing::SigningKey};

/// A parsed JWT whose signature has not been verified.
pub struct Token<'a> {
    pub algorithm: String,
    pub key_id: String,
    pub claims: Value,
    has_critical_extensions: bool,
    pub(crate) signed: &'a str,
    pub(crate) signature: Vec<u8>,
}

impl<'a> Token<'a> {
    /// Returns `None` if `text` is not a JWT in compact serialization.
    pub fn parse(text: &'a str) -> Option<Self> {
        // No extension is understood, so none may be marked as critical (RFC 7515, 4.1.11).
        Self::parse_ignoring_extensions(text).filter(|token| !token.has_critical_extensions)
    }

    pub(crate) fn parse_ignoring_extensions(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header = decode_segment(header)?;
        let header_text = |name: &str| header[name].as_str().unwrap_or("").to_owned();
        Some(Self {
            algorithm: header_text("alg"),
            key_id: header_text("kid"),
            claims: decode_segment(claims)?,
            has_critical_extensions: header.get("crit").is_some(),
            signed,
            signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }
}

fn decode_segment(text: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

/// The three segments of a signed token.
pub fn sign(header: &Value, payload: &str, key: &SigningKey) -> Result<[String; 3], KeyError> {
    let header = BASE64_URL_SAFE_NO_PAD.encode(header.to_string());
    let payload = BASE64_URL_SAFE_NO_PAD.encode(payload);
    let signature = key.sign(format!("{header}.{payload}").as_bytes())?;
    Ok([header, payload, BASE64_URL_SAFE_NO_PAD.encode(signature)])
}

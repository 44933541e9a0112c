//! The public keys of a key set, in DER and as JWKs (RFC 7517).

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use rsa::pkcs1::{RsaPublicKeyRef, UintRef, der::Encode as _};
use serde_json::{Value, json};
use x509_parser::{
    prelude::{FromDer as _, SubjectPublicKeyInfo},
    public_key::{PublicKey as Parsed, RSAPublicKey},
};

use crate::{KeyError, Token, key_type::KeyType};

/// A key that verifies JWT signatures.
#[derive(Debug, Clone)]
pub struct PublicKey {
    /// The key ID (`kid`).
    pub id: String,
    /// Whether the key appears in the OIDC discovery JWKS.
    pub is_published: bool,
    pub(crate) kind: KeyType,
    /// The key in `ring`'s format: a DER `RSAPublicKey` or an uncompressed EC point.
    pub(crate) key: Vec<u8>,
}

impl PublicKey {
    /// Parses a DER `SubjectPublicKeyInfo`.
    pub fn new(info: &[u8]) -> Result<Self, KeyError> {
        let (_, parsed) = SubjectPublicKeyInfo::from_der(info)?;
        let key = parsed.subject_public_key.data.to_vec();
        let kind = match parsed.parsed()? {
            Parsed::RSA(_) => KeyType::Rsa,
            // An uncompressed point is a one-byte prefix followed by both coordinates.
            Parsed::EC(_) if key.len() == 65 => KeyType::P256,
            Parsed::EC(_) if key.len() == 97 => KeyType::P384,
            Parsed::EC(_) if key.len() == 133 => KeyType::P521,
            _ => return Err(KeyError::UnsupportedType),
        };
        Ok(Self { id: BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, info)), is_published: true, kind, key })
    }

    /// Parses a JWK. Returns `None` if the key is not for signatures or its type is unsupported.
    pub fn from_jwk(jwk: &Value) -> Option<Self> {
        let bytes = |name: &str| BASE64_URL_SAFE_NO_PAD.decode(jwk[name].as_str()?).ok();
        if jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let id = jwk["kid"].as_str().unwrap_or("").to_owned();
        let point = |size: usize| -> Option<Vec<u8>> {
            let x = bytes("x")?;
            let y = bytes("y")?;
            (x.len() == size && y.len() == size).then(|| [&[4], x.as_slice(), y.as_slice()].concat())
        };
        let (kind, key) = match (jwk["kty"].as_str()?, jwk["crv"].as_str().unwrap_or("")) {
            ("RSA", _) => (KeyType::Rsa, encode_rsa(&bytes("n")?, &bytes("e")?)?),
            ("EC", "P-256") => (KeyType::P256, point(32)?),
            ("EC", "P-384") => (KeyType::P384, point(48)?),
            ("EC", "P-521") => (KeyType::P521, point(66)?),
            _ => return None,
        };
        Some(Self { id, is_published: true, kind, key })
    }

    /// The JWS algorithm that the server uses with this key type.
    pub fn algorithm(&self) -> &'static str {
        self.kind.algorithm()
    }

    pub fn verifies(&self, token: &Token<'_>) -> bool {
        self.kind.verifies(&self.key, token)
    }

    /// Serializes the key as a JWK.
    pub fn to_jwk(&self) -> Value {
        let text = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let mut jwk = json!({"use": "sig", "kid": self.id, "alg": self.algorithm()});
        let (kind, fields) = match self.kind {
            KeyType::Rsa => {
                let (_, key) = RSAPublicKey::from_der(&self.key).expect("the key was parsed as RSA");
                let [modulus, exponent] = [key.modulus, key.exponent].map(without_leading_zeros);
                ("RSA", vec![("n", text(modulus)), ("e", text(exponent))])
            }
            KeyType::P256 | KeyType::P384 | KeyType::P521 => {
                let (x, y) = self.key[1..].split_at(self.key.len() / 2);
                let curve = match self.kind {
                    KeyType::P256 => "P-256",
                    KeyType::P384 => "P-384",
                    _ => "P-521",
                };
                ("EC", vec![("crv", curve.to_owned()), ("x", text(x)), ("y", text(y))])
            }
        };
        jwk["kty"] = kind.into();
        for (name, value) in fields {
            jwk[name] = value.into();
        }
        jwk
    }
}

/// Encodes big-endian numbers as a DER `RSAPublicKey`.
fn encode_rsa(modulus: &[u8], exponent: &[u8]) -> Option<Vec<u8>> {
    RsaPublicKeyRef { modulus: UintRef::new(modulus).ok()?, public_exponent: UintRef::new(exponent).ok()? }
        .to_der()
        .ok()
}

fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

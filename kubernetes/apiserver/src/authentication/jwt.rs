//! JSON Web Tokens (RFC 7519): parsing, signing, verification, and conversion of keys to and from JWKs.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use p521::ecdsa::{Signature, VerifyingKey, signature::Verifier};
use ring::{
    digest::{SHA256, digest},
    signature::{self, UnparsedPublicKey, VerificationAlgorithm},
};
use rustls::{SignatureScheme, crypto::ring::sign::any_supported_type, pki_types::PrivateKeyDer, sign::SigningKey};
use serde_json::{Value, json};
use x509_parser::{
    pem::Pem,
    prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate},
    public_key::PublicKey as Parsed,
};

use super::error::KeyError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyType {
    Rsa,
    P256,
    P384,
    /// For verification only: `ring` does not support P-521.
    P521,
}

/// A key that verifies JWT signatures.
#[derive(Debug, Clone)]
pub struct PublicKey {
    /// The key ID (`kid`).
    pub id: String,
    /// Whether the key appears in the OIDC discovery JWKS.
    pub is_published: bool,
    kind: KeyType,
    /// The key in `ring`'s format: a DER `RSAPublicKey` or an uncompressed EC point.
    key: Vec<u8>,
}

/// A parsed JWT whose signature has not been verified.
pub struct Token<'a> {
    pub algorithm: String,
    pub key_id: String,
    pub claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

fn decode_segment(text: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

impl<'a> Token<'a> {
    /// Returns `None` if `text` is not a JWT in compact serialization.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        // No extension is understood, so none may be marked as critical (RFC 7515, 4.1.11).
        let header = decode_segment(header).filter(|header| header.get("crit").is_none())?;
        let header_text = |name: &str| header[name].as_str().unwrap_or("").to_owned();
        Some(Self {
            algorithm: header_text("alg"),
            key_id: header_text("kid"),
            claims: decode_segment(claims)?,
            signed,
            signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }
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

    /// Parses a JWK. Returns `None` if the key is not for signatures or its type is unsupported.
    pub fn from_jwk(jwk: &Value) -> Option<Self> {
        let bytes = |name: &str| BASE64_URL_SAFE_NO_PAD.decode(jwk[name].as_str()?).ok();
        if jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let id = jwk["kid"].as_str().unwrap_or("").to_owned();
        let point = |size: usize| -> Option<Vec<u8>> {
            let (x, y) = (bytes("x")?, bytes("y")?);
            (x.len() == size && y.len() == size).then(|| [&[4], x.as_slice(), y.as_slice()].concat())
        };
        let (kind, key) = match (jwk["kty"].as_str()?, jwk["crv"].as_str().unwrap_or("")) {
            ("RSA", _) => (KeyType::Rsa, sequence(&[integer(&bytes("n")?), integer(&bytes("e")?)].concat())),
            ("EC", "P-256") => (KeyType::P256, point(32)?),
            ("EC", "P-384") => (KeyType::P384, point(48)?),
            ("EC", "P-521") => (KeyType::P521, point(66)?),
            _ => return None,
        };
        Some(Self { id, is_published: true, kind, key })
    }

    /// The JWS algorithm that the server uses with this key type.
    pub fn algorithm(&self) -> &'static str {
        match self.kind {
            KeyType::Rsa => "RS256",
            KeyType::P256 => "ES256",
            KeyType::P384 => "ES384",
            KeyType::P521 => "ES512",
        }
    }

    pub fn verifies(&self, token: &Token<'_>) -> bool {
        let algorithm: &dyn VerificationAlgorithm = match (self.kind, token.algorithm.as_str()) {
            (KeyType::Rsa, "RS256") => &signature::RSA_PKCS1_2048_8192_SHA256,
            (KeyType::Rsa, "RS384") => &signature::RSA_PKCS1_2048_8192_SHA384,
            (KeyType::Rsa, "RS512") => &signature::RSA_PKCS1_2048_8192_SHA512,
            (KeyType::Rsa, "PS256") => &signature::RSA_PSS_2048_8192_SHA256,
            (KeyType::Rsa, "PS384") => &signature::RSA_PSS_2048_8192_SHA384,
            (KeyType::Rsa, "PS512") => &signature::RSA_PSS_2048_8192_SHA512,
            (KeyType::P256, "ES256") => &signature::ECDSA_P256_SHA256_FIXED,
            (KeyType::P384, "ES384") => &signature::ECDSA_P384_SHA384_FIXED,
            (KeyType::P521, "ES512") => {
                let both =
                    VerifyingKey::from_sec1_bytes(&self.key).ok().zip(Signature::from_slice(&token.signature).ok());
                return both.is_some_and(|(key, signature)| key.verify(token.signed.as_bytes(), &signature).is_ok());
            }
            _ => return false,
        };
        UnparsedPublicKey::new(algorithm, &self.key).verify(token.signed.as_bytes(), &token.signature).is_ok()
    }

    /// Serializes the key as a JWK.
    pub fn to_jwk(&self) -> Value {
        let text = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let mut jwk = json!({"use": "sig", "kid": self.id, "alg": self.algorithm()});
        let (kind, fields) = match self.kind {
            KeyType::Rsa => {
                let (modulus, exponent) = rsa_components(&self.key).expect("the key was parsed as RSA");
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

/// A key that signs tokens.
pub struct Signer {
    key: Arc<dyn SigningKey>,
    pub public: PublicKey,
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

impl Signer {
    fn new(key: PrivateKeyDer<'static>) -> Result<Self, KeyError> {
        let key = any_supported_type(&key)?;
        let public = PublicKey::new(&key.public_key().ok_or(KeyError::NoPublicKey)?)?;
        Ok(Self { key, public })
    }

    /// Uses the first private key in a PEM file.
    pub fn from_pem(pem: &[u8]) -> Result<Self, KeyError> {
        let blocks = Pem::iter_from_buffer(pem).filter_map(Result::ok);
        let key = blocks.filter_map(|block| private_key(&block)).next();
        Self::new(key.ok_or(KeyError::NoPrivateKey)?)
    }

    pub fn sign(&self, claims: &Value) -> Result<String, KeyError> {
        let (scheme, size) = match self.public.kind {
            KeyType::Rsa => (SignatureScheme::RSA_PKCS1_SHA256, None),
            KeyType::P521 => return Err(KeyError::SigningWithP521),
            KeyType::P256 => (SignatureScheme::ECDSA_NISTP256_SHA256, Some(32)),
            KeyType::P384 => (SignatureScheme::ECDSA_NISTP384_SHA384, Some(48)),
        };
        let header = json!({"alg": self.public.algorithm(), "kid": self.public.id});
        let encode = |decode_segment: &Value| BASE64_URL_SAFE_NO_PAD.encode(decode_segment.to_string());
        let mut token = format!("{}.{}", encode(&header), encode(claims));
        let signer = self.key.choose_scheme(&[scheme]).ok_or(KeyError::UnsupportedScheme)?;
        let mut signature = signer.sign(token.as_bytes())?;
        if let Some(size) = size {
            signature = to_fixed_width(&signature, size).ok_or(KeyError::SignatureEncoding)?;
        }
        token.push('.');
        BASE64_URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }
}

/// Splits off the leading DER value if it has `tag` (`0x30` SEQUENCE, `0x02` INTEGER): its content and the rest.
fn der_value(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&found, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let (length, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
        (length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)), rest)
    };
    if found == tag { rest.split_at_checked(length) } else { None }
}

/// Strips the leading zeros of a big-endian integer.
fn strip_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Returns the modulus and exponent of a DER `RSAPublicKey`.
fn rsa_components(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (numbers, _) = der_value(0x30, key)?;
    let (modulus, rest) = der_value(0x02, numbers)?;
    let (exponent, _) = der_value(0x02, rest)?;
    Some((strip_leading_zeros(modulus), strip_leading_zeros(exponent)))
}

fn der_encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = strip_leading_zeros(&length);
    let mut der = vec![tag];
    if content.len() >= 0x80 {
        der.push(0x80 | u8::try_from(length.len()).expect("a length has at most 8 bytes"));
    }
    der.extend(if content.is_empty() { &[0] } else { length });
    der.extend(content);
    der
}

fn integer(number: &[u8]) -> Vec<u8> {
    let number = strip_leading_zeros(number);
    // DER integers are signed: a set high bit needs a leading zero.
    let sign: &[u8] = if number.first().is_none_or(|first| *first >= 0x80) { &[0] } else { &[] };
    der_encode(0x02, &[sign, number].concat())
}

fn sequence(content: &[u8]) -> Vec<u8> {
    der_encode(0x30, content)
}

/// Converts a DER ECDSA signature to the JWS format: `r` and `s`, each padded to `size` bytes.
fn to_fixed_width(der: &[u8], size: usize) -> Option<Vec<u8>> {
    let (numbers, _) = der_value(0x30, der)?;
    let (r, rest) = der_value(0x02, numbers)?;
    let (s, _) = der_value(0x02, rest)?;
    let mut to_fixed_width: Vec<u8> = Vec::with_capacity(2 * size);
    for number in [strip_leading_zeros(r), strip_leading_zeros(s)] {
        to_fixed_width.resize(to_fixed_width.len() + size.checked_sub(number.len())?, 0);
        to_fixed_width.extend(number);
    }
    Some(to_fixed_width)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_verify_with_the_key_and_with_its_jwk() {
        for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
            let pem = rcgen::KeyPair::generate_for(algorithm).unwrap().serialize_pem();
            let signer = Signer::from_pem(pem.as_bytes()).unwrap();
            // The DER lengths of `r` and `s` vary between signatures.
            for round in 0..50 {
                let text = signer.sign(&json!({ "turn": round })).unwrap();
                let token = Token::parse(&text).unwrap();
                assert_eq!((token.claims["turn"].as_i64(), &token.key_id), (Some(round), &signer.public.id));
                assert!(signer.public.verifies(&token));
                assert!(PublicKey::from_jwk(&signer.public.to_jwk()).unwrap().verifies(&token));
                let changed = text.replacen(text.split('.').nth(1).unwrap(), "eyJ0dXJuIjo5OX0", 1);
                assert!(!signer.public.verifies(&Token::parse(&changed).unwrap()));
            }
        }
    }

    #[test]
    fn rsa_keys_round_trip_through_a_jwk() {
        let pem = include_bytes!("testdata/rsa.pem");
        let signer = Signer::from_pem(pem).unwrap();
        let text = signer.sign(&json!({"a": 1})).unwrap();
        let token = Token::parse(&text).unwrap();
        let again = PublicKey::from_jwk(&signer.public.to_jwk()).unwrap();
        assert_eq!(again.key, signer.public.key);
        assert!(again.verifies(&token));
        assert_eq!(PublicKey::all_from_pem(pem).unwrap()[0].id, signer.public.id);
    }
}

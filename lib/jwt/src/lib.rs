//! JSON Web Tokens (RFC 7519): parsing, signing, verification, and conversion of keys to and from JWKs.

mod der;

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use p521::ecdsa::{Signature, VerifyingKey, signature::Verifier};
use ring::{
    digest::{SHA256, digest},
    hmac,
    signature::{self, UnparsedPublicKey, VerificationAlgorithm},
};
use rustls::{SignatureScheme, pki_types::PrivateKeyDer, sign::SigningKey};
use serde_json::{Value, json};
use x509_parser::{
    error::{PEMError, X509Error},
    nom,
    pem::Pem,
    prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate},
    public_key::PublicKey as Parsed,
};

use self::der::{integer, rsa_components, sequence, to_fixed_width};

/// Why a key cannot be parsed, or cannot sign a token.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("a key cannot be read: {0}")]
    Pem(#[from] PEMError),
    #[error(transparent)]
    Der(#[from] nom::Err<X509Error>),
    #[error(transparent)]
    PublicKey(#[from] X509Error),
    #[error(transparent)]
    PrivateKey(#[from] rustls::Error),
    #[error("unknown public key type, must be RSA or ECDSA with P-256, P-384 or P-521")]
    UnsupportedType,
    #[error("data does not contain any valid RSA or ECDSA keys")]
    NoKeys,
    #[error("data does not contain a valid RSA or ECDSA private key")]
    NoPrivateKey,
    #[error("the key has no public part")]
    NoPublicKey,
    #[error("the key cannot sign tokens")]
    UnsupportedScheme,
    #[error("the signature has an unknown form")]
    SignatureEncoding,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyType {
    Rsa,
    P256,
    P384,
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
            let x = bytes("x")?;
            let y = bytes("y")?;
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
    pub fn new(key: PrivateKeyDer<'static>) -> Result<Self, KeyError> {
        let key = trust::signing_key(key)?;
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
            KeyType::P521 => (SignatureScheme::ECDSA_NISTP521_SHA512, Some(66)),
            KeyType::P256 => (SignatureScheme::ECDSA_NISTP256_SHA256, Some(32)),
            KeyType::P384 => (SignatureScheme::ECDSA_NISTP384_SHA384, Some(48)),
        };
        let header = json!({"alg": self.public.algorithm(), "kid": self.public.id});
        let encode = |segment: &Value| BASE64_URL_SAFE_NO_PAD.encode(segment.to_string());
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

/// An HS256 signature with detached content (RFC 7515, appendix F).
pub fn sign_detached(content: &str, key_id: &str, secret: &str) -> String {
    let header = BASE64_URL_SAFE_NO_PAD.encode(json!({"alg": "HS256", "kid": key_id}).to_string());
    let message = format!("{header}.{}", BASE64_URL_SAFE_NO_PAD.encode(content));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), message.as_bytes());
    format!("{header}..{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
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
        let pem = include_bytes!("../../../kubernetes/components/apiserver/src/authentication/testdata/rsa.pem");
        let signer = Signer::from_pem(pem).unwrap();
        let text = signer.sign(&json!({"a": 1})).unwrap();
        let token = Token::parse(&text).unwrap();
        let again = PublicKey::from_jwk(&signer.public.to_jwk()).unwrap();
        assert_eq!(again.key, signer.public.key);
        assert!(again.verifies(&token));
        assert_eq!(PublicKey::all_from_pem(pem).unwrap()[0].id, signer.public.id);
    }

    #[test]
    fn keys_that_ring_lacks_sign_too() {
        for case in ["p521-by-p521-sha512", "p521-sec1-by-p521-sha256", "rsa4608-pkcs1"] {
            let signer =
                Signer::from_pem(&std::fs::read(format!("../../trust/tests/cases/{case}.pem")).unwrap()).unwrap();
            let text = signer.sign(&json!({})).unwrap();
            assert!(signer.public.verifies(&Token::parse(&text).unwrap()), "{case}");
        }
    }

    #[test]
    fn an_issuer_may_sign_with_p521() {
        use p521::ecdsa::{SigningKey, signature::Signer as _};

        let text = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let key = SigningKey::from_slice(&[1; 66]).unwrap();
        let point = key.verifying_key().to_sec1_bytes();
        let jwk = json!({"kty": "EC", "crv": "P-521", "x": text(&point[1..67]), "y": text(&point[67..])});
        let head = text(br#"{"alg":"ES512"}"#);
        let signature: Signature = key.sign(format!("{head}.{}", text(b"{}")).as_bytes());
        for (claims, is_signed) in [(b"{}", true), (b"[]", false)] {
            let token = format!("{head}.{}.{}", text(claims), text(&signature.to_bytes()));
            let token = Token::parse(&token).unwrap();
            assert_eq!(PublicKey::from_jwk(&jwk).unwrap().verifies(&token), is_signed);
        }
    }

    #[test]
    fn detached_signatures_are_those_of_kubeadm() {
        // This test vector is from `cluster-bootstrap/token/jws`.
        let signature = sign_detached(
            "Hello from the other side. I must have called a thousand times.",
            "joshua",
            "my voice is my passcode",
        );
        let expected = "eyJhbGciOiJIUzI1NiIsImtpZCI6Impvc2h1YSJ9..VShe2taLd-YTrmWuRkcL_8QTNDHYxQIEBsAYYiIj1_8";
        assert_eq!(signature, expected);
    }
}

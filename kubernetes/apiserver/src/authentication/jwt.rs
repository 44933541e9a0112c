//! Signed tokens (RFC 7519): the keys that sign and check them, and how they look as a key set.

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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Rsa,
    P256,
    P384,
    /// Only checks: `ring` does not have it.
    P521,
}

/// A key that checks signatures.
#[derive(Debug, Clone)]
pub struct PublicKey {
    /// What tokens name it by.
    pub id: String,
    /// Whether it is shown to others who check tokens.
    pub is_published: bool,
    kind: Kind,
    /// As `ring` takes it: an `RSAPublicKey`, or a point.
    key: Vec<u8>,
}

/// A token whose signature is not checked yet.
pub struct Token<'a> {
    pub algorithm: String,
    pub key_id: String,
    pub claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

fn part(text: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}

impl<'a> Token<'a> {
    /// None if the text is no such token.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        // No extension is understood, so none may be marked as critical (RFC 7515, 4.1.11).
        let header = part(header).filter(|header| header.get("crit").is_none())?;
        let header_text = |name: &str| header[name].as_str().unwrap_or("").to_owned();
        Some(Self {
            algorithm: header_text("alg"),
            key_id: header_text("kid"),
            claims: part(claims)?,
            signed,
            signature: BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }
}

impl PublicKey {
    /// Of a `SubjectPublicKeyInfo`.
    pub fn new(info: &[u8]) -> Result<Self, String> {
        let (_, parsed) = SubjectPublicKeyInfo::from_der(info).map_err(|error| error.to_string())?;
        let key = parsed.subject_public_key.data.to_vec();
        let kind = match parsed.parsed().map_err(|error| error.to_string())? {
            Parsed::RSA(_) => Kind::Rsa,
            // The parser counts the bytes of both coordinates and the mark before them.
            Parsed::EC(_) if key.len() == 65 => Kind::P256,
            Parsed::EC(_) if key.len() == 97 => Kind::P384,
            Parsed::EC(_) if key.len() == 133 => Kind::P521,
            _ => return Err("unknown public key type, must be RSA or ECDSA with P-256, P-384 or P-521".to_owned()),
        };
        Ok(Self { id: BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, info)), is_published: true, kind, key })
    }

    /// All keys of a PEM text: public ones, and those that belong to private ones and certificates.
    pub fn all_of(pem: &[u8]) -> Result<Vec<Self>, String> {
        let mut keys: Vec<Self> = Vec::new();
        for block in Pem::iter_from_buffer(pem) {
            let block = block.map_err(|error| format!("a key cannot be read: {error}"))?;
            match block.label.as_str() {
                "PUBLIC KEY" => keys.push(Self::new(&block.contents)?),
                "CERTIFICATE" => {
                    let (_, parsed) = X509Certificate::from_der(&block.contents).map_err(|error| error.to_string())?;
                    keys.push(Self::new(parsed.public_key().raw)?);
                }
                _ => {
                    if let Some(key) = private(&block) {
                        keys.push(Signer::new(key)?.public);
                    }
                }
            }
        }
        if keys.is_empty() { Err("data does not contain any valid RSA or ECDSA keys".to_owned()) } else { Ok(keys) }
    }

    /// A key of a key set; None if it is for something else, or of a kind that is not known.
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
            ("RSA", _) => (Kind::Rsa, sequence(&[integer(&bytes("n")?), integer(&bytes("e")?)].concat())),
            ("EC", "P-256") => (Kind::P256, point(32)?),
            ("EC", "P-384") => (Kind::P384, point(48)?),
            ("EC", "P-521") => (Kind::P521, point(66)?),
            _ => return None,
        };
        Some(Self { id, is_published: true, kind, key })
    }

    /// The algorithm that this server signs with, with such a key.
    pub fn algorithm(&self) -> &'static str {
        match self.kind {
            Kind::Rsa => "RS256",
            Kind::P256 => "ES256",
            Kind::P384 => "ES384",
            Kind::P521 => "ES512",
        }
    }

    pub fn verifies(&self, token: &Token<'_>) -> bool {
        let algorithm: &dyn VerificationAlgorithm = match (self.kind, token.algorithm.as_str()) {
            (Kind::Rsa, "RS256") => &signature::RSA_PKCS1_2048_8192_SHA256,
            (Kind::Rsa, "RS384") => &signature::RSA_PKCS1_2048_8192_SHA384,
            (Kind::Rsa, "RS512") => &signature::RSA_PKCS1_2048_8192_SHA512,
            (Kind::Rsa, "PS256") => &signature::RSA_PSS_2048_8192_SHA256,
            (Kind::Rsa, "PS384") => &signature::RSA_PSS_2048_8192_SHA384,
            (Kind::Rsa, "PS512") => &signature::RSA_PSS_2048_8192_SHA512,
            (Kind::P256, "ES256") => &signature::ECDSA_P256_SHA256_FIXED,
            (Kind::P384, "ES384") => &signature::ECDSA_P384_SHA384_FIXED,
            (Kind::P521, "ES512") => {
                let both =
                    VerifyingKey::from_sec1_bytes(&self.key).ok().zip(Signature::from_slice(&token.signature).ok());
                return both.is_some_and(|(key, signature)| key.verify(token.signed.as_bytes(), &signature).is_ok());
            }
            _ => return false,
        };
        UnparsedPublicKey::new(algorithm, &self.key).verify(token.signed.as_bytes(), &token.signature).is_ok()
    }

    /// As an entry of a key set.
    pub fn to_jwk(&self) -> Value {
        let text = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let mut jwk = json!({"use": "sig", "kid": self.id, "alg": self.algorithm()});
        let (kind, fields) = match self.kind {
            Kind::Rsa => {
                let (modulus, exponent) = rsa_numbers(&self.key).expect("the key was read as one of RSA");
                ("RSA", vec![("n", text(modulus)), ("e", text(exponent))])
            }
            Kind::P256 | Kind::P384 | Kind::P521 => {
                let (x, y) = self.key[1..].split_at(self.key.len() / 2);
                let curve = match self.kind {
                    Kind::P256 => "P-256",
                    Kind::P384 => "P-384",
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

fn private(block: &Pem) -> Option<PrivateKeyDer<'static>> {
    let contents = block.contents.clone();
    Some(match block.label.as_str() {
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(contents.into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(contents.into()),
        "PRIVATE KEY" => PrivateKeyDer::Pkcs8(contents.into()),
        _ => return None,
    })
}

impl Signer {
    fn new(key: PrivateKeyDer<'static>) -> Result<Self, String> {
        let key = any_supported_type(&key).map_err(|error| error.to_string())?;
        let public = PublicKey::new(&key.public_key().ok_or("the key has no public part")?)?;
        Ok(Self { key, public })
    }

    /// The first private key of a PEM text.
    pub fn from_pem(pem: &[u8]) -> Result<Self, String> {
        let blocks = Pem::iter_from_buffer(pem).filter_map(Result::ok);
        let key = blocks.filter_map(|block| private(&block)).next();
        Self::new(key.ok_or("data does not contain a valid RSA or ECDSA private key")?)
    }

    pub fn sign(&self, claims: &Value) -> Result<String, String> {
        let (scheme, size) = match self.public.kind {
            Kind::Rsa => (SignatureScheme::RSA_PKCS1_SHA256, None),
            Kind::P521 => return Err("tokens cannot be signed with P-521".to_owned()),
            Kind::P256 => (SignatureScheme::ECDSA_NISTP256_SHA256, Some(32)),
            Kind::P384 => (SignatureScheme::ECDSA_NISTP384_SHA384, Some(48)),
        };
        let header = json!({"alg": self.public.algorithm(), "kid": self.public.id});
        let encode = |part: &Value| BASE64_URL_SAFE_NO_PAD.encode(part.to_string());
        let mut token = format!("{}.{}", encode(&header), encode(claims));
        let signer = self.key.choose_scheme(&[scheme]).ok_or("the key cannot sign tokens")?;
        let mut signature = signer.sign(token.as_bytes()).map_err(|error| error.to_string())?;
        if let Some(size) = size {
            signature = fixed(&signature, size).ok_or("the signature has an unknown form")?;
        }
        token.push('.');
        BASE64_URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }
}

/// The content of the first value of this type (`0x30` a sequence, `0x02` an integer), and what follows it.
fn value(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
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

/// The bytes of a number without those in front that are zero.
fn significant(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Modulus and exponent.
fn rsa_numbers(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (numbers, _) = value(0x30, key)?;
    let (modulus, rest) = value(0x02, numbers)?;
    let (exponent, _) = value(0x02, rest)?;
    Some((significant(modulus), significant(exponent)))
}

fn tagged(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = significant(&length);
    let mut der = vec![tag];
    if content.len() >= 0x80 {
        der.push(0x80 | u8::try_from(length.len()).expect("a length has at most 8 bytes"));
    }
    der.extend(if content.is_empty() { &[0] } else { length });
    der.extend(content);
    der
}

fn integer(number: &[u8]) -> Vec<u8> {
    let number = significant(number);
    // A first bit would mean a negative number.
    let sign: &[u8] = if number.first().is_none_or(|first| *first >= 0x80) { &[0] } else { &[] };
    tagged(0x02, &[sign, number].concat())
}

fn sequence(content: &[u8]) -> Vec<u8> {
    tagged(0x30, content)
}

/// An ECDSA signature as two numbers of `size` bytes, as tokens have it, from two of any length, as certificates have it.
fn fixed(der: &[u8], size: usize) -> Option<Vec<u8>> {
    let (numbers, _) = value(0x30, der)?;
    let (r, rest) = value(0x02, numbers)?;
    let (s, _) = value(0x02, rest)?;
    let mut fixed: Vec<u8> = Vec::with_capacity(2 * size);
    for number in [significant(r), significant(s)] {
        fixed.resize(fixed.len() + size.checked_sub(number.len())?, 0);
        fixed.extend(number);
    }
    Some(fixed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_key_signs_it_verifies_also_as_an_entry_of_a_key_set() {
        for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
            let pem = rcgen::KeyPair::generate_for(algorithm).unwrap().serialize_pem();
            let signer = Signer::from_pem(pem.as_bytes()).unwrap();
            // The length of the numbers in a signature varies.
            for turn in 0..50 {
                let text = signer.sign(&json!({ "turn": turn })).unwrap();
                let token = Token::parse(&text).unwrap();
                assert_eq!((token.claims["turn"].as_i64(), &token.key_id), (Some(turn), &signer.public.id));
                assert!(signer.public.verifies(&token));
                assert!(PublicKey::from_jwk(&signer.public.to_jwk()).unwrap().verifies(&token));
                let changed = text.replacen(text.split('.').nth(1).unwrap(), "eyJ0dXJuIjo5OX0", 1);
                assert!(!signer.public.verifies(&Token::parse(&changed).unwrap()));
            }
        }
    }

    #[test]
    fn rsa_keys_survive_the_way_through_a_key_set() {
        let pem = include_bytes!("testdata/rsa.pem");
        let signer = Signer::from_pem(pem).unwrap();
        let text = signer.sign(&json!({"a": 1})).unwrap();
        let token = Token::parse(&text).unwrap();
        let again = PublicKey::from_jwk(&signer.public.to_jwk()).unwrap();
        assert_eq!(again.key, signer.public.key);
        assert!(again.verifies(&token));
        assert_eq!(PublicKey::all_of(pem).unwrap()[0].id, signer.public.id);
    }
}

//! One configured algorithm with its keys, which may be any that golang-jwt takes.

use std::error::Error;

use p256::pkcs8::{DecodePrivateKey as _, EncodePrivateKey, PrivateKeyInfoRef, der::Decode as _};
use pem::Pem;
use ring::{
    hmac,
    signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey},
};
use rsa::{
    BoxedUint,
    pkcs1::{DecodeRsaPrivateKey as _, RsaPublicKeyRef},
};
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use sha2::{Sha256, Sha384, Sha512};
use x509_parser::{
    oid_registry::OID_SIG_ED25519,
    prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate},
};

use crate::{
    KeyError, MethodError, Token,
    key_type::KeyType,
    signing::{RsaSign, SigningKey},
    token,
};

type RsaVerify = fn(&rsa::PublicKey, &[u8], &[u8]) -> rsa::Result<()>;

/// Signs and verifies tokens of one algorithm.
pub struct Method {
    algorithm: String,
    private: Option<SigningKey>,
    verifier: Verifier,
}

enum Verifier {
    Secret(hmac::Key),
    /// `ring` refuses RSA keys below 2048 bits.
    Rsa(Box<rsa::PublicKey>, RsaVerify),
    /// With the uncompressed point.
    Ecdsa(KeyType, Box<[u8]>),
    Ed25519(Vec<u8>),
}

/// An algorithm with a pair of keys.
#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(RsaSign, RsaVerify),
    P256,
    P384,
    P521,
    Ed25519,
}

impl Method {
    /// `algorithm` is the name in a token's header. The keys are in PEM form, except that for HMAC `private` is the
    /// secret itself. One key of a pair is enough.
    pub fn new(algorithm: &str, private: Option<&[u8]>, public: Option<&[u8]>) -> Result<Self, MethodError> {
        let secret = |hash| {
            let secret = private.filter(|secret| !secret.is_empty()).ok_or(MethodError::MissingKey)?;
            let key = hmac::Key::new(hash, secret);
            Ok((Some(SigningKey::Secret(key.clone())), Verifier::Secret(key)))
        };
        let pair = |algorithm| parse_pair(algorithm, private, public);
        let rsa = |sign, verify| pair(Algorithm::Rsa(sign, verify));
        let (private, verifier) = match algorithm {
            "HS256" => secret(hmac::HMAC_SHA256),
            "HS384" => secret(hmac::HMAC_SHA384),
            "HS512" => secret(hmac::HMAC_SHA512),
            "RS256" => rsa(rsa::PrivateKey::pkcs1v15_sign::<Sha256>, rsa::PublicKey::pkcs1v15_verify::<Sha256>),
            "RS384" => rsa(rsa::PrivateKey::pkcs1v15_sign::<Sha384>, rsa::PublicKey::pkcs1v15_verify::<Sha384>),
            "RS512" => rsa(rsa::PrivateKey::pkcs1v15_sign::<Sha512>, rsa::PublicKey::pkcs1v15_verify::<Sha512>),
            "PS256" => rsa(rsa::PrivateKey::pss_sign::<Sha256>, rsa::PublicKey::pss_verify::<Sha256>),
            "PS384" => rsa(rsa::PrivateKey::pss_sign::<Sha384>, rsa::PublicKey::pss_verify::<Sha384>),
            "PS512" => rsa(rsa::PrivateKey::pss_sign::<Sha512>, rsa::PublicKey::pss_verify::<Sha512>),
            "ES256" => pair(Algorithm::P256),
            "ES384" => pair(Algorithm::P384),
            "ES512" => pair(Algorithm::P521),
            "EdDSA" => pair(Algorithm::Ed25519),
            _ => Err(MethodError::UnknownAlgorithm),
        }?;
        Ok(Self { algorithm: algorithm.to_owned(), private, verifier })
    }

    /// Returns a token with these claims, or `None` without a private key.
    pub fn sign(&self, claims: &Value) -> Result<Option<String>, KeyError> {
        let Some(key) = &self.private else { return Ok(None) };
        let header = json!({"alg": self.algorithm, "typ": "JWT"});
        Ok(Some(token::sign(&header, &claims.to_string(), key)?.join(".")))
    }

    /// Returns the claims of a token that has this algorithm and a valid signature. Like golang-jwt, it ignores the
    /// header `crit`.
    pub fn verify(&self, text: &str) -> Option<Value> {
        let token = Token::parse_ignoring_extensions(text).filter(|token| token.algorithm == self.algorithm)?;
        let message = token.signed.as_bytes();
        let is_valid = match &self.verifier {
            Verifier::Secret(key) => hmac::verify(key, message, &token.signature).is_ok(),
            Verifier::Rsa(key, verify) => verify(key, message, &token.signature).is_ok(),
            Verifier::Ecdsa(kind, point) => kind.verifies(point, &token),
            Verifier::Ed25519(key) => UnparsedPublicKey::new(&ED25519, key).verify(message, &token.signature).is_ok(),
        };
        is_valid.then_some(token.claims)
    }
}

impl Verifier {
    fn has_key_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Rsa(own, _), Self::Rsa(other, _)) => own == other,
            (Self::Ecdsa(_, own), Self::Ecdsa(_, other)) => own == other,
            (Self::Ed25519(own), Self::Ed25519(other)) => own == other,
            _ => false,
        }
    }
}

fn parse_pair(
    algorithm: Algorithm,
    private: Option<&[u8]>,
    public: Option<&[u8]>,
) -> Result<(Option<SigningKey>, Verifier), MethodError> {
    let private = private.map(|file| parse_private(algorithm, file)).transpose();
    let (private, own) = private.map_err(|error| MethodError::PrivateKey(error.to_string()))?.unzip();
    let given = public.map(|file| parse_public(algorithm, file)).transpose();
    let given = given.map_err(|error| MethodError::PublicKey(error.to_string()))?;
    match (own, given) {
        (Some(own), Some(given)) if !own.has_key_of(&given) => Err(MethodError::KeyMismatch),
        (own, given) => Ok((private, own.or(given).ok_or(MethodError::MissingKey)?)),
    }
}

/// Takes PKCS #8, and OpenSSL's older forms: PKCS #1 for RSA and SEC 1 for ECDSA.
fn parse_private(algorithm: Algorithm, file: &[u8]) -> Result<(SigningKey, Verifier), Box<dyn Error>> {
    let older_label = if matches!(algorithm, Algorithm::Rsa(..)) { "RSA PRIVATE KEY" } else { "EC PRIVATE KEY" };
    let block = first_block(file, &["PRIVATE KEY", older_label]).ok_or("it holds no such private key in PEM form")?;
    let is_older = block.tag() == older_label;
    let der = block.contents();
    match algorithm {
        Algorithm::Rsa(sign, verify) => {
            let pkcs1 = if is_older { der } else { PrivateKeyInfoRef::from_der(der)?.private_key.as_bytes() };
            let key = rsa::PrivateKey::from_pkcs1_der(pkcs1)?;
            let verifier = Verifier::Rsa(key.to_public_key().into(), verify);
            Ok((SigningKey::Rsa(key.into(), sign), verifier))
        }
        Algorithm::P256 => {
            let key =
                if is_older { p256::SecretKey::from_sec1_der(der)? } else { p256::SecretKey::from_pkcs8_der(der)? };
            ecdsa_pair(KeyType::P256, &key, key.public_key().to_sec1_bytes())
        }
        Algorithm::P384 => {
            let key =
                if is_older { p384::SecretKey::from_sec1_der(der)? } else { p384::SecretKey::from_pkcs8_der(der)? };
            ecdsa_pair(KeyType::P384, &key, key.public_key().to_sec1_bytes())
        }
        Algorithm::P521 => {
            let key =
                if is_older { p521::SecretKey::from_sec1_der(der)? } else { p521::SecretKey::from_pkcs8_der(der)? };
            ecdsa_pair(KeyType::P521, &key, key.public_key().to_sec1_bytes())
        }
        Algorithm::Ed25519 => {
            let key = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map_err(|error| error.to_string())?;
            let verifier = Verifier::Ed25519(key.public_key().as_ref().to_vec());
            Ok((SigningKey::Ed25519(key.into()), verifier))
        }
    }
}

fn ecdsa_pair(
    kind: KeyType,
    key: &impl EncodePrivateKey,
    point: Box<[u8]>,
) -> Result<(SigningKey, Verifier), Box<dyn Error>> {
    let key = trust::signing_key(PrivateKeyDer::Pkcs8(key.to_pkcs8_der()?.as_bytes().to_vec().into()))?;
    Ok((SigningKey::Tls(key, kind.scheme()), Verifier::Ecdsa(kind, point)))
}

/// Takes a public key, also in PKCS #1, or a certificate.
fn parse_public(algorithm: Algorithm, file: &[u8]) -> Result<Verifier, Box<dyn Error>> {
    let block = first_block(file, &["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"]);
    let block = block.ok_or("it holds no public key or certificate in PEM form")?;
    let info = match block.tag() {
        "PUBLIC KEY" => Some(SubjectPublicKeyInfo::from_der(block.contents())?.1),
        "CERTIFICATE" => Some(X509Certificate::from_der(block.contents())?.1.tbs_certificate.subject_pki),
        _ => None,
    };
    let key = info.as_ref().map_or(block.contents(), |info| &info.subject_public_key.data);
    Ok(match algorithm {
        Algorithm::Rsa(_, verify) => {
            let key = RsaPublicKeyRef::from_der(key)?;
            let [n, e] = [key.modulus, key.public_exponent].map(|it| BoxedUint::from_be_slice_vartime(it.as_bytes()));
            // A private key has no minimum size either.
            Verifier::Rsa(rsa::PublicKey::new_with_size_limits(n, e, 1..=rsa::PublicKey::MAX_SIZE)?.into(), verify)
        }
        Algorithm::P256 => {
            Verifier::Ecdsa(KeyType::P256, p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?.to_sec1_bytes())
        }
        Algorithm::P384 => {
            Verifier::Ecdsa(KeyType::P384, p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?.to_sec1_bytes())
        }
        Algorithm::P521 => {
            Verifier::Ecdsa(KeyType::P521, p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?.to_sec1_bytes())
        }
        Algorithm::Ed25519 => {
            let is_ed25519 = info.as_ref().is_some_and(|info| info.algorithm.algorithm == OID_SIG_ED25519);
            Verifier::Ed25519((is_ed25519 && key.len() == 32).then(|| key.to_vec()).ok_or("it is no Ed25519 key")?)
        }
    })
}

/// Other blocks are skipped: OpenSSL may write the curve's name before a key.
fn first_block(file: &[u8], labels: &[&str]) -> Option<Pem> {
    let tails = (0..file.len()).map(|at| &file[at..]);
    let mut blocks = tails.filter(|tail| tail.starts_with(b"-----BEGIN ")).filter_map(|tail| pem::parse(tail).ok());
    blocks.find(|block| labels.contains(&block.tag()))
}

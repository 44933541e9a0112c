//! Private keys for TLS: those of `ring`, and those that Go takes too: P-521, RSA above 4096 bits, and keys without their
//! public point.

use std::{fmt, sync::Arc};

use p521::{
    ecdsa::signature::Signer as _,
    pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, EncodePublicKey as _},
};
use rsa::{pkcs1::DecodeRsaPrivateKey as _, traits::PublicKeyParts as _};
use rustls::{
    Error, SignatureAlgorithm, SignatureScheme,
    crypto::{KeyProvider, ring::sign::any_supported_type},
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer},
    sign::{Signer, SigningKey},
};
use sha2::Sha256;

const RING_RSA_BYTES_MAX: usize = 4096 / 8;

#[derive(Debug)]
pub struct Loader;

impl KeyProvider for Loader {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        // As in Go, the content decides the format, not the label of the PEM block.
        let der = key.secret_der();
        let by_content = PrivateKeyDer::try_from(der);
        any_supported_type(by_content.as_ref().unwrap_or(&key))
            .or_else(|refused| any_supported_type(&with_public_point(der).ok_or(refused)?))
            .or_else(|refused| Ok(Arc::new(Key::p521(der).or_else(|| Key::large_rsa(der)).ok_or(refused)?) as _))
    }
}

/// Encodes a P-256 or P-384 key again with its public point, which is optional (RFC 5915), but which `ring` requires.
fn with_public_point(der: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let p256 = p256::SecretKey::from_pkcs8_der(der).or_else(|_| p256::SecretKey::from_sec1_der(der));
    let p384 = || p384::SecretKey::from_pkcs8_der(der).or_else(|_| p384::SecretKey::from_sec1_der(der));
    let encoded = p256.map(|key| key.to_pkcs8_der()).or_else(|_| p384().map(|key| key.to_pkcs8_der())).ok()?.ok()?;
    Some(PrivatePkcs8KeyDer::from(encoded.as_bytes().to_vec()).into())
}

#[derive(Clone)]
enum Key {
    P521(Arc<p521::ecdsa::SigningKey>),
    Rsa(Arc<rsa::PrivateKey>),
}

impl Key {
    fn p521(der: &[u8]) -> Option<Key> {
        let key = p521::SecretKey::from_pkcs8_der(der).or_else(|_| p521::SecretKey::from_sec1_der(der)).ok()?;
        Some(Key::P521(Arc::new(key.into())))
    }

    fn large_rsa(der: &[u8]) -> Option<Key> {
        let key = rsa::PrivateKey::from_pkcs8_der(der).or_else(|_| rsa::PrivateKey::from_pkcs1_der(der)).ok()?;
        (key.size() > RING_RSA_BYTES_MAX).then(|| Key::Rsa(Arc::new(key)))
    }
}

/// Leaves the secret out.
impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.algorithm().fmt(formatter)
    }
}

impl SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let schemes: &[SignatureScheme] = match self {
            Key::P521(_) => &[SignatureScheme::ECDSA_NISTP521_SHA512],
            Key::Rsa(_) => &[SignatureScheme::RSA_PSS_SHA256, SignatureScheme::RSA_PKCS1_SHA256],
        };
        let scheme = *schemes.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(KeyWithScheme { key: self.clone(), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let encoded = match self {
            Key::P521(key) => key.verifying_key().to_public_key_der(),
            Key::Rsa(key) => key.to_public_key().to_public_key_der(),
        };
        Some(encoded.ok()?.into_vec().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self {
            Key::P521(_) => SignatureAlgorithm::ECDSA,
            Key::Rsa(_) => SignatureAlgorithm::RSA,
        }
    }
}

#[derive(Debug)]
struct KeyWithScheme {
    key: Key,
    scheme: SignatureScheme,
}

impl Signer for KeyWithScheme {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = match (&self.key, self.scheme) {
            (Key::P521(key), _) => Ok(p521::ecdsa::Signature::to_der(&key.sign(message)).as_bytes().to_vec()),
            (Key::Rsa(key), SignatureScheme::RSA_PSS_SHA256) => key.pss_sign::<Sha256>(message),
            (Key::Rsa(key), _) => key.pkcs1v15_sign::<Sha256>(message),
        };
        signature.map_err(|error| Error::General(format!("signing failed: {error}")))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

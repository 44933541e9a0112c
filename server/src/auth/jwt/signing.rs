//! The signature methods of JSON web tokens (RFC 7518, 3), and their keys.
//!
//! `ring` does HMAC and Ed25519. It refuses RSA and ECDSA keys that etcd takes: RSA below 2048 bits, private keys
//! without their public point, and P-521.

use std::{error::Error, fs};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use p256::{
    ecdsa::signature::{Signer as _, Verifier as _},
    pkcs8::{DecodePrivateKey as _, PrivateKeyInfoRef, der::Decode as _},
};
use pem::Pem;
use ring::{
    hmac,
    signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey},
};
use rsa::{
    BoxedUint,
    pkcs1::{DecodeRsaPrivateKey as _, RsaPublicKeyRef},
};
use sha2::{Sha256, Sha384, Sha512};
use x509_parser::{
    oid_registry::OID_SIG_ED25519,
    prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate},
};

use super::JwtError;

pub enum Keys {
    Secret(hmac::Key),
    /// Without the private key, tokens are verified but not issued.
    Pair {
        method: Method,
        private: Option<Box<PrivateKey>>,
        public: PublicKey,
    },
}

/// A method with a pair of keys.
#[derive(Clone, Copy)]
pub enum Method {
    Rsa {
        sign: fn(&rsa::PrivateKey, &[u8]) -> rsa::Result<Vec<u8>>,
        verify: fn(&rsa::PublicKey, &[u8], &[u8]) -> rsa::Result<()>,
    },
    P256,
    P384,
    P521,
    Ed25519,
}

pub enum PrivateKey {
    Rsa(rsa::PrivateKey),
    P256(p256::ecdsa::SigningKey),
    P384(p384::ecdsa::SigningKey),
    P521(p521::ecdsa::SigningKey),
    Ed25519(Ed25519KeyPair),
}

#[derive(PartialEq)]
pub enum PublicKey {
    Rsa(rsa::PublicKey),
    P256(p256::ecdsa::VerifyingKey),
    P384(p384::ecdsa::VerifyingKey),
    P521(p521::ecdsa::VerifyingKey),
    Ed25519(Vec<u8>),
}

pub struct KeyFile {
    path: String,
    content: Vec<u8>,
}

impl Keys {
    /// `name` is the method's name in a token's header.
    pub fn new(name: &str, private: Option<&KeyFile>, public: Option<&KeyFile>) -> Result<Keys, JwtError> {
        let secret = |algorithm| match private.filter(|file| !file.content.is_empty()) {
            Some(file) => Ok(Keys::Secret(hmac::Key::new(algorithm, &file.content))),
            None => Err(JwtError::MissingKey),
        };
        let rsa = |sign, verify| Method::Rsa { sign, verify };
        let method = match name {
            "HS256" => return secret(hmac::HMAC_SHA256),
            "HS384" => return secret(hmac::HMAC_SHA384),
            "HS512" => return secret(hmac::HMAC_SHA512),
            "RS256" => rsa(rsa::PrivateKey::pkcs1v15_sign::<Sha256>, rsa::PublicKey::pkcs1v15_verify::<Sha256>),
            "RS384" => rsa(rsa::PrivateKey::pkcs1v15_sign::<Sha384>, rsa::PublicKey::pkcs1v15_verify::<Sha384>),
            "RS512" => rsa(rsa::PrivateKey::pkcs1v15_sign::<Sha512>, rsa::PublicKey::pkcs1v15_verify::<Sha512>),
            "PS256" => rsa(rsa::PrivateKey::pss_sign::<Sha256>, rsa::PublicKey::pss_verify::<Sha256>),
            "PS384" => rsa(rsa::PrivateKey::pss_sign::<Sha384>, rsa::PublicKey::pss_verify::<Sha384>),
            "PS512" => rsa(rsa::PrivateKey::pss_sign::<Sha512>, rsa::PublicKey::pss_verify::<Sha512>),
            "ES256" => Method::P256,
            "ES384" => Method::P384,
            "ES512" => Method::P521,
            "EdDSA" => Method::Ed25519,
            _ => return Err(JwtError::Method(name.into())),
        };
        let private = private.map(|file| PrivateKey::parse(method, file).map_err(|error| file.wrong(name, &*error)));
        let public = public.map(|file| PublicKey::parse(method, file).map_err(|error| file.wrong(name, &*error)));
        let private = private.transpose()?;
        let given = public.transpose()?;
        let public = match (private.as_ref().map(PrivateKey::public), given) {
            (Some(own), Some(given)) if own != given => return Err(JwtError::KeyMismatch),
            (own, given) => own.or(given).ok_or(JwtError::MissingKey)?,
        };
        Ok(Keys::Pair { method, private: private.map(Box::new), public })
    }

    /// The signature in base64; None without a key to sign with.
    pub fn sign(&self, message: &str) -> Option<String> {
        let message = message.as_bytes();
        let signature = match self {
            Keys::Secret(key) => hmac::sign(key, message).as_ref().to_vec(),
            Keys::Pair { method, private, .. } => match private.as_deref()? {
                PrivateKey::Rsa(key) => {
                    let Method::Rsa { sign, .. } = method else { return None };
                    sign(key, message).inspect_err(|error| tracing::error!(%error, "cannot sign a token")).ok()?
                }
                PrivateKey::P256(key) => p256::ecdsa::Signature::to_vec(&key.sign(message)),
                PrivateKey::P384(key) => p384::ecdsa::Signature::to_vec(&key.sign(message)),
                PrivateKey::P521(key) => p521::ecdsa::Signature::to_vec(&key.sign(message)),
                PrivateKey::Ed25519(key) => key.sign(message).as_ref().to_vec(),
            },
        };
        Some(URL_SAFE_NO_PAD.encode(signature))
    }

    pub fn verify(&self, message: &str, signature: &str) -> bool {
        let Ok(signature) = URL_SAFE_NO_PAD.decode(signature) else { return false };
        let message = message.as_bytes();
        let signature = signature.as_slice();
        match self {
            Keys::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Keys::Pair { method, public, .. } => match public {
                PublicKey::Rsa(key) => {
                    matches!(method, Method::Rsa { verify, .. } if verify(key, message, signature).is_ok())
                }
                PublicKey::P256(key) => {
                    p256::ecdsa::Signature::from_slice(signature).and_then(|it| key.verify(message, &it)).is_ok()
                }
                PublicKey::P384(key) => {
                    p384::ecdsa::Signature::from_slice(signature).and_then(|it| key.verify(message, &it)).is_ok()
                }
                PublicKey::P521(key) => {
                    p521::ecdsa::Signature::from_slice(signature).and_then(|it| key.verify(message, &it)).is_ok()
                }
                PublicKey::Ed25519(key) => UnparsedPublicKey::new(&ED25519, key).verify(message, signature).is_ok(),
            },
        }
    }
}

impl PrivateKey {
    /// Takes PKCS #8, and OpenSSL's older forms: PKCS #1 for RSA and SEC 1 for ECDSA.
    fn parse(method: Method, file: &KeyFile) -> Result<PrivateKey, Box<dyn Error>> {
        let older_label = if matches!(method, Method::Rsa { .. }) { "RSA PRIVATE KEY" } else { "EC PRIVATE KEY" };
        let block =
            file.first_block(&["PRIVATE KEY", older_label]).ok_or("it holds no such private key in PEM form")?;
        let der = block.contents();
        Ok(match (method, block.tag() == older_label) {
            (Method::Rsa { .. }, true) => Self::Rsa(rsa::PrivateKey::from_pkcs1_der(der)?),
            (Method::Rsa { .. }, false) => {
                Self::Rsa(rsa::PrivateKey::from_pkcs1_der(PrivateKeyInfoRef::from_der(der)?.private_key.as_bytes())?)
            }
            (Method::P256, true) => Self::P256(p256::SecretKey::from_sec1_der(der)?.into()),
            (Method::P256, false) => Self::P256(p256::SecretKey::from_pkcs8_der(der)?.into()),
            (Method::P384, true) => Self::P384(p384::SecretKey::from_sec1_der(der)?.into()),
            (Method::P384, false) => Self::P384(p384::SecretKey::from_pkcs8_der(der)?.into()),
            (Method::P521, true) => Self::P521(p521::SecretKey::from_sec1_der(der)?.into()),
            (Method::P521, false) => Self::P521(p521::SecretKey::from_pkcs8_der(der)?.into()),
            (Method::Ed25519, _) => {
                Self::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map_err(|error| error.to_string())?)
            }
        })
    }

    fn public(&self) -> PublicKey {
        match self {
            Self::Rsa(key) => PublicKey::Rsa(key.to_public_key()),
            Self::P256(key) => PublicKey::P256(*key.verifying_key()),
            Self::P384(key) => PublicKey::P384(*key.verifying_key()),
            Self::P521(key) => PublicKey::P521(*key.verifying_key()),
            Self::Ed25519(key) => PublicKey::Ed25519(key.public_key().as_ref().to_vec()),
        }
    }
}

impl PublicKey {
    /// Takes a public key, also in PKCS #1, or a certificate.
    fn parse(method: Method, file: &KeyFile) -> Result<PublicKey, Box<dyn Error>> {
        let block = file.first_block(&["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"]);
        let block = block.ok_or("it holds no public key or certificate in PEM form")?;
        let info = match block.tag() {
            "PUBLIC KEY" => Some(SubjectPublicKeyInfo::from_der(block.contents())?.1),
            "CERTIFICATE" => Some(X509Certificate::from_der(block.contents())?.1.tbs_certificate.subject_pki),
            _ => None,
        };
        let key = info.as_ref().map_or(block.contents(), |info| &info.subject_public_key.data);
        Ok(match method {
            Method::Rsa { .. } => {
                let key = RsaPublicKeyRef::from_der(key)?;
                let [n, e] =
                    [key.modulus, key.public_exponent].map(|it| BoxedUint::from_be_slice_vartime(it.as_bytes()));
                // A private key has no minimum size either.
                Self::Rsa(rsa::PublicKey::new_with_size_limits(n, e, 1..=rsa::PublicKey::MAX_SIZE)?)
            }
            Method::P256 => Self::P256(p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?),
            Method::P384 => Self::P384(p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?),
            Method::P521 => Self::P521(p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?),
            Method::Ed25519 => {
                let is_ed25519 = info.as_ref().is_some_and(|info| info.algorithm.algorithm == OID_SIG_ED25519);
                Self::Ed25519((is_ed25519 && key.len() == 32).then(|| key.to_vec()).ok_or("it is no Ed25519 key")?)
            }
        })
    }
}

impl KeyFile {
    pub fn read(path: &str) -> Result<KeyFile, JwtError> {
        let content = fs::read(path).map_err(|error| JwtError::File { path: path.into(), error })?;
        Ok(KeyFile { path: path.into(), content })
    }

    /// Other blocks are skipped: OpenSSL may write the curve's name before a key.
    fn first_block(&self, labels: &[&str]) -> Option<Pem> {
        let tails = (0..self.content.len()).map(|at| &self.content[at..]);
        let mut blocks = tails.filter(|tail| tail.starts_with(b"-----BEGIN ")).filter_map(|tail| pem::parse(tail).ok());
        blocks.find(|block| labels.contains(&block.tag()))
    }

    fn wrong(&self, method: &str, detail: &dyn Error) -> JwtError {
        JwtError::Key { path: self.path.clone(), method: method.into(), detail: detail.to_string() }
    }
}

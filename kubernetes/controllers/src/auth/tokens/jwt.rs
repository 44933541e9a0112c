//! Signs JSON Web Tokens with the service account key.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use rustls::{
    SignatureScheme,
    crypto::ring::sign::any_supported_type,
    pki_types::{PrivateKeyDer, pem::PemObject},
    sign::SigningKey,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use x509_parser::{prelude::FromDer, signature_value::EcdsaSigValue};

/// Each scheme with its JWS name and, for ECDSA, the size of r and s in bytes.
const ALGORITHMS: [(SignatureScheme, &str, Option<usize>); 3] = [
    (SignatureScheme::RSA_PKCS1_SHA256, "RS256", None),
    (SignatureScheme::ECDSA_NISTP256_SHA256, "ES256", Some(32)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, "ES384", Some(48)),
];

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("no private key in PEM form: {0}")]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error("the key must be RSA with 2048 to 4096 bits, or ECDSA with P-256 or P-384")]
    Unsupported,
    #[error("signing failed: {0}")]
    Signing(String),
}

pub struct TokenSigner {
    key: Arc<dyn SigningKey>,
    algorithm: (SignatureScheme, &'static str, Option<usize>),
    /// The key id, a hash by which the API server finds the public key.
    id: String,
}

impl TokenSigner {
    /// Takes PKCS#1, SEC1 and PKCS#8 keys.
    pub fn new(pem: &str) -> Result<Self, KeyError> {
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())?;
        let key = any_supported_type(&key).map_err(|_| KeyError::Unsupported)?;
        let algorithm = ALGORITHMS.into_iter().find(|(scheme, ..)| key.choose_scheme(&[*scheme]).is_some());
        let id = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&*key.public_key().ok_or(KeyError::Unsupported)?));
        Ok(Self { algorithm: algorithm.ok_or(KeyError::Unsupported)?, id, key })
    }

    pub fn sign(&self, claims: &Value) -> Result<String, KeyError> {
        let (scheme, name, size) = self.algorithm;
        let encode = |part: &Value| BASE64_URL_SAFE_NO_PAD.encode(part.to_string());
        let signed = format!("{}.{}", encode(&json!({"alg": name, "kid": self.id})), encode(claims));
        let signer = self.key.choose_scheme(&[scheme]).ok_or(KeyError::Unsupported)?;
        let mut signature = signer.sign(signed.as_bytes()).map_err(|error| KeyError::Signing(error.to_string()))?;
        if let Some(size) = size {
            // rustls encodes r and s in DER, while a JWS concatenates them with a fixed width.
            let (_, numbers) =
                EcdsaSigValue::from_der(&signature).map_err(|error| KeyError::Signing(error.to_string()))?;
            let padded = |number: &[u8]| [&vec![0; size], number].concat().split_off(number.len());
            signature = [padded(numbers.r.as_ref()), padded(numbers.s.as_ref())].concat();
        }
        Ok(format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
    }
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{Algorithm, DecodingKey, crypto::verify};
    use rcgen::KeyPair;

    use super::*;

    #[test]
    fn signatures_verify_for_each_type_of_key() {
        let check = |pem: &str, public: DecodingKey, algorithm, rounds| {
            let signer = TokenSigner::new(pem).unwrap();
            // The r and s of an ECDSA signature vary in length.
            for round in 0..rounds {
                let token = signer.sign(&json!({"round": round})).unwrap();
                assert_eq!(jsonwebtoken::decode_header(&token).unwrap().alg, algorithm);
                let (signed, signature) = token.rsplit_once('.').unwrap();
                assert!(verify(signature, signed.as_bytes(), &public, algorithm).unwrap());
            }
        };
        let curves =
            [(&rcgen::PKCS_ECDSA_P256_SHA256, Algorithm::ES256), (&rcgen::PKCS_ECDSA_P384_SHA384, Algorithm::ES384)];
        for (curve, algorithm) in curves {
            let key = KeyPair::generate_for(curve).unwrap();
            check(&key.serialize_pem(), DecodingKey::from_ec_der(key.public_key_raw()), algorithm, 8);
        }
        let rsa = include_str!("../../../../apiserver/src/authentication/testdata/rsa.pem");
        let public = TokenSigner::new(rsa).unwrap().key.public_key().unwrap().to_vec();
        let (_, public) = x509_parser::x509::SubjectPublicKeyInfo::from_der(&public).unwrap();
        check(rsa, DecodingKey::from_rsa_der(&public.subject_public_key.data), Algorithm::RS256, 1);

        let edwards = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap().serialize_pem();
        assert!(matches!(TokenSigner::new(&edwards), Err(KeyError::Unsupported)));
        assert!(matches!(TokenSigner::new("no key"), Err(KeyError::Pem(_))));
    }
}

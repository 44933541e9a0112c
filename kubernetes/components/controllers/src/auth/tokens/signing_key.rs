//! The service account key, with which the token controller signs.

use jwt::Signer;
use rustls::pki_types::{PrivateKeyDer, pem::PemObject};

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("no private key in PEM form: {0}")]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error("the key must be RSA with 2048 to 4096 bits, or ECDSA with P-256 or P-384")]
    Unsupported,
    #[error("signing failed: {0}")]
    Signing(String),
}

/// Takes PKCS#1, SEC1 and PKCS#8 keys.
pub fn parse(pem: &str) -> Result<Signer, KeyError> {
    Signer::new(PrivateKeyDer::from_pem_slice(pem.as_bytes())?).map_err(|_| KeyError::Unsupported)
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;

    #[test]
    fn rsa_and_ecdsa_keys_are_taken() {
        let generated = |algorithm| parse(&KeyPair::generate_for(algorithm).unwrap().serialize_pem());
        let rsa = parse(include_str!("../../../../apiserver/src/authentication/testdata/rsa.pem"));
        let signers = [rsa, generated(&rcgen::PKCS_ECDSA_P256_SHA256), generated(&rcgen::PKCS_ECDSA_P384_SHA384)];
        assert_eq!(signers.map(|signer| signer.unwrap().public.algorithm()), ["RS256", "ES256", "ES384"]);
        assert!(matches!(generated(&rcgen::PKCS_ED25519), Err(KeyError::Unsupported)));
        assert!(matches!(parse("no key"), Err(KeyError::Pem(_))));
    }
}

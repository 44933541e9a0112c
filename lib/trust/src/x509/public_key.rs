//! Parses a certificate's public key.

use std::borrow::Cow;

use rustls::pki_types::{AlgorithmIdentifier, alg_id};

use super::der::{INTEGER, NULL, Reader};

const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const DSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x38, 4, 1];
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const X25519: &[u8] = &[0x2b, 101, 110];
pub const ED25519: &[u8] = &[0x2b, 101, 112];

const P224: &[u8] = &[0x2b, 0x81, 4, 0, 33];
const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const P384: &[u8] = &[0x2b, 0x81, 4, 0, 34];
const P521: &[u8] = &[0x2b, 0x81, 4, 0, 35];

const RSA_BYTES_MIN: usize = 2048 / 8;
/// Go's TLS takes no larger key from a peer, because the time to verify a signature grows with it.
pub const RSA_BYTES_MAX: usize = 8192 / 8;

pub enum PublicKey<'a> {
    Rsa {
        modulus: Vec<u8>,
        exponent: i64,
    },
    /// ECDSA or Ed25519.
    Curve {
        kind: AlgorithmIdentifier,
        point: Cow<'a, [u8]>,
    },
    /// Go verifies this key's signatures, and we do not. The text describes it.
    Weak(&'static str),
    /// No signature of this key is valid.
    Unusable,
}

impl<'a> PublicKey<'a> {
    /// Parses a SubjectPublicKeyInfo. An unknown algorithm is no error, but an unknown curve is.
    pub fn parse(key_info: &'a [u8]) -> Option<Self> {
        let mut fields = Reader(key_info).sequence()?;
        let algorithm = fields.algorithm()?;
        let key = fields.aligned_bits()?;
        match algorithm.id {
            RSA if algorithm.parameters == NULL => Self::rsa(&key),
            RSA => None,
            ECDSA => Self::ecdsa(Reader(algorithm.parameters).oid()?, key),
            ED25519 | X25519 if !algorithm.parameters.is_empty() || key.len() != 32 => None,
            ED25519 => Some(Self::Curve { kind: alg_id::ED25519, point: key }),
            DSA => {
                let mut parameters = Reader(algorithm.parameters).sequence()?;
                let numbers =
                    [Reader(&key).positive(), parameters.positive(), parameters.positive(), parameters.positive()];
                numbers.iter().all(Option::is_some).then_some(Self::Unusable)
            }
            _ => Some(Self::Unusable),
        }
    }

    fn rsa(key: &[u8]) -> Option<Self> {
        let mut fields = Reader(key).sequence()?;
        let modulus = fields.positive()?.to_vec();
        let exponent = fields.integer(INTEGER).filter(|exponent| *exponent > 0)?;
        if modulus.len() < RSA_BYTES_MIN {
            return Some(Self::Weak("an RSA key of less than 2048 bits"));
        }
        Some(Self::Rsa { modulus, exponent })
    }

    fn ecdsa(curve: &[u8], point: Cow<'a, [u8]>) -> Option<Self> {
        const UNCOMPRESSED: u8 = 4;
        if point.first() != Some(&UNCOMPRESSED) {
            return None;
        }
        let kind = match curve {
            P224 if point.len() == 1 + 2 * 224 / 8 => return Some(Self::Weak("a P-224 key")),
            P256 if p256::PublicKey::from_sec1_bytes(&point).is_ok() => alg_id::ECDSA_P256,
            P384 if p384::PublicKey::from_sec1_bytes(&point).is_ok() => alg_id::ECDSA_P384,
            P521 if p521::PublicKey::from_sec1_bytes(&point).is_ok() => alg_id::ECDSA_P521,
            _ => return None,
        };
        Some(Self::Curve { kind, point })
    }

    pub fn is_oversized(&self) -> bool {
        matches!(self, Self::Rsa { modulus, .. } if modulus.len() > RSA_BYTES_MAX)
    }
}

//! The signature of a certificate or a revocation list. `ring` and the RustCrypto crates verify it.

use std::borrow::Cow;

use ring::signature::{self as ring_signature, RsaPublicKeyComponents};
use rsa::BoxedUint;
use rustls::{
    CertificateError, Error,
    pki_types::{AlgorithmIdentifier, alg_id},
};
use sha2::{Sha256, Sha384, Sha512};

use super::{
    certificate::Certificate,
    der::{Algorithm, Element, INTEGER, NULL, Reader, SEQUENCE, constructed},
    public_key::{ED25519, PublicKey, RSA_BYTES_MAX},
    refusal,
};
use crate::algorithms::ALL;

// The identifiers of these families differ in one more byte.
const PKCS1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
const ECDSA_WITH_SHA2: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3];
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];

const MGF1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 8];

/// The outer structure of a certificate or a revocation list.
pub struct Signed<'a> {
    pub body: Element<'a>,
    /// The encoded AlgorithmIdentifier.
    pub algorithm: &'a [u8],
    scheme: Option<Scheme>,
    signature: Cow<'a, [u8]>,
}

#[derive(Clone, Copy)]
enum Scheme {
    Pkcs1(Hash),
    Pss(Hash),
    /// ECDSA or Ed25519.
    Curve(AlgorithmIdentifier),
}

#[derive(Clone, Copy, PartialEq)]
enum Hash {
    Sha256 = 32,
    Sha384 = 48,
    Sha512 = 64,
}

impl<'a> Signed<'a> {
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let mut input = Reader(der);
        let mut fields = input.sequence()?;
        let body = fields.element(SEQUENCE)?;
        let algorithm = fields.element(SEQUENCE)?.encoded;
        let scheme = Scheme::of(&Reader(algorithm).algorithm()?);
        let signature = fields.aligned_bits()?;
        input.is_empty().then_some(Self { body, algorithm, scheme, signature })
    }

    pub fn verify(&self, issuer: &Certificate<'_>) -> Result<(), Error> {
        let name = &issuer.subject;
        let Some(scheme) = self.scheme else {
            return Err(refusal(format!("{name} signed with SHA-1, MD5 or another unsupported algorithm")));
        };
        let is_valid = match (&issuer.key, scheme) {
            (PublicKey::Weak(key), _) => return Err(refusal(format!("{name} has {key}, which is too weak"))),
            (PublicKey::Unusable, _) => return Err(refusal(format!("{name} has a key of an unsupported type"))),
            (PublicKey::Curve { kind, point }, Scheme::Curve(id)) => ALL
                .all
                .iter()
                .find(|algorithm| algorithm.public_key_alg_id() == *kind && algorithm.signature_alg_id() == id)
                .is_some_and(|algorithm| algorithm.verify_signature(point, self.body.encoded, &self.signature).is_ok()),
            (PublicKey::Curve { .. }, _) => false,
            (PublicKey::Rsa { modulus, exponent }, _) => i32::try_from(*exponent).is_ok_and(|exponent| {
                let verify = if modulus.len() > RSA_BYTES_MAX { Self::is_by_large_rsa } else { Self::is_by_rsa };
                verify(self, scheme, modulus, exponent.unsigned_abs())
            }),
        };
        if is_valid { Ok(()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn is_by_rsa(&self, scheme: Scheme, modulus: &[u8], exponent: u32) -> bool {
        let parameters = match scheme {
            Scheme::Pkcs1(Hash::Sha256) => &ring_signature::RSA_PKCS1_2048_8192_SHA256,
            Scheme::Pkcs1(Hash::Sha384) => &ring_signature::RSA_PKCS1_2048_8192_SHA384,
            Scheme::Pkcs1(Hash::Sha512) => &ring_signature::RSA_PKCS1_2048_8192_SHA512,
            Scheme::Pss(Hash::Sha256) => &ring_signature::RSA_PSS_2048_8192_SHA256,
            Scheme::Pss(Hash::Sha384) => &ring_signature::RSA_PSS_2048_8192_SHA384,
            Scheme::Pss(Hash::Sha512) => &ring_signature::RSA_PSS_2048_8192_SHA512,
            Scheme::Curve(_) => return false,
        };
        let digits = exponent.to_be_bytes();
        let key = RsaPublicKeyComponents { n: modulus, e: &digits[exponent.leading_zeros() as usize / 8..] };
        key.verify(parameters, self.body.encoded, &self.signature).is_ok()
    }

    /// For a trusted key that is too large for `ring`.
    fn is_by_large_rsa(&self, scheme: Scheme, modulus: &[u8], exponent: u32) -> bool {
        let modulus = BoxedUint::from_be_slice_vartime(modulus);
        let Ok(key) = rsa::PublicKey::new_with_size_limits(modulus, exponent.into(), 0..=usize::MAX) else {
            return false;
        };
        let verify = match scheme {
            Scheme::Pkcs1(Hash::Sha256) => rsa::PublicKey::pkcs1v15_verify::<Sha256>,
            Scheme::Pkcs1(Hash::Sha384) => rsa::PublicKey::pkcs1v15_verify::<Sha384>,
            Scheme::Pkcs1(Hash::Sha512) => rsa::PublicKey::pkcs1v15_verify::<Sha512>,
            Scheme::Pss(Hash::Sha256) => rsa::PublicKey::pss_verify::<Sha256>,
            Scheme::Pss(Hash::Sha384) => rsa::PublicKey::pss_verify::<Sha384>,
            Scheme::Pss(Hash::Sha512) => rsa::PublicKey::pss_verify::<Sha512>,
            Scheme::Curve(_) => return false,
        };
        verify(&key, self.body.encoded, &self.signature).is_ok()
    }
}

impl Scheme {
    fn of(algorithm: &Algorithm<'_>) -> Option<Scheme> {
        if algorithm.id == ED25519 {
            return algorithm.parameters.is_empty().then_some(Scheme::Curve(alg_id::ED25519));
        }
        match algorithm.id.split_last()? {
            (10, PKCS1) => pss_hash(Reader(algorithm.parameters)).map(Scheme::Pss),
            (11, PKCS1) => Some(Scheme::Pkcs1(Hash::Sha256)),
            (12, PKCS1) => Some(Scheme::Pkcs1(Hash::Sha384)),
            (13, PKCS1) => Some(Scheme::Pkcs1(Hash::Sha512)),
            (2, ECDSA_WITH_SHA2) => Some(Scheme::Curve(alg_id::ECDSA_SHA256)),
            (3, ECDSA_WITH_SHA2) => Some(Scheme::Curve(alg_id::ECDSA_SHA384)),
            (4, ECDSA_WITH_SHA2) => Some(Scheme::Curve(alg_id::ECDSA_SHA512)),
            _ => None,
        }
    }
}

/// PSS must use one hash for the message and the mask, and a salt of that hash's length.
fn pss_hash(mut parameters: Reader<'_>) -> Option<Hash> {
    let mut fields = parameters.sequence()?;
    let hash = Hash::of(&fields.nested(constructed(0))?.algorithm()?)?;
    let mask = fields.nested(constructed(1))?.algorithm().filter(|mask| mask.id == MGF1)?;
    let mask_hash = Hash::of(&Reader(mask.parameters).algorithm()?)?;
    let salt_length = fields.nested(constructed(2))?.integer(INTEGER)?;
    let trailer = fields.optional(constructed(3), |fields, tag| fields.nested(tag)?.integer(INTEGER))?.unwrap_or(1);
    (mask_hash == hash && salt_length == hash as i64 && trailer == 1).then_some(hash)
}

impl Hash {
    fn of(algorithm: &Algorithm<'_>) -> Option<Hash> {
        match (algorithm.id.strip_prefix(SHA2)?, algorithm.parameters) {
            ([1], [] | NULL) => Some(Hash::Sha256),
            ([2], [] | NULL) => Some(Hash::Sha384),
            ([3], [] | NULL) => Some(Hash::Sha512),
            _ => None,
        }
    }
}

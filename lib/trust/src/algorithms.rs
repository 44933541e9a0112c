//! The signatures that are verified: those of `ring`, and ECDSA with P-521 or SHA-512, which Go has too.

use std::sync::LazyLock;

use p256::ecdsa::{Error, signature::hazmat::PrehashVerifier as _};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::{
    SignatureScheme::{self, ECDSA_NISTP256_SHA256, ECDSA_NISTP384_SHA384, ECDSA_NISTP521_SHA512},
    crypto::{WebPkiSupportedAlgorithms, ring::default_provider},
    pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id},
};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

pub static ALL: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let of_ring = default_provider().signature_verification_algorithms;
    let all = of_ring.all.iter().copied().chain(ADDED.iter().map(|added| added as Algorithm));
    // The new scheme comes last, so that a peer with a choice takes one of the faster ones.
    let schemes = of_ring.mapping.iter().copied().chain([(ECDSA_NISTP521_SHA512, &[][..])]);
    let mapping = schemes.map(|(scheme, algorithms)| {
        let added = ADDED.iter().filter(|added| added.1.scheme == scheme).map(|added| added as Algorithm);
        (scheme, &*algorithms.iter().copied().chain(added).collect::<Vec<_>>().leak())
    });
    WebPkiSupportedAlgorithms { all: all.collect::<Vec<_>>().leak(), mapping: mapping.collect::<Vec<_>>().leak() }
});

/// TLS 1.3 uses only the first algorithm of a scheme. In TLS 1.2, a scheme does not fix the curve.
static ADDED: [Ecdsa; 5] = [
    Ecdsa(Curve::P521, &WITH_SHA512),
    Ecdsa(Curve::P521, &WITH_SHA384),
    Ecdsa(Curve::P521, &WITH_SHA256),
    Ecdsa(Curve::P384, &WITH_SHA512),
    Ecdsa(Curve::P256, &WITH_SHA512),
];

static WITH_SHA256: Hash = Hash { digest: &SHA256, id: alg_id::ECDSA_SHA256, scheme: ECDSA_NISTP256_SHA256 };
static WITH_SHA384: Hash = Hash { digest: &SHA384, id: alg_id::ECDSA_SHA384, scheme: ECDSA_NISTP384_SHA384 };
static WITH_SHA512: Hash = Hash { digest: &SHA512, id: alg_id::ECDSA_SHA512, scheme: ECDSA_NISTP521_SHA512 };

#[derive(Debug)]
struct Ecdsa(Curve, &'static Hash);

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
struct Hash {
    digest: &'static digest::Algorithm,
    id: AlgorithmIdentifier,
    scheme: SignatureScheme,
}

impl Curve {
    fn verify(&self, key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), Error> {
        macro_rules! on {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                    .verify_prehash(hash, &$curve::ecdsa::Signature::from_der(signature)?)
            };
        }
        match self {
            Curve::P256 => on!(p256),
            Curve::P384 => on!(p384),
            Curve::P521 => on!(p521),
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0.verify(key, digest::digest(self.1.digest, message).as_ref(), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1.id
    }
}

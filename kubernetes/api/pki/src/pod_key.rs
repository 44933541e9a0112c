//! The keys of pod certificates. The kubelet generates one with a request that holds nothing but the public key, and
//! the API server checks that the key is of an allowed type and that the requester has the private key.

use p521::{elliptic_curve::Generate as _, pkcs8::EncodePrivateKey as _};
use ring::{
    rand::{SecureRandom as _, SystemRandom},
    signature::{ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair},
};
use rsa::{
    pkcs8::DecodePublicKey as _,
    sha2::{Sha256, digest::common::getrandom::SysRng},
    signature::Verifier as _,
};
use rustls::{
    SignatureScheme,
    pki_types::{PrivatePkcs8KeyDer, alg_id},
};
use x509_parser::{
    oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION},
    prelude::{FromDer, SubjectPublicKeyInfo, X509CertificationRequest},
    public_key::PublicKey,
};
use yasna::{Tag, models::ObjectIdentifier};

use crate::{issuer::ALGORITHMS, pem};

/// A PKCS #8 key of version 1, up to its seed. `ring` writes version 2, which many versions of OpenSSL cannot read.
const ED25519_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const P224: &str = "1.3.132.0.33";

/// Why a key was not generated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GenerateError {
    #[error("unknown key type {0:?}")]
    UnknownType(String),
    #[error("cannot generate a key: {0}")]
    Failed(String),
}

/// Why a public key is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the encoding is invalid")]
    Malformed,
    #[error("the key is not for Ed25519, ECDSA or RSA")]
    UnknownType,
    #[error("the curve {0} is not allowed")]
    Curve(&'static str),
    #[error("an RSA modulus of {0} bits is not allowed")]
    Modulus(usize),
    #[error("the signature is invalid")]
    Signature,
}

/// A new key pair. It has no `Debug`, so that the private key cannot end up in a log.
pub struct PodKey {
    /// PKCS #8 in PEM.
    pub private_key: String,
    /// PKCS #10 in DER, for `spec.stubPKCS10Request`.
    pub stub_request: Vec<u8>,
}

impl PodKey {
    /// `key_type` is as in a `podCertificate` projection. An RSA key takes seconds.
    pub fn generate(key_type: &str) -> Result<Self, GenerateError> {
        let pkcs8 = generate_pkcs8(key_type)?;
        Ok(Self { private_key: pem::encode("PRIVATE KEY", &pkcs8), stub_request: stub_request(pkcs8)? })
    }
}

fn failed(cause: impl std::fmt::Display) -> GenerateError {
    GenerateError::Failed(cause.to_string())
}

fn generate_pkcs8(key_type: &str) -> Result<Vec<u8>, GenerateError> {
    let random = SystemRandom::new();
    let ecdsa = |algorithm| Ok(EcdsaKeyPair::generate_pkcs8(algorithm, &random).map_err(failed)?.as_ref().to_vec());
    let rsa = |bits| {
        let key = rsa::PrivateKey::new(&mut SysRng, bits).map_err(failed)?;
        Ok(key.to_pkcs8_der().map_err(failed)?.as_bytes().to_vec())
    };
    match key_type {
        "RSA3072" => rsa(3072),
        "RSA4096" => rsa(4096),
        "ECDSAP256" => ecdsa(&ECDSA_P256_SHA256_ASN1_SIGNING),
        "ECDSAP384" => ecdsa(&ECDSA_P384_SHA384_ASN1_SIGNING),
        "ECDSAP521" => {
            let key = p521::SecretKey::try_generate().map_err(failed)?;
            Ok(key.to_pkcs8_der().map_err(failed)?.as_bytes().to_vec())
        }
        "ED25519" => {
            let mut seed = [0; 32];
            random.fill(&mut seed).map_err(failed)?;
            Ok([&ED25519_PREFIX[..], &seed].concat())
        }
        _ => Err(GenerateError::UnknownType(key_type.to_owned())),
    }
}

fn stub_request(pkcs8: Vec<u8>) -> Result<Vec<u8>, GenerateError> {
    let key = trust::signing_key(PrivatePkcs8KeyDer::from(pkcs8).into()).map_err(failed)?;
    let public_key = key.public_key().ok_or_else(|| failed("it has no public key"))?;
    let chosen = ALGORITHMS.iter().find_map(|(scheme, oid)| Some((key.choose_scheme(&[*scheme])?, *oid)));
    let (signer, algorithm) = chosen.ok_or_else(|| failed("it has no signature algorithm"))?;
    let content = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            // The version, an empty subject, the key, and no attributes.
            fields.next().write_u8(0);
            fields.next().write_sequence(|_| {});
            fields.next().write_der(&public_key);
            fields.next().write_tagged_implicit(Tag::context(0), |attributes| attributes.write_set_of(|_| {}));
        });
    });
    let signature = signer.sign(&content).map_err(failed)?;
    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|parts| {
            parts.next().write_der(&content);
            parts.next().write_sequence(|fields| {
                fields.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                if signer.scheme() == SignatureScheme::RSA_PKCS1_SHA256 {
                    fields.next().write_null();
                }
            });
            parts.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}

/// Verifies the key and the signature of a `spec.stubPKCS10Request`, and returns its `SubjectPublicKeyInfo`.
pub fn verify_stub_request(der: &[u8]) -> Result<Vec<u8>, Refusal> {
    let parts = yasna::parse_der(der, |reader| {
        reader.read_sequence(|parts| {
            Ok((parts.next().read_der()?, parts.next().read_tagged_der()?, parts.next().read_bitvec_bytes()?))
        })
    });
    let (content, algorithm, (signature, _)) = parts.map_err(|_| Refusal::Malformed)?;
    let (_, request) = X509CertificationRequest::from_der(der).map_err(|_| Refusal::Malformed)?;
    let key_info = request.certification_request_info.subject_pki.raw;
    AllowedKey::parse(key_info)?.verify(algorithm.value(), &content, &signature)?;
    Ok(key_info.to_vec())
}

/// Verifies the `spec.pkixPublicKey` and `spec.proofOfPossession` of a `v1beta1` request.
pub fn verify_proof(key_info: &[u8], pod_uid: &str, proof: &[u8]) -> Result<(), Refusal> {
    let key = AllowedKey::parse(key_info)?;
    let message = pod_uid.as_bytes();
    if key.algorithm == *alg_id::ED25519 {
        return key.verify(&alg_id::ED25519, message, proof);
    }
    if key.algorithm != *alg_id::RSA_ENCRYPTION {
        return key.verify(&alg_id::ECDSA_SHA256, message, proof);
    }
    // The salt may have any length, which `ring` does not allow.
    let key = rsa::PublicKey::from_public_key_der(key_info).map_err(|_| Refusal::Malformed)?;
    let signature = rsa::pss::Signature::try_from(proof).map_err(|_| Refusal::Signature)?;
    let verifier = rsa::pss::VerifyingKey::<Sha256>::new_with_auto_salt_len(key);
    verifier.verify(message, &signature).map_err(|_| Refusal::Signature)
}

/// A public key of one of the types that [`PodKey::generate`] makes.
struct AllowedKey {
    /// The content of the `AlgorithmIdentifier`.
    algorithm: Vec<u8>,
    bits: Vec<u8>,
}

impl AllowedKey {
    fn parse(key_info: &[u8]) -> Result<Self, Refusal> {
        let parts = yasna::parse_der(key_info, |reader| {
            reader.read_sequence(|parts| Ok((parts.next().read_tagged_der()?, parts.next().read_bitvec_bytes()?)))
        });
        let (algorithm, (bits, _)) = parts.map_err(|_| Refusal::Malformed)?;
        let key = Self { algorithm: algorithm.value().to_vec(), bits };
        let curves = [alg_id::ED25519, alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ECDSA_P521];
        if curves.iter().any(|curve| key.algorithm == **curve) {
            return Ok(key);
        }
        let (_, info) = SubjectPublicKeyInfo::from_der(key_info).map_err(|_| Refusal::Malformed)?;
        if info.algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
            let curve = info.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
            let is_p224 = curve.is_some_and(|curve| curve.to_id_string() == P224);
            return Err(if is_p224 { Refusal::Curve("P-224") } else { Refusal::Malformed });
        }
        if info.algorithm.algorithm != OID_PKCS1_RSAENCRYPTION {
            return Err(Refusal::UnknownType);
        }
        let Ok(PublicKey::RSA(rsa)) = info.parsed() else { return Err(Refusal::Malformed) };
        match rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8 {
            3072 | 4096 => Ok(key),
            bits => Err(Refusal::Modulus(bits)),
        }
    }

    /// `algorithm` is the content of the signature's `AlgorithmIdentifier`.
    fn verify(&self, algorithm: &[u8], message: &[u8], signature: &[u8]) -> Result<(), Refusal> {
        let verifiers = trust::provider().signature_verification_algorithms.all.iter();
        let is_valid = verifiers
            .filter(|verifier| self.algorithm == *verifier.public_key_alg_id())
            .filter(|verifier| *algorithm == *verifier.signature_alg_id())
            .any(|verifier| verifier.verify_signature(&self.bits, message, signature).is_ok());
        if is_valid { Ok(()) } else { Err(Refusal::Signature) }
    }
}

#[cfg(test)]
mod tests;

//! The encoding of private keys in files that other programs read.

use base64::{Engine, prelude::BASE64_STANDARD};
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject};
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, Tag};

const BEGIN: &str = "-----BEGIN PRIVATE KEY-----";
const END: &str = "-----END PRIVATE KEY-----";
const EC_PUBLIC_KEY: [u64; 6] = [1, 2, 840, 10045, 2, 1];

/// Replaces the PKCS #8 elliptic curve key in a PEM text with the same key as SEC 1 (`EC PRIVATE KEY`), which is what
/// kubeadm and the kubelet write. The fabric8 Java client takes every PKCS #8 key for RSA. `None` if there is no such key.
pub fn with_sec1_key(pem: &str) -> Option<String> {
    let (before, rest) = pem.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    let der = sec1(PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok()?.secret_pkcs8_der()).ok()?;
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    Some(format!("{before}-----BEGIN EC PRIVATE KEY-----\n{lines}-----END EC PRIVATE KEY-----{after}"))
}

/// PKCS #8 wraps a SEC 1 key (RFC 5915), and usually names the curve only in the wrapper. Go needs it in the key.
fn sec1(pkcs8: &[u8]) -> ASN1Result<Vec<u8>> {
    let ((algorithm, curve), inner) = yasna::parse_der(pkcs8, |reader| {
        reader.read_sequence(|fields| {
            fields.next().read_u8()?;
            let algorithm = fields.next().read_sequence(|ids| Ok((ids.next().read_oid()?, ids.next().read_oid()?)))?;
            Ok((algorithm, fields.next().read_bytes()?))
        })
    })?;
    if *algorithm.components() != EC_PUBLIC_KEY {
        return Err(ASN1Error::new(ASN1ErrorKind::Invalid));
    }
    let (version, secret, public) = yasna::parse_der(&inner, |reader| {
        reader.read_sequence(|fields| {
            let version = fields.next().read_u8()?;
            let secret = fields.next().read_bytes()?;
            fields.read_optional(|field| field.read_tagged(Tag::context(0), |curve| curve.read_oid()))?;
            Ok((version, secret, fields.next().read_der()?))
        })
    })?;
    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(version);
            fields.next().write_bytes(&secret);
            fields.next().write_tagged(Tag::context(0), |field| field.write_oid(&curve));
            fields.next().write_der(&public);
        });
    }))
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, PublicKeyData};
    use rustls::{crypto::ring::sign::any_supported_type, pki_types::PrivateKeyDer};

    use super::*;

    #[test]
    fn only_the_encoding_of_an_elliptic_curve_key_changes() {
        let p256 = [0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
        let p384 = [0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x22];
        for (algorithm, curve) in [(&PKCS_ECDSA_P256_SHA256, &p256[..]), (&PKCS_ECDSA_P384_SHA384, &p384[..])] {
            let pair = KeyPair::generate_for(algorithm).unwrap();
            let pem = with_sec1_key(&format!("before\n{}after\n", pair.serialize_pem())).unwrap();
            assert!(pem.starts_with("before\n-----BEGIN EC PRIVATE") && pem.ends_with("KEY-----\nafter\n"));
            let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap();
            assert!(key.secret_der().windows(curve.len()).any(|bytes| bytes == curve));
            let signer = any_supported_type(&key).unwrap();
            assert_eq!(signer.public_key().unwrap().as_ref(), pair.subject_public_key_info());
            assert_eq!(with_sec1_key(&pem), None);
        }
        assert_eq!(with_sec1_key(&KeyPair::generate_for(&PKCS_ED25519).unwrap().serialize_pem()), None);
    }
}

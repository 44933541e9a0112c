use base64::{Engine, prelude::BASE64_STANDARD};

use super::*;

/// Made with OpenSSL. A line has a name, a request, its public key, and a signature of `uid`.
const SAMPLES: &str = include_str!("samples.tsv");

#[test]
fn a_generated_request_proves_its_key() {
    for key_type in ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"] {
        let generated = PodKey::generate(key_type).unwrap();
        let block = pem::blocks(&generated.private_key).remove(0);
        assert_eq!(block.label, "PRIVATE KEY");
        let key = trust::signing_key(PrivatePkcs8KeyDer::from(block.der).into()).unwrap();
        let public_key = key.public_key().unwrap().to_vec();
        assert_eq!(verify_stub_request(&generated.stub_request), Ok(public_key), "{key_type}");
    }
    assert_eq!(PodKey::generate("DSA").err(), Some(GenerateError::UnknownType("DSA".into())));
}

#[test]
fn only_allowed_keys_with_their_own_signature_are_accepted() {
    for line in SAMPLES.lines() {
        let cells: Vec<&str> = line.split('\t').collect();
        let name = cells[0];
        let [mut request, public_key, proof] = [1, 2, 3].map(|at| BASE64_STANDARD.decode(cells[at]).unwrap());
        let expected = match name {
            "RSA2048" => Err(Refusal::Modulus(2048)),
            "P224" => Err(Refusal::Curve("P-224")),
            "ED448" => Err(Refusal::UnknownType),
            _ => Ok(()),
        };
        assert_eq!(verify_stub_request(&request), expected.clone().map(|()| public_key.clone()), "{name}");
        assert_eq!(verify_proof(&public_key, "uid", &proof), expected, "{name}");

        let forged = expected.and(Err(Refusal::Signature));
        assert_eq!(verify_proof(&public_key, "other", &proof), forged, "{name}");
        *request.last_mut().unwrap() ^= 1;
        assert_eq!(verify_stub_request(&request).map(drop), forged, "{name}");
        request.push(0);
        assert_eq!(verify_stub_request(&request), Err(Refusal::Malformed), "{name}");
    }
}

#[test]
fn no_byte_of_a_request_can_be_changed() {
    let request = PodKey::generate("ED25519").unwrap().stub_request;
    for at in 0..request.len() {
        let mut changed = request.clone();
        changed[at] ^= 0x10;
        assert!(verify_stub_request(&changed).is_err(), "byte {at}");
    }
}

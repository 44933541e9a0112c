use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::json;

use super::*;

#[test]
fn signatures_verify_with_the_key_and_with_its_jwk() {
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let pem = rcgen::KeyPair::generate_for(algorithm).unwrap().serialize_pem();
        let signer = Signer::from_pem(pem.as_bytes()).unwrap();
        // The DER lengths of `r` and `s` vary between signatures.
        for round in 0..50 {
            let text = signer.sign(&json!({ "turn": round })).unwrap();
            let token = Token::parse(&text).unwrap();
            assert_eq!((token.claims["turn"].as_i64(), &token.key_id), (Some(round), &signer.public.id));
            assert!(signer.public.verifies(&token));
            assert!(PublicKey::from_jwk(&signer.public.to_jwk()).unwrap().verifies(&token));
            let changed = text.replacen(text.split('.').nth(1).unwrap(), "eyJ0dXJuIjo5OX0", 1);
            assert!(!signer.public.verifies(&Token::parse(&changed).unwrap()));
        }
    }
}

#[test]
fn rsa_keys_round_trip_through_a_jwk() {
    let pem = include_bytes!("../tests/keys/rsa.pem");
    let signer = Signer::from_pem(pem).unwrap();
    let text = signer.sign(&json!({"a": 1})).unwrap();
    let token = Token::parse(&text).unwrap();
    let again = PublicKey::from_jwk(&signer.public.to_jwk()).unwrap();
    assert_eq!(again.key, signer.public.key);
    assert!(again.verifies(&token));
    assert_eq!(PublicKey::all_from_pem(pem).unwrap()[0].id, signer.public.id);
}

#[test]
fn keys_that_ring_lacks_sign_too() {
    for case in ["p521-by-p521-sha512", "p521-sec1-by-p521-sha256", "rsa4608-pkcs1"] {
        let signer = Signer::from_pem(&std::fs::read(format!("../trust/tests/cases/{case}.pem")).unwrap()).unwrap();
        let text = signer.sign(&json!({})).unwrap();
        assert!(signer.public.verifies(&Token::parse(&text).unwrap()), "{case}");
    }
}

#[test]
fn an_issuer_may_sign_with_p521() {
    use p521::ecdsa::{Signature, SigningKey, signature::Signer as _};

    let text = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let key = SigningKey::from_slice(&[1; 66]).unwrap();
    let point = key.verifying_key().to_sec1_bytes();
    let jwk = json!({"kty": "EC", "crv": "P-521", "x": text(&point[1..67]), "y": text(&point[67..])});
    let head = text(br#"{"alg":"ES512"}"#);
    let signature: Signature = key.sign(format!("{head}.{}", text(b"{}")).as_bytes());
    for (claims, is_signed) in [(b"{}", true), (b"[]", false)] {
        let token = format!("{head}.{}.{}", text(claims), text(&signature.to_bytes()));
        let token = Token::parse(&token).unwrap();
        assert_eq!(PublicKey::from_jwk(&jwk).unwrap().verifies(&token), is_signed);
    }
}

#[test]
fn detached_signatures_are_those_of_kubeadm() {
    // This test vector is from `cluster-bootstrap/token/jws`.
    let signature = sign_detached(
        "Hello from the other side. I must have called a thousand times.",
        "joshua",
        "my voice is my passcode",
    );
    let expected = "eyJhbGciOiJIUzI1NiIsImtpZCI6Impvc2h1YSJ9..VShe2taLd-YTrmWuRkcL_8QTNDHYxQIEBsAYYiIj1_8";
    assert_eq!(signature, expected);
}

#[test]
fn only_a_method_takes_a_short_rsa_key() {
    let private = include_bytes!("../tests/keys/rsa1024.pkcs1.pem");
    let method = Method::new("RS256", Some(private), None).unwrap();
    let text = method.sign(&json!({})).unwrap().unwrap();
    assert_eq!(method.verify(&text), Some(json!({})));
    assert!(Signer::from_pem(private).is_err());
    let key =
        x509_parser::pem::parse_x509_pem(include_bytes!("../tests/keys/rsa1024.pkcs1.pub.pem")).unwrap().1.contents;
    let public = PublicKey { id: String::new(), is_published: false, kind: key_type::KeyType::Rsa, key };
    assert!(!public.verifies(&Token::parse(&text).unwrap()));
}

#[test]
fn only_a_method_ignores_critical_extensions() {
    let key = signing::SigningKey::Secret(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, b"secret"));
    let text = token::sign(&json!({"alg": "HS256", "crit": ["exp"]}), "{}", &key).unwrap().join(".");
    assert!(Token::parse(&text).is_none());
    assert_eq!(Method::new("HS256", Some(b"secret"), None).unwrap().verify(&text), Some(json!({})));
}

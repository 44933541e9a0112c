//! Tests with ordinary certificate requests, and with requests crafted to obtain more than validation saw.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use pki::{Error, Issuer, Request, Template};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, IsCa, KeyPair, PublicKeyData, SanType, SigningKey,
    date_time_ymd,
};
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
    server::WebPkiClientVerifier,
};
use x509_parser::parse_x509_certificate;
use yasna::{
    Tag,
    models::{ObjectIdentifier, TaggedDerValue},
    tags::*,
};

const CN: &[u64] = &[2, 5, 4, 3];
const O: &[u64] = &[2, 5, 4, 10];
const UID: &[u64] = &[1, 3, 6, 1, 4, 1, 57683, 2];

type Attribute<'a> = (&'a [u64], Tag, &'a [u8]);

fn utf8<'a>(oid: &'a [u64], text: &'a str) -> Attribute<'a> {
    (oid, TAG_UTF8STRING, text.as_bytes())
}

fn pem(der: &[u8]) -> String {
    format!("-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n", BASE64_STANDARD.encode(der))
}

/// A request whose subject has these RDNs, signed with SHA-256.
fn request_der(rdns: &[&[Attribute<'_>]]) -> Vec<u8> {
    let key = KeyPair::generate().unwrap();
    let info = yasna::construct_der_seq(|fields| {
        fields.next().write_sequence(|fields| {
            fields.next().write_u8(0);
            fields.next().write_sequence(|name| {
                for rdn in rdns {
                    name.next().write_set_of(|set| {
                        for (oid, tag, bytes) in *rdn {
                            set.next().write_sequence(|pair| {
                                pair.next().write_oid(&ObjectIdentifier::from_slice(oid));
                                pair.next().write_tagged_der(&TaggedDerValue::from_tag_and_bytes(*tag, bytes.to_vec()));
                            });
                        }
                    });
                }
            });
            fields.next().write_der(&key.subject_public_key_info());
            fields.next().write_tagged_implicit(Tag::context(0), |attributes| attributes.write_set_of(|_| {}));
        });
    });
    let signature = key.sign(&info).unwrap();
    yasna::construct_der(|writer| {
        writer.write_sequence(|parts| {
            parts.next().write_der(&info);
            let algorithm = ObjectIdentifier::from_slice(&[1, 2, 840, 10045, 4, 3, 2]);
            parts.next().write_sequence(|fields| fields.next().write_oid(&algorithm));
            parts.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    })
}

fn read(rdns: &[&[Attribute<'_>]]) -> Result<Request, Error> {
    Request::from_pem(pem(&request_der(rdns)).as_bytes())
}

fn read_params(params: &CertificateParams) -> Result<Request, Error> {
    Request::from_pem(params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap().as_bytes())
}

fn authority(key: &KeyPair) -> rcgen::Certificate {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(3000, 1, 1);
    params.self_signed(key).unwrap()
}

/// Issues a client certificate with this CA key, and verifies it as a TLS server would.
fn issue_with(request: &Request, key: &KeyPair, key_pem: &str) -> CertificateDer<'static> {
    let authority = authority(key);
    let template = Template {
        subject: &request.subject,
        alt_names: &request.alt_names,
        public_key: request.verified_key().unwrap(),
        usages: &["digital signature", "key encipherment", "client auth"],
        not_before: date_time_ymd(2020, 1, 1) + std::time::Duration::from_millis(1),
        not_after: date_time_ymd(4000, 1, 1),
    };
    let pem = Issuer::new(&authority.pem(), key_pem).unwrap().issue(&template).unwrap();
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
    verifier.verify_client_cert(&der, &[], UnixTime::now()).unwrap();
    der
}

fn issue(request: &Request) -> CertificateDer<'static> {
    let key = KeyPair::generate().unwrap();
    issue_with(request, &key, &key.serialize_pem())
}

fn issued_subject(rdns: &[&[Attribute<'_>]]) -> String {
    parse_x509_certificate(&issue(&read(rdns).unwrap())).unwrap().1.subject().to_string()
}

#[test]
fn all_groups_and_one_common_name_are_issued() {
    let [a, b, c] = ["a", "b", "c"].map(|group| utf8(O, group));
    let user = utf8(CN, "u");
    assert_eq!(issued_subject(&[&[a], &[b], &[c], &[user]]), "O=a, O=b, O=c, CN=u");
    // Go writes the groups as one multi-valued RDN.
    assert_eq!(issued_subject(&[&[a, b], &[user]]), "O=a, O=b, CN=u");
    let two: &[&[Attribute<'_>]] = &[&[utf8(CN, "first")], &[user]];
    assert_eq!(read(two).unwrap().subject.common_name, "u");
    assert_eq!(issued_subject(two), "CN=u");
    assert_eq!(issued_subject(&[&[utf8(UID, "0")], &[user]]), "CN=u");
}

#[test]
fn no_encoding_hides_a_group() {
    for (tag, bytes) in [(TAG_TELETEXSTRING, &b"ab"[..]), (TAG_BMPSTRING, b"\0a\0b"), (TAG_IA5STRING, b"ab")] {
        assert_eq!(read(&[&[(O, tag, bytes)]]).unwrap().subject.organizations(), ["ab"], "{tag:?}");
    }
    for (tag, bytes) in [
        (TAG_UNIVERSALSTRING, &b"\0\0\0a"[..]),
        (TAG_OCTETSTRING, b"a"),
        (Tag::context(12), b"a"),
        (TAG_UTF8STRING, b"\xff"),
        (TAG_UTF8STRING, b"a\0b"),
        (TAG_BMPSTRING, b"\0a\0\0"),
        (TAG_BMPSTRING, b"\0a\0"),
    ] {
        assert!(matches!(read(&[&[(O, tag, bytes)]]), Err(Error::Malformed { .. })), "{tag:?} {bytes:?}");
    }
    // x509-parser stops reading a subject at an empty RDN.
    assert!(matches!(read(&[&[utf8(CN, "u")], &[], &[utf8(O, "system:masters")]]), Err(Error::Malformed { .. })));
}

#[test]
fn a_request_is_exactly_one_block() {
    let der = request_der(&[&[utf8(CN, "u")]]);
    let own = pem(&der);
    let other = pem(&request_der(&[&[utf8(CN, "other")]]));
    let error = |text: String| Request::from_pem(text.as_bytes()).err();
    assert_eq!(error(format!("Certificate Request:\r\n  text\r\n{}", own.replace('\n', "\r\n"))), None);
    for text in [format!(" {other}{own}"), format!("{own}{other}"), format!("x{other}\n{own}")] {
        assert_eq!(error(text), Some(Error::SeveralBlocks));
    }
    for text in [String::new(), format!(" {own}"), own.replace(" REQUEST", ""), own.replace("-----END", "")] {
        assert_eq!(error(text), Some(Error::NotARequest));
    }
    assert!(matches!(error(pem(&[der.clone(), der].concat())), Some(Error::Malformed { .. })));
}

#[test]
fn a_wrong_signature_yields_no_key() {
    let mut der = request_der(&[&[utf8(CN, "u")]]);
    *der.last_mut().unwrap() ^= 1;
    assert_eq!(Request::from_pem(pem(&der).as_bytes()).unwrap().verified_key(), Err(Error::BadSignature));
}

#[test]
fn requested_extensions_are_not_copied() {
    let mut params = CertificateParams::new(["a.example", "::ffff:10.0.0.1"].map(str::to_owned)).unwrap();
    params.subject_alt_names.push(SanType::OtherName((vec![1, 2, 3], "admin".into())));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    params.custom_extensions = vec![CustomExtension::from_oid_content(&[1, 2, 4], vec![5, 0])];
    let der = issue(&read_params(&params).unwrap());
    let (_, issued) = parse_x509_certificate(&der).unwrap();
    let ids: Vec<String> = issued.iter_extensions().map(|extension| extension.oid.to_id_string()).collect();
    assert_eq!(ids, ["2.5.29.15", "2.5.29.37", "2.5.29.19", "2.5.29.35", "2.5.29.17"]);
    assert!(!issued.is_ca());
    assert_eq!(issued.key_usage().unwrap().unwrap().value.to_string(), "Digital Signature, Key Encipherment");
    let purposes = issued.extended_key_usage().unwrap().unwrap().value;
    assert!(purposes.client_auth && !purposes.server_auth);
    use x509_parser::extensions::GeneralName::{DNSName, IPAddress};
    let names = &issued.subject_alternative_name().unwrap().unwrap().value.general_names;
    assert_eq!(*names, [DNSName("a.example"), IPAddress(&[10, 0, 0, 1])]);
    assert_eq!(issued.validity().not_after.to_datetime(), date_time_ymd(3000, 1, 1), "capped at the CA's expiry");
}

#[test]
fn ambiguous_alternative_names_are_refused() {
    let extension = |content: &[u8]| CustomExtension::from_oid_content(&[2, 5, 29, 17], content.to_vec());
    let valid = extension(b"\x30\x03\x82\x01a");
    for extensions in [
        vec![valid.clone(), valid],
        vec![extension(b"\x30\x05\x87\x03abc")],
        vec![extension(b"\x30\x05\x82\x03a\0b")],
        vec![extension(b"\x30\x03\x82\x01\xff")],
        vec![extension(b"\x05\x00")],
    ] {
        let mut params = CertificateParams::default();
        params.custom_extensions = extensions;
        assert!(matches!(read_params(&params), Err(Error::Malformed { .. })), "{:?}", params.custom_extensions);
    }
}

#[test]
fn common_ca_key_types_are_supported() {
    let request = read(&[&[utf8(CN, "u")]]).unwrap();
    for algorithm in [&rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        issue_with(&request, &key, &key.serialize_pem());
    }
    // kubeadm writes RSA keys in PKCS #1, which is the innermost field of PKCS #8.
    let pkcs1 = include_str!("../../../components/apiserver/src/authentication/testdata/rsa.pem");
    let pkcs8 = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(0);
            fields.next().write_sequence(|algorithm| {
                algorithm.next().write_oid(&ObjectIdentifier::from_slice(&[1, 2, 840, 113_549, 1, 1, 1]));
                algorithm.next().write_null();
            });
            let key = rustls::pki_types::PrivatePkcs1KeyDer::from_pem_slice(pkcs1.as_bytes()).unwrap();
            fields.next().write_bytes(key.secret_pkcs1_der());
        });
    });
    issue_with(&request, &KeyPair::try_from(pkcs8).unwrap(), pkcs1);
    let other = authority(&KeyPair::generate().unwrap());
    assert_eq!(Issuer::new(&other.pem(), pkcs1).err(), Some(Error::KeyMismatch));
}

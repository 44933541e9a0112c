//! What Go's verdicts do not show: the reasons for refusals, their log lines, and revocation lists.

use std::{fs, slice, sync::Arc, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, CrlDistributionPoint,
    CrlIssuingDistributionPoint, CrlScope, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, NameConstraints, RevokedCertParams, date_time_ymd,
};
use rustls::{
    CertificateError, Error,
    client::danger::ServerCertVerifier as _,
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime},
    server::danger::ClientCertVerifier as _,
};
use trust::{Authorities, ClientVerifier, ServerVerifier, Shown, Use};

const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
const LEAF_SERIAL: u64 = 0x81;
const MIDDLE_SERIAL: u64 = 2;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn root(change: impl FnOnce(&mut CertificateParams)) -> Authority {
    let mut params = authority_params("root");
    change(&mut params);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn middle(issuer: &Authority) -> Authority {
    let mut params = authority_params("middle");
    params.serial_number = Some(MIDDLE_SERIAL.into());
    CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
}

fn leaf(name: &str, issuer: &Authority) -> CertificateDer<'static> {
    let mut params = CertificateParams::new(["host".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(LEAF_SERIAL.into());
    params.crl_distribution_points = vec![CrlDistributionPoint { uris: vec!["http://ca.test/1".into()] }];
    params.signed_by(&KeyPair::generate().unwrap(), issuer).unwrap().into()
}

fn trusting(authority: &Authority) -> ClientVerifier {
    ClientVerifier::new(vec![authority.der().clone()]).unwrap()
}

fn expire(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2020, 1, 1);
}

#[test]
fn a_refusal_names_the_trusted_certificate_and_its_fault() {
    let constraints = NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("example.com".into())],
        excluded_subtrees: vec![],
    };
    for (root, reason) in [
        (root(expire), "the issuer \"root\" expired at 2020-01-01T00:00:00Z"),
        (root(|it| it.not_before = date_time_ymd(2030, 1, 1)), "\"root\" is not valid before 2030-01-01"),
        (root(|it| it.is_ca = IsCa::NoCa), "\"root\" is not a CA"),
        (root(|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))), "\"root\" has more intermediates"),
        (root(|it| it.key_usages = vec![KeyUsagePurpose::CrlSign]), "\"root\" has a key usage without keyCertSign"),
        (
            root(|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]),
            "\"root\" does not allow client",
        ),
        (root(|it| it.name_constraints = Some(constraints)), "constraints of \"root\" do not allow \"host\""),
    ] {
        let middle = middle(&root);
        let refused = trusting(&root).verify(&leaf("ann", &middle), slice::from_ref(middle.der()), NOW).unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
    }
}

#[test]
fn a_namesake_does_not_hide_the_reason() {
    let namesake = root(|_| {});
    let expired = root(expire);
    let verifier = ClientVerifier::new(vec![namesake.der().clone(), expired.der().clone()]).unwrap();
    let refused = verifier.verify(&leaf("ann", &expired), &[], NOW).unwrap_err();
    assert!(refused.to_string().contains("expired at"), "{refused}");
}

/// The API server accepts a kubelet under another address on the strength of this.
#[test]
fn an_error_about_the_name_means_that_the_chain_is_valid() {
    let is_about_name = |root: Authority| {
        let verifier = ServerVerifier::new(vec![root.der().clone()]);
        let refused = verifier.verify(&leaf("ann", &root), &[], &"other".try_into().unwrap(), NOW).unwrap_err();
        matches!(refused, Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }))
    };
    assert!(is_about_name(root(|_| {})));
    assert!(!is_about_name(root(expire)));
}

#[test]
fn each_side_logs_its_refusal_in_one_line() {
    let root = root(expire);
    let leaf = leaf("ann\nWARN forged", &root);
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::new(file.reopen().unwrap())).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    trusting(&root).verify_client_cert(&leaf, &[], NOW).unwrap_err();
    let verifier = ServerVerifier::new(vec![root.der().clone()]);
    verifier.verify_server_cert(&leaf, &[], &"host".try_into().unwrap(), &[], NOW).unwrap_err();
    let log = fs::read_to_string(file.path()).unwrap();
    assert_eq!(log.lines().count(), 2, "{log}");
    for (line, side) in log.lines().zip(["client", "server"]) {
        let expected = format!(r#"refused a {side}'s certificate subject="ann\nWARN forged" issuer="root""#);
        assert!(line.contains(&expected), "{line}");
        assert!(line.contains("expired at 2020-01-01"), "{line}");
    }
}

#[test]
fn a_search_among_certificates_that_all_sign_each_other_ends() {
    let key = KeyPair::generate().unwrap();
    let mesh = (0..150).map(|number| {
        let mut params = authority_params("mesh");
        params.subject_alt_names = CertificateParams::new([format!("n{number}")]).unwrap().subject_alt_names;
        params.self_signed(&key).unwrap().der().clone()
    });
    let mesh: Vec<_> = mesh.collect();
    let refused = trusting(&root(|_| {})).verify(&mesh[0], &mesh[1..], NOW).unwrap_err();
    assert!(refused.to_string().contains("first 100 possible issuers"), "{refused}");
}

#[test]
fn only_what_webpki_cannot_verify_is_reconsidered() {
    let root = root(|_| {});
    let authorities = Authorities::from_iter([root.der().clone()]);
    let reconsider = |certificate: &CertificateDer<'_>| {
        let shown = Shown { certificate, intermediates: &[], wanted: Use::Client, now: NOW };
        let algorithms = trust::provider().signature_verification_algorithms;
        authorities.reconsider(CertificateError::Revoked.into(), shown, &algorithms)
    };
    assert_eq!(reconsider(middle(&root).der()), Ok(()));
    assert_eq!(reconsider(&leaf("ann", &root)), Err(CertificateError::Revoked.into()));
}

fn list(
    issuer: &Authority,
    serial: u64,
    scope: Option<(&str, Option<CrlScope>)>,
) -> CertificateRevocationListDer<'static> {
    let revocation_time = date_time_ymd(2020, 1, 1);
    let params = CertificateRevocationListParams {
        this_update: revocation_time,
        next_update: date_time_ymd(2040, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: scope.map(|(uri, scope)| CrlIssuingDistributionPoint {
            distribution_point: CrlDistributionPoint { uris: vec![uri.into()] },
            scope,
        }),
        revoked_certs: vec![RevokedCertParams {
            serial_number: serial.into(),
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    params.signed_by(issuer).unwrap().into()
}

#[test]
fn each_ca_of_a_chain_needs_a_revocation_list_that_spares_it() {
    const OTHER: u64 = 99;
    let root = root(|_| {});
    let impostor = middle(&root);
    let middle = middle(&root);
    let leaf = leaf("ann", &middle);
    let of_root = || list(&root, OTHER, None);
    let scoped = |uri, scope| vec![of_root(), list(&middle, OTHER, Some((uri, scope)))];
    let missing = "no valid revocation list of \"middle\"";
    for (lists, expected) in [
        (vec![], "Ok"),
        (vec![of_root(), list(&middle, OTHER, None)], "Ok"),
        (vec![of_root(), list(&middle, LEAF_SERIAL, None)], "Revoked"),
        (vec![of_root(), list(&middle, OTHER, None), list(&middle, LEAF_SERIAL, None)], "Revoked"),
        (vec![list(&root, MIDDLE_SERIAL, None), list(&middle, OTHER, None)], "Revoked"),
        (vec![of_root()], missing),
        (vec![of_root(), list(&impostor, OTHER, None)], missing),
        (scoped("http://ca.test/1", Some(CrlScope::UserCertsOnly)), "Ok"),
        (scoped("http://ca.test/1", Some(CrlScope::CaCertsOnly)), missing),
        (scoped("http://ca.test/2", None), missing),
    ] {
        let verifier = trusting(&root).with_revocation_lists(lists).unwrap();
        let verdict = format!("{:?}", verifier.verify(&leaf, slice::from_ref(middle.der()), NOW));
        assert!(verdict.contains(expected), "{verdict} is not {expected}");
    }
    assert!(trusting(&root).with_revocation_lists(vec![b"damaged".to_vec().into()]).is_err());
}

#[test]
fn a_certificate_in_the_trusted_file_can_be_revoked() {
    let root = root(|_| {});
    let leaf = leaf("ann", &root);
    let verifier = ClientVerifier::new(vec![root.der().clone(), leaf.clone()]).unwrap();
    let verifier = verifier.with_revocation_lists(vec![list(&root, LEAF_SERIAL, None)]).unwrap();
    assert_eq!(verifier.verify(&leaf, &[], NOW), Err(CertificateError::Revoked.into()));
}

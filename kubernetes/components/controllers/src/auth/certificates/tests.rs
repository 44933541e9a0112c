use api_client::Key;
use api_types::{
    Json,
    authorization::SubjectAccessReview,
    certificates::{CertificateSigningRequest, RequestConditionType},
    core::{Endpoints, Node},
    networking::ServiceCIDR,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, SanType};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{approver::access_review, request::*, *};
use crate::runner::{Action, Controller, Plan, Step, View};

const NOW: i64 = 1_800_000_000;
const TOKEN_USER: &str = "system:bootstrap:abcdef";

fn node(name: &str, addresses: &[&str]) -> Node {
    let addresses: Vec<Value> = addresses.iter().map(|address| json!({"address": address})).collect();
    Node::from_json(&json!({"metadata": {"name": name}, "status": {"addresses": addresses}})).unwrap()
}

/// Plans for the request. Every access review is allowed.
fn plan(mut view: View, controller: &dyn Controller, request: &Value) -> Plan {
    let csr = CertificateSigningRequest::from_json(request).unwrap();
    let allowed = SubjectAccessReview::from_json(&json!({"status": {"allowed": true}})).unwrap();
    for subresource in ["selfnodeclient", "nodeclient"] {
        view = view.with_response(access_review(&csr, subresource), Ok(allowed.clone()));
    }
    controller.plan(&Key::new("", "csr"), &view.with(csr), OffsetDateTime::from_unix_timestamp(NOW).unwrap()).unwrap()
}

/// `Ok` if the request is approved, else the warning.
fn approval(view: View, controller: &dyn Controller, request: &Value) -> Result<(), String> {
    let plan = plan(view, controller, request);
    let is_approved = written(&plan).is_some_and(|csr| csr.status.conditions.is_true(RequestConditionType::Approved));
    if is_approved { Ok(()) } else { Err(plan.events[0].message.clone()) }
}

fn written(plan: &Plan) -> Option<&CertificateSigningRequest> {
    let Step::One(write) = plan.steps.first()? else { panic!("one write is planned") };
    write.object()
}

/// A request for up to two groups and two common names; rcgen takes a custom type as a further attribute.
fn pem(groups: &[&str], names: &[&str], hosts: &[SanType]) -> String {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for (values, kind, number) in [(groups, DnType::OrganizationName, 10), (names, DnType::CommonName, 3)] {
        for (value, kind) in values.iter().zip([kind, DnType::CustomDnType(vec![2, 5, 4, number])]) {
            params.distinguished_name.push(kind, *value);
        }
    }
    params.subject_alt_names = hosts.to_vec();
    params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap()
}

fn csr(signer: &str, user: &str, pem: &str) -> Value {
    let auth = if signer == NODE_SERVING { "server auth" } else { "client auth" };
    json!({"metadata": {"name": "csr"}, "spec": {
        "signerName": signer, "username": user, "groups": [NODES_GROUP],
        "usages": ["digital signature", auth], "request": BASE64_STANDARD.encode(pem),
    }})
}

fn client_csr(user: &str, node: &str) -> Value {
    csr(NODE_CLIENT, user, &pem(&[NODES_GROUP], &[&format!("system:node:{node}")], &[]))
}

/// The subject and the expiry of the certificate that an approved request gets, or why it fails.
fn signed(mut request: Value) -> Result<(String, i64), String> {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let longest = CertificateOptions::default().signing_duration;
    let signer = Signer::new(&params.self_signed(&key).unwrap().pem(), &key.serialize_pem(), longest).unwrap();
    request["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
    let plan = plan(View::fixed(), &signer, &request);
    let [Step::One(write)] = plan.steps.as_slice() else { panic!("one write is planned") };
    assert!(matches!(write.action, Action::Update { subresource: "status", .. }));
    let status = &write.object::<CertificateSigningRequest>().unwrap().status;
    if let Some(failed) = status.conditions.find(RequestConditionType::Failed) {
        assert!(status.certificate.is_empty());
        return Err(failed.message.to_string());
    }
    let (_, block) = x509_parser::pem::parse_x509_pem(&status.certificate).unwrap();
    let certificate = block.parse_x509().unwrap();
    Ok((certificate.subject().to_string(), certificate.validity().not_after.timestamp()))
}

#[test]
fn the_certificate_has_the_checked_subject_and_the_requested_validity() {
    let mut request = client_csr(TOKEN_USER, "a");
    assert_eq!(signed(request.clone()).unwrap().1, NOW + 365 * 86_400 - 300);
    request["spec"]["expirationSeconds"] = 3600.into();
    assert_eq!(signed(request.clone()), Ok(("O=system:nodes, CN=system:node:a".into(), NOW + 3600)));
    request["spec"]["usages"] = json!(["client auth"]);
    assert_eq!(signed(request).unwrap_err(), "usages did not match [client auth digital signature key encipherment]");
    assert_eq!(signed(csr(CLIENT, "u", &pem(&["a", "b"], &["u"], &[]))).unwrap().0, "O=a, O=b, CN=u");
}

#[test]
fn a_node_request_yields_no_other_identity() {
    let own = pem(&[NODES_GROUP], &["system:node:a"], &[]);
    for text in [
        format!(" {}{own}", pem(&["system:masters"], &["other"], &[])),
        pem(&[NODES_GROUP], &["system:node:a", "someone"], &[]),
        pem(&[NODES_GROUP, "system:masters"], &["system:node:a"], &[]),
        pem(&[NODES_GROUP], &["system:node:a"], &[SanType::DnsName("kubernetes".try_into().unwrap())]),
    ] {
        let request = csr(NODE_CLIENT, TOKEN_USER, &text);
        approval(View::fixed(), &Approver(CertificateOptions::default()), &request).unwrap_err();
        signed(request).unwrap_err();
    }
    let last_counts = csr(NODE_CLIENT, TOKEN_USER, &pem(&[NODES_GROUP], &["someone", "system:node:a"], &[]));
    assert_eq!(signed(last_counts).unwrap().0, "O=system:nodes, CN=system:node:a");
}

#[test]
fn a_token_cannot_take_over_a_protected_node() {
    let cluster = || View::fixed().with(node("worker", &[]));
    let defaults = CertificateOptions::default();
    assert_eq!(approval(cluster(), &Approver(defaults.clone()), &client_csr(TOKEN_USER, "worker")), Ok(()));
    let reserved_node_names = vec!["first".into()];
    let approver = Approver(CertificateOptions { protect_existing_nodes: true, reserved_node_names, ..defaults });
    let approval = |user: &str, node: &str| approval(cluster(), &approver, &client_csr(user, node));
    assert!(approval(TOKEN_USER, "worker").unwrap_err().contains("approve this request"));
    assert!(approval(TOKEN_USER, "first").unwrap_err().contains("reserved"));
    assert_eq!(approval(TOKEN_USER, "new"), Ok(()));
    assert_eq!(approval("system:node:worker", "worker"), Ok(()), "a node renews its own certificate");
}

fn cluster() -> View {
    let metadata = json!({"namespace": "default", "name": "kubernetes"});
    let endpoints = json!({"metadata": metadata, "subsets": [{"addresses": [{"ip": "192.0.2.1"}]}]});
    let service_cidr = json!({"spec": {"cidrs": ["10.96.0.0/12", "fd00::/108"]}});
    let mut other = node("other", &["192.0.2.2", "alias"]);
    other.spec.pod_cidrs.push("10.1.0.0/24".into());
    View::fixed()
        .with(other)
        .with(Endpoints::from_json(&endpoints).unwrap())
        .with(ServiceCIDR::from_json(&service_cidr).unwrap())
}

/// A node of this name reports `host` in its status, and requests a certificate for it.
fn serving(cluster: View, node_name: &str, host: &str, name: SanType) -> Result<(), String> {
    let api_server_hosts = ["API.example.com", "*.lb.example.com", "198.51.100.1"].map(str::to_owned).into();
    let options = CertificateOptions { api_server_hosts, ..CertificateOptions::default() };
    let approver = ServingApprover { options, cluster_cidrs: vec!["10.244.0.0/16".into()] };
    let user = format!("system:node:{node_name}");
    let request = csr(NODE_SERVING, &user, &pem(&[NODES_GROUP], &[&user], &[name]));
    approval(cluster.with(node(node_name, &[host])), &approver, &request)
}

#[test]
fn a_serving_certificate_has_no_address_of_something_else() {
    let approval = |host: &str| serving(cluster(), "a", host, SanType::IpAddress(host.parse().unwrap()));
    assert_eq!([approval("192.0.2.3"), approval("2001:db8::3")], [Ok(()), Ok(())]);
    for (hosts, cause) in [
        ("127.0.0.1 127.1.2.3 ::1 ::ffff:127.0.0.1 0.0.0.0 :: 169.254.169.254 fe80::1 224.0.0.1", "global unicast"),
        ("10.96.0.1 ::ffff:10.96.0.1 fd00::1", "service range"),
        ("10.244.3.4 10.1.0.7", "pod range"),
        ("192.0.2.1 198.51.100.1", "API server"),
        ("192.0.2.2", "another node"),
    ] {
        for host in hosts.split(' ') {
            assert!(approval(host).is_err_and(|warning| warning.contains(cause)), "{host}");
        }
    }
    let address = || SanType::IpAddress("192.0.2.3".parse().unwrap());
    assert!(serving(cluster(), "a", "192.0.2.4", address()).unwrap_err().contains("not among"));
    assert!(serving(View::fixed(), "a", "192.0.2.3", address()).unwrap_err().contains("not known yet"));
}

#[test]
fn a_serving_certificate_has_no_name_of_something_else() {
    let approval = |node: &str, name: &str| serving(cluster(), node, name, SanType::DnsName(name.try_into().unwrap()));
    for name in ["a", "kubernetes-worker-1", "a.example.com"] {
        assert_eq!(approval(name, name), Ok(()), "{name}");
    }
    let names = "kubernetes kubernetes.default kubernetes.default.svc metrics.kube-system.svc \
                 web.default.svc.elsewhere a.cluster.local localhost a.localhost api.example.com \
                 one.lb.example.com alias 10.96.0.1";
    for name in names.split(' ') {
        assert!(approval(name, name).is_err(), "{name}");
    }
    assert!(approval("a", "other").is_err());
    assert!(approval("system:node:other", "other").is_err());
}

#[test]
fn a_withheld_request_says_what_to_leave_out() {
    let approver = ServingApprover { options: CertificateOptions::default(), cluster_cidrs: Vec::new() };
    let view = || cluster().with(node("alias", &["192.0.2.2", "192.0.2.3"]));
    let request = |user: &str, hosts: &str| {
        let params = CertificateParams::new(hosts.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap();
        csr(NODE_SERVING, user, &pem(&[NODES_GROUP], &["system:node:alias"], &params.subject_alt_names))
    };
    let planned = plan(view(), &approver, &request("system:node:alias", "alias 192.0.2.2 192.0.2.3"));
    let annotated = written(&planned).unwrap().to_json();
    assert_eq!(annotated["metadata"]["annotations"]["rudder.io/disputed-names"], "alias,192.0.2.2");
    assert!(plan(view(), &approver, &annotated).steps.is_empty());
    for rest in ["192.0.2.3", "_no-name.kubelet.invalid"] {
        assert_eq!(approval(view(), &approver, &request("system:node:alias", rest)), Ok(()));
        assert!(approval(view(), &approver, &request("system:node:other", rest)).is_err());
    }
}

#[test]
fn a_request_is_reviewed_again_after_a_denial() {
    let csr = CertificateSigningRequest::from_json(&client_csr(TOKEN_USER, "a")).unwrap();
    let view = View::fixed().with_response(access_review(&csr, "nodeclient"), Ok(SubjectAccessReview::default()));
    let approver = Approver(CertificateOptions::default());
    let planned = approver.plan(&Key::new("", "csr"), &view.with(csr), OffsetDateTime::UNIX_EPOCH);
    assert!(matches!(planned, Err(crate::runner::Stop::Retry(_))));
}

#[test]
fn a_custom_condition_does_not_finish_a_request() {
    let time = schema::time::format(OffsetDateTime::from_unix_timestamp(NOW - 7200).unwrap());
    let is_deleted = |type_: &str| {
        let status = json!({"conditions": [{"type": type_, "status": "True", "lastUpdateTime": time}]});
        let request = json!({"metadata": {"name": "csr", "creationTimestamp": time}, "status": status});
        !plan(View::fixed(), &RequestCleaner, &request).steps.is_empty()
    };
    assert_eq!(["Denied", "Failed", "Approved", "InReview"].map(is_deleted), [true, true, false, false]);
}

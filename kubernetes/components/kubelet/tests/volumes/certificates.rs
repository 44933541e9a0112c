//! The projected sources `podCertificate` and `clusterTrustBundle`. The test is the signer.

use std::fs;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::Method;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use schema::{Object, ObjectExt};
use serde_json::json;
use testkit::image;
use time::{Duration, OffsetDateTime};

use crate::volumes::{Api, Kubelet, Pod, ROOT, exists, mode, mounts, sh, start_containerd, until};

const REQUESTS: &str = "podcertificaterequests";
const BUNDLES: &str = "clustertrustbundles";
const SIGNER: &str = "example.com/pods";

pub fn certificates_are_projected() {
    testkit::block_on(async {
        sh(&format!("mkdir -p {ROOT} /run/out; ln -s {ROOT} /run/kubelet"));
        let mut containerd = start_containerd();
        image::import(&[image::NAME, image::SANDBOX]).expect("containerd runs");
        let api = Api::start();
        api.merge("serviceaccounts", "default", json!({}));
        let mut kubelet = Kubelet::start(&api);
        tokio::join!(a_denied_request_is_final(&api), a_pod_sees_its_bundles_change(&api));
        a_certificate_is_issued_and_renewed(&api, &mut kubelet).await;
        let watches = || api.open_watches(REQUESTS) + api.open_watches(BUNDLES);
        until(|| "the end of the watches".into(), || (watches() == 0).then_some(())).await;
        kubelet.stop().await;
        containerd.kill().expect("it runs");
        containerd.wait().expect("it ends");
    });
}

/// The certificate and the key of a new CA.
fn authority() -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

fn projected(sources: Object) -> Vec<Object> {
    vec![json!({"name": "tls", "projected": {"sources": sources}})]
}

fn path(pod: &Pod, file: &str) -> String {
    format!("{}/volumes/kubernetes.io~projected/tls/{file}", pod.directory())
}

async fn file_becomes(pod: &Pod, file: &str, expected: &str) {
    let has_it = || fs::read_to_string(path(pod, file)).is_ok_and(|text| text == expected);
    until(|| pod.describe(file), || has_it().then_some(())).await;
}

async fn pod_reports(pod: &Pod, text: &str) {
    let is_reported = || pod.api.events(pod.object.name()).iter().any(|message| message.contains(text));
    until(|| pod.describe(text), || is_reported().then_some(())).await;
}

fn requests(pod: &Pod) -> Vec<Object> {
    pod.api.list(REQUESTS).into_iter().filter(|request| request["spec"]["podUID"] == pod.object.uid()).collect()
}

async fn pending_request(pod: &Pod) -> Object {
    let find = || requests(pod).into_iter().find(|request| request.items("/status/conditions").is_empty());
    until(|| pod.describe("a request"), find).await
}

fn condition(kind: &str) -> Object {
    json!([{"type": kind, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"}])
}

/// Returns a certificate for an hour from `start`, and the status that issues it.
fn sign(request: &Object, start: OffsetDateTime) -> (String, Object) {
    let stub = BASE64_STANDARD.decode(request.text("/spec/stubPKCS10Request")).unwrap();
    let (ca, key) = authority();
    let template = pki::Template {
        subject: &pki::Subject::default(),
        alt_names: &pki::AltNames { dns_names: vec!["web.example.com".into()], ..Default::default() },
        public_key: &pki::pod_key::verify_stub_request(&stub).unwrap(),
        usages: &["client auth"],
        not_before: start,
        not_after: start + Duration::HOUR,
    };
    let certificate = pki::Issuer::new(&ca, &key).unwrap().issue(&template).unwrap();
    let status = json!({"status": {
        "conditions": condition("Issued"),
        "certificateChain": format!("Text that the pod must not see.\n{certificate}"),
        "notBefore": schema::time::format(start),
        "beginRefreshAt": schema::time::format(start + Duration::minutes(30)),
        "notAfter": schema::time::format(start + Duration::HOUR),
    }});
    (certificate, status)
}

/// Issues the pod's pending request through the API, and returns the key once the volume has the certificate.
async fn issue(pod: &Pod) -> String {
    let request = pending_request(pod).await;
    let (certificate, status) = sign(&request, OffsetDateTime::now_utc());
    let patch = api_client::Patch::Merge(status);
    let client = pod.api.client();
    let api = client.api::<api_types::certificates::PodCertificateRequest>();
    api.patch_status("default", request.name(), &patch).await.unwrap();
    file_becomes(pod, "chain", &certificate).await;
    let key = fs::read_to_string(path(pod, "key")).unwrap();
    assert_eq!(fs::read_to_string(path(pod, "both")).unwrap(), format!("{key}{certificate}"));
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    trust::certified_key(chain, PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap()).unwrap();
    key
}

async fn a_certificate_is_issued_and_renewed(api: &Api, kubelet: &mut Kubelet) {
    let source = json!({
        "signerName": SIGNER, "keyType": "ECDSAP256", "maxExpirationSeconds": 3600,
        "userAnnotations": {"example.com/a": "b"},
        "credentialBundlePath": "both", "keyPath": "key", "certificateChainPath": "chain",
    });
    let pod = Pod::new(api, "web", "cat /tls/chain", projected(json!([{"podCertificate": source}])))
        .spec("securityContext", json!({"fsGroup": 3000}))
        .create();
    pod.is_held_up_by("credential bundle is not issued yet").await;
    let request = pending_request(&pod).await;
    assert_eq!(request["spec"]["nodeUID"], api.get("nodes", "machine").unwrap().uid());
    assert_eq!(request["spec"]["serviceAccountUID"], "default");
    assert_eq!(request["spec"]["maxExpirationSeconds"], 3600);
    assert_eq!(request["spec"]["unverifiedUserAnnotations"], source["userAnnotations"]);
    assert_eq!(request.text("/metadata/ownerReferences/0/uid"), pod.object.uid());

    // The cleaner deletes a request that no signer answers.
    api.delete(REQUESTS, request.name());
    let request = pending_request(&pod).await;
    // The API server accepts no certificate that is due within minutes, so this one is written to the store.
    let (expired, status) = sign(&request, OffsetDateTime::now_utc() - Duration::hours(2));
    api.merge(REQUESTS, request.name(), status);
    assert_eq!(pod.output().await, expired.trim());
    assert_eq!(mode(&path(&pod, "key")), "640 3000");
    assert!(mounts(path(&pod, "").trim_end_matches('/'))[0].contains(" - tmpfs "));
    pod_reports(&pod, "PodCertificate refresh overdue").await;
    pod_reports(&pod, "PodCertificate expired").await;
    let first_key = fs::read_to_string(path(&pod, "key")).unwrap();
    let second_key = issue(&pod).await;
    assert_ne!(second_key, first_key);
    assert_eq!(requests(&pod).len(), 2);

    // Until the signer answers a restarted kubelet, the pod keeps its files, and its container is restarted.
    kubelet.stop().await;
    *kubelet = Kubelet::start(api);
    pending_request(&pod).await;
    fs::remove_file("/run/out/web").unwrap();
    assert_eq!(pod.output().await, fs::read_to_string(path(&pod, "chain")).unwrap().trim());
    assert_eq!(fs::read_to_string(path(&pod, "key")).unwrap(), second_key);
    assert_ne!(issue(&pod).await, second_key);
    assert_eq!(api.requests(Method::POST, REQUESTS).len(), 5);
    pod.delete().await;
}

async fn a_denied_request_is_final(api: &Api) {
    let source = json!({"signerName": SIGNER, "keyType": "ED25519", "keyPath": "key"});
    let pod = Pod::new(api, "denied", "true", projected(json!([{"podCertificate": source}]))).create();
    let request = pending_request(&pod).await;
    api.merge(REQUESTS, request.name(), json!({"status": {"conditions": condition("Denied")}}));
    pod.is_held_up_by(&format!("PodCertificateRequest default/{} was denied, reason=\"Test\"", request.name())).await;
    pod.is_held_up_by("PodCertificateRequest was permanently denied").await;
    assert!(!exists(&path(&pod, "key")));
    pod.delete().await;
}

async fn a_pod_sees_its_bundles_change(api: &Api) {
    let publish = |name: &str, signer: &str, stage: &str| {
        let (ca, _) = authority();
        let spec = json!({"signerName": signer, "trustBundle": ca});
        api.merge(BUNDLES, name, json!({"metadata": {"labels": {"stage": stage}}, "spec": spec}));
        ca
    };
    let live = json!({"matchLabels": {"stage": "live"}});
    let sources = json!([
        {"clusterTrustBundle": {"name": "roots", "path": "named"}},
        {"clusterTrustBundle": {"signerName": SIGNER, "labelSelector": live, "optional": true, "path": "selected"}},
    ]);
    let script = "cat /tls/named /tls/selected";
    let pod = Pod::new(api, "trusting", script, projected(sources)).create();
    pod.is_held_up_by("ClusterTrustBundle \"roots\" not found").await;
    publish("example.com:pods:next", SIGNER, "next");
    let named = publish("roots", "", "live");
    assert_eq!(pod.output().await, named.trim());

    file_becomes(&pod, "named", &publish("roots", "", "live")).await;
    file_becomes(&pod, "selected", &publish("example.com:pods:live", SIGNER, "live")).await;
    api.delete(BUNDLES, "example.com:pods:live");
    file_becomes(&pod, "selected", "").await;
    pod.delete().await;
}

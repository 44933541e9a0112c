//! PodCertificateRequests and ClusterTrustBundles: who may write what.

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Method, Request};
use http_body_util::BodyExt;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, PublicKeyData, SanType, SigningKey};
use schema::{ObjectExt, time};
use serde_json::{Value, json};

use crate::{PODS, Server, named, pod, soon};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
const ALL_REQUESTS: &str = "/apis/certificates.k8s.io/v1/podcertificaterequests";
const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const SIGNER: &str = "example.com/pods";
const NODE: &str = "system:node:one";

impl Server {
    /// Sends a request as a user, who is a node if the name says so.
    async fn send_as(&self, user: &str, method: Method, path: &str, body: &Value) -> (u16, Value) {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let group = if user.starts_with("system:node:") { "system:nodes" } else { "users" };
        let request = Request::builder().method(method).uri(path).header("content-type", kind);
        let request = request.header("impersonate-user", user).header("impersonate-group", group);
        let response = self.send(request.body(api_client::body(body.to_string())).unwrap()).await;
        let code = response.status().as_u16();
        (code, serde_json::from_slice(&response.into_body().collect().await.unwrap().to_bytes()).unwrap())
    }

    /// Grants a verb in the certificates group, on one object or, without a name, on all.
    async fn permit(&self, user: &str, verb: &str, resource: &str, name: Option<&str>) {
        let rbac = "/apis/rbac.authorization.k8s.io/v1";
        let group = "certificates.k8s.io";
        let names = Vec::from_iter(name);
        let rule = json!({"apiGroups": [group], "resources": [resource], "verbs": [verb], "resourceNames": names});
        let metadata = json!({"generateName": "test-"});
        let role = self.create(&format!("{rbac}/clusterroles"), &json!({"metadata": metadata, "rules": [rule]})).await;
        let binding = json!({
            "metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": role.name()},
            "subjects": [{"kind": "User", "name": user}],
        });
        self.create(&format!("{rbac}/clusterrolebindings"), &binding).await;
        let attributes = json!({"verb": verb, "group": group, "resource": resource, "name": name});
        let review = json!({"spec": {"user": user, "resourceAttributes": attributes}});
        let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        soon(async || self.create(reviews, &review).await["status"]["allowed"] == true).await;
    }
}

#[track_caller]
fn assert_refused((code, status): (u16, Value), expected: u16, text: &str) {
    assert_eq!(code, expected, "{text}: {status}");
    assert!(status.text("/message").contains(text), "{text}: {status}");
}

fn with(mut object: Value, patch: Value) -> Value {
    schema::patch::apply_merge_patch(&mut object, patch).unwrap();
    object
}

fn request(name: &str, key: &KeyPair) -> Value {
    let stub = CertificateParams::default().serialize_request(key).unwrap();
    json!({"metadata": {"name": name}, "spec": {
        "signerName": SIGNER, "podName": "web", "podUID": "1", "serviceAccountName": "web", "serviceAccountUID": "2",
        "nodeName": "one", "nodeUID": "3", "stubPKCS10Request": BASE64_STANDARD.encode(stub.der()),
    }})
}

fn condition(kind: &str) -> Value {
    json!({"type": kind, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"})
}

/// The status that issues a certificate. Its validity and its refresh are in minutes from now.
fn issued(key: &KeyPair, minutes: [i64; 3], names: &[SanType]) -> Value {
    let now = time::now().unix_timestamp();
    let [start, refresh, end] = minutes.map(|minutes| time::Time::from_unix_timestamp(now + minutes * 60).unwrap());
    let mut params = CertificateParams::default();
    params.not_before = start;
    params.not_after = end;
    params.subject_alt_names = names.to_vec();
    json!({"status": {
        "conditions": [condition("Issued")], "certificateChain": params.self_signed(key).unwrap().pem(),
        "notBefore": time::format(start), "beginRefreshAt": time::format(refresh), "notAfter": time::format(end),
    }})
}

#[tokio::test]
async fn a_node_gets_certificates_only_for_its_own_pods() {
    let server = Server::start(|_| {}).await;
    let account = server.create("/api/v1/namespaces/default/serviceaccounts", &named("web")).await;
    let admin = server.create("/api/v1/namespaces/default/serviceaccounts", &named("admin")).await;
    let source = json!({"podCertificate": {"signerName": SIGNER, "keyType": "ED25519", "keyPath": "key"}});
    let volumes = json!([{"name": "v", "projected": {"sources": [source]}}]);
    let mut requests = Vec::new();
    for name in ["one", "two"] {
        let node = server.create("/api/v1/nodes", &named(name)).await;
        let spec = json!({"nodeName": name, "serviceAccountName": "web", "volumes": volumes});
        let pod = server.create(PODS, &with(pod(name), json!({"spec": spec}))).await;
        let spec = json!({
            "podName": name, "podUID": pod.uid(), "nodeName": name, "nodeUID": node.uid(),
            "serviceAccountUID": account.uid(),
        });
        requests.push(with(request(name, &KeyPair::generate().unwrap()), json!({"spec": spec})));
    }
    let [own, foreign] = &requests[..] else { unreachable!() };
    let create = async |request: &Value| server.send_as(NODE, Method::POST, REQUESTS, request).await;
    let read = async |path: &str| server.send_as(NODE, Method::GET, path, &Value::Null).await.0;
    // Admission and the authorizer read from caches.
    soon(async || create(own).await.0 == 201).await;
    soon(async || server.send_as("system:node:two", Method::POST, REQUESTS, foreign).await.0 == 201).await;
    soon(async || read("/api/v1/namespaces/default/serviceaccounts/web").await == 200).await;

    let changed = |spec: Value| with(own.clone(), json!({"metadata": {"name": "other"}, "spec": spec}));
    let foreign = &foreign["spec"];
    for (spec, text) in [
        (foreign.clone(), "which is not the requesting node"),
        (json!({"podName": "two", "podUID": foreign["podUID"]}), "is not running on node"),
        (json!({"podUID": foreign["podUID"]}), "names pod UID"),
        (json!({"nodeUID": foreign["nodeUID"]}), "names node UID"),
        (json!({"serviceAccountName": "admin", "serviceAccountUID": admin.uid()}), "contains serviceAccountName"),
        (json!({"serviceAccountUID": admin.uid()}), "names service account UID"),
        (json!({"signerName": "example.com/other"}), "does not mount a podCertificate projected volume"),
    ] {
        assert_refused(create(&changed(spec)).await, 403, text);
    }
    server.permit(NODE, "request-serviceaccounts-podcertificate-signer", "example.com:other", Some("web")).await;
    assert_eq!(create(&changed(json!({"signerName": "example.com/other"}))).await.0, 201);

    for (path, code) in [
        (format!("{REQUESTS}/one"), 200),
        (format!("{REQUESTS}/two"), 403),
        (ALL_REQUESTS.to_owned(), 403),
        (format!("{ALL_REQUESTS}?fieldSelector=spec.nodeName=one"), 200),
        (format!("{ALL_REQUESTS}?fieldSelector=spec.nodeName=two"), 403),
        (BUNDLES.to_owned(), 200),
    ] {
        assert_eq!(read(&path).await, code, "{path}");
    }
    let denied = json!({"status": {"conditions": [condition("Denied")]}});
    for (method, path) in [(Method::PATCH, "one/status"), (Method::PATCH, "one"), (Method::DELETE, "two")] {
        assert_eq!(server.send_as(NODE, method, &format!("{REQUESTS}/{path}"), &denied).await.0, 403, "{path}");
    }
}

#[tokio::test]
async fn a_request_proves_its_key_and_never_changes() {
    let server = Server::start(|config| config.versions.push(("certificates.k8s.io/v1beta1".into(), true))).await;
    let key = KeyPair::generate().unwrap();
    let valid = request("a", &key);
    let mut forged = BASE64_STANDARD.decode(valid.text("/spec/stubPKCS10Request")).unwrap();
    *forged.last_mut().unwrap() ^= 1;
    for (spec, text) in [
        (json!({"stubPKCS10Request": BASE64_STANDARD.encode(forged)}), "Invalid value: invalid signature"),
        (json!({"stubPKCS10Request": "AAAA"}), "must be a valid PKCS#10 CSR"),
        (json!({"stubPKCS10Request": "AAAA".repeat(4000)}), "may not be more than 10240 bytes"),
        (json!({"stubPKCS10Request": null}), "spec: Invalid value: exactly one of"),
        (json!({"podUID": ""}), "spec.podUID: Invalid value: \"\": must not be empty"),
        (json!({"maxExpirationSeconds": 3599}), "must be in the range [3600, 7862400]"),
        (json!({"signerName": "kubernetes.io/a", "maxExpirationSeconds": 86401}), "[3600, 86400]"),
        (json!({"unverifiedUserAnnotations": {"a": "b"}}), "must be a domain-prefixed key"),
    ] {
        assert_refused(server.post(REQUESTS, &with(valid.clone(), json!({"spec": spec}))).await, 422, text);
    }
    let status = issued(&key, [0, 30, 60], &[]);
    let created = server.create(REQUESTS, &with(valid.clone(), status.clone())).await;
    assert_eq!(created["status"], json!({}));
    assert!(!created["metadata"]["managedFields"].to_string().contains("f:status"), "{created}");
    assert_eq!(created["spec"]["maxExpirationSeconds"], 86400);
    let path = format!("{REQUESTS}/a");
    assert_eq!(server.merge(&path, &status).await.1["status"], json!({}));
    assert_refused(server.merge(&path, &json!({"spec": {"podName": "b"}})).await, 422, "field is immutable");

    // The older form of the proof survives writes through `v1`.
    let older = REQUESTS.replace("v1", "v1beta1");
    let public_key = BASE64_STANDARD.encode(key.subject_public_key_info());
    let with_proof = |uid: &str| {
        let proof = BASE64_STANDARD.encode(key.sign(uid.as_bytes()).unwrap());
        let spec = json!({"stubPKCS10Request": null, "pkixPublicKey": public_key, "proofOfPossession": proof});
        with(request("b", &key), json!({"spec": spec}))
    };
    assert_refused(server.post(&older, &with_proof("other")).await, 422, "could not verify proof-of-possession");
    let created = server.create(&older, &with_proof("1")).await;
    let (_, labelled) = server.merge(&format!("{REQUESTS}/b"), &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(labelled.annotation("certificates.k8s.io/initial-pkix-public-key"), Some(public_key.as_str()));
    let cleared = json!({"metadata": {"annotations": null}});
    assert_refused(server.merge(&format!("{REQUESTS}/b"), &cleared).await, 422, "field is immutable");
    assert_eq!(server.merge(&format!("{REQUESTS}/b/status"), &status).await.0, 200);
    let (_, stored) = server.get(&format!("{older}/b")).await;
    assert_eq!(stored["spec"], created["spec"]);
    assert_eq!(stored["metadata"].get("annotations"), None);
}

#[tokio::test]
async fn only_the_signer_answers_a_request_and_only_once() {
    let server = Server::start(|_| {}).await;
    let key = KeyPair::generate().unwrap();
    server.create(REQUESTS, &request("a", &key)).await;
    let path = format!("{REQUESTS}/a/status");
    let valid = issued(&key, [0, 30, 60], &[]);
    let changed = |status: Value| with(valid.clone(), json!({"status": status}));
    let chain = valid.text("/status/certificateChain");
    let named = |name| issued(&key, [0, 30, 60], &[name]);
    for (status, text) in [
        (issued(&KeyPair::generate().unwrap(), [0, 30, 60], &[]), "was not issued to the requested public key"),
        (issued(&key, [-6, 30, 60], &[]), "within 5 minutes of kube-apiserver's current time"),
        (issued(&key, [0, 30, 59], &[]), "lifetime must be >= 1 hour"),
        (issued(&key, [0, 30, 1441], &[]), "lifetime must be <= spec.maxExpirationSeconds (86400)"),
        (issued(&key, [0, 9, 60], &[]), "at least 10 minutes after status.notBefore"),
        (issued(&key, [0, 51, 60], &[]), "at least 10 minutes before status.notAfter"),
        (named(SanType::DnsName("a..b".try_into().unwrap())), "DNSName should not contain '..'"),
        (named(SanType::Rfc822Name("a@@b".try_into().unwrap())), "should not contain invalid EmailAddress"),
        (changed(json!({"notAfter": "2100-01-01T00:00:00Z"})), "must be set to the NotAfter time"),
        (changed(json!({"beginRefreshAt": null})), "status.beginRefreshAt: Required value"),
        (changed(json!({"certificateChain": "text"})), "must contain at least one certificate"),
        (changed(json!({"certificateChain": format!("{chain}{}", key.serialize_pem())})), "must consist entirely of"),
        (
            changed(json!({"certificateChain": format!("{chain}{}", pki::pem::encode("CERTIFICATE", b"a"))})),
            "intermediate",
        ),
        (changed(json!({"conditions": null})), "status is immutable unless transitioning"),
        (changed(json!({"conditions": [condition("Denied")]})), "non-condition status fields must be empty"),
        (changed(json!({"conditions": [condition("Issued"), condition("Failed")]})), "at most one condition"),
        (changed(json!({"conditions": [condition("Other")]})), "status.conditions.[0].type: Unsupported value"),
    ] {
        assert_refused(server.merge(&path, &status).await, 422, text);
    }

    let sign = async |status: &Value| server.send_as("signer", Method::PATCH, &path, status).await;
    let denied = json!({"status": {"conditions": [condition("Denied")]}});
    server.permit("signer", "patch", "podcertificaterequests/status", None).await;
    server.permit("signer", "sign", "signers", Some("example.com/other")).await;
    for status in [&valid, &denied] {
        assert_refused(sign(status).await, 422, "is not permitted to \"sign\" for signer \"example.com/pods\"");
    }
    server.permit("signer", "sign", "signers", Some("example.com/*")).await;
    let more = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"podName": "b"}});
    let (code, signed) = sign(&with(valid.clone(), more)).await;
    assert_eq!(code, 200, "{signed}");
    assert_eq!(signed.text("/status/certificateChain"), chain);
    assert_eq!(signed["metadata"].get("labels"), None);
    assert_eq!(signed["spec"]["podName"], "web");
    assert_refused(sign(&denied).await, 422, "immutable after PodCertificateRequest is issued");
}

/// What the conformance suite does with a request.
#[tokio::test]
async fn every_kind_of_patch_can_issue_a_request() {
    let server = Server::start(|_| {}).await;
    let key = KeyPair::generate().unwrap();
    let status = issued(&key, [-1, 14, 59], &[SanType::Rfc822Name("a.b@example.com".try_into().unwrap())]);
    let fields = status["status"].as_object().unwrap().iter();
    let operations =
        fields.map(|(name, value)| json!({"op": "add", "path": format!("/status/{name}"), "value": value}));
    let identity =
        json!({"apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest", "metadata": {"name": "a"}});
    let path = format!("{REQUESTS}/a");
    for (kind, patch) in [
        ("json-patch+json", operations.collect()),
        ("merge-patch+json", status.clone()),
        ("strategic-merge-patch+json", status.clone()),
        ("apply-patch+yaml", with(identity, status.clone())),
    ] {
        server.create(REQUESTS, &request("a", &key)).await;
        let target = format!("{path}/status?fieldManager=test");
        let (code, patched) =
            server.ask(Method::PATCH, &target, &format!("application/{kind}"), &patch.to_string()).await;
        assert_eq!(code, 200, "{kind}: {patched}");
        assert_eq!(patched["apiVersion"], "certificates.k8s.io/v1");
        assert!(patched.is_condition_true("Issued"), "{kind}: {patched}");
        let labelled = with(patched, json!({"metadata": {"labels": {"a": "b"}}}));
        assert_eq!(server.ask(Method::PUT, &path, "application/json", &labelled.to_string()).await.0, 200, "{kind}");
        let (_, list) =
            server.get(&format!("{REQUESTS}?fieldSelector=spec.signerName={SIGNER},spec.podName=web")).await;
        assert_eq!(list.items("/items").len(), 1, "{kind}: {list}");
        assert_eq!(server.ask(Method::DELETE, &path, "", "").await.0, 200, "{kind}");
    }
}

#[tokio::test]
async fn a_bundle_holds_distinct_authorities_that_its_signer_attests() {
    let server = Server::start(|_| {}).await;
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    let leaf = params.self_signed(&key).unwrap().pem();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key).unwrap().pem();
    let bundle = |pem: &str| json!({"metadata": {"name": "example.com:pods:a"}, "spec": {"signerName": SIGNER, "trustBundle": pem}});
    for (pem, text) in [
        (String::new(), "at least one trust anchor must be provided"),
        ("-----BEGIN CERTIFICATE-----".to_owned(), "at least one trust anchor must be provided"),
        (format!("{ca}{leaf}"), "entry 1 does not have the CA bit set"),
        (format!("{ca}{ca}"), "duplicate trust anchor (indices [0 1])"),
        (key.serialize_pem(), "entry 0 has bad block type: PRIVATE KEY"),
        (ca.replacen('\n', "\nA: b\n\n", 1), "entry 0 has PEM block headers"),
        (pki::pem::encode("CERTIFICATE", b"a"), "entry 0 does not parse as X.509"),
    ] {
        assert_refused(server.post(BUNDLES, &bundle(&pem)).await, 422, text);
    }
    let valid = bundle(&format!("# A comment.\n{ca}").replace('\n', "\r\n"));
    let path = format!("{BUNDLES}/{}", valid.name());
    for verb in ["create", "patch"] {
        server.permit("user", verb, "clustertrustbundles", None).await;
    }
    assert_refused(server.send_as("user", Method::POST, BUNDLES, &valid).await, 403, "not permitted to attest");
    server.create(BUNDLES, &valid).await;
    let patch = async |patch: &Value| server.send_as("user", Method::PATCH, &path, patch).await.0;
    assert_eq!(patch(&json!({"metadata": {"finalizers": ["example.com/a"]}})).await, 200);
    let changes =
        [bundle(&ca), json!({"metadata": {"labels": {"a": "b"}}}), json!({"metadata": {"annotations": {"a": "b"}}})];
    for change in &changes {
        assert_eq!(patch(change).await, 403, "{change}");
    }
    server.permit("user", "attest", "signers", Some(SIGNER)).await;
    for change in &changes {
        assert_eq!(patch(change).await, 200, "{change}");
    }
}

//! Authorization: no request gets more than its user's permissions allow.

use http::{HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{MAPS, PODS, PROTOBUF, Server, backend, named, pod, soon};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
const NETWORKS: &str = "/apis/rudder.io/v1/podnetworks";

impl Server {
    /// Grants these rules to the user "limited", and waits until the first one takes effect.
    async fn limit(&self, rules: Value) {
        self.create(&format!("{RBAC}/clusterroles"), &json!({"metadata": {"name": "limited"}, "rules": rules})).await;
        let binding = json!({
            "metadata": {"name": "limited"}, "roleRef": {"kind": "ClusterRole", "name": "limited"},
            "subjects": [{"kind": "User", "name": "limited"}],
        });
        self.create(&format!("{RBAC}/clusterrolebindings"), &binding).await;
        let first = |field: &str| &rules[0][field][0];
        let attributes = json!({
            "verb": first("verbs"), "group": first("apiGroups"), "resource": first("resources"),
            "name": first("resourceNames"),
        });
        let review = json!({"spec": {"user": "limited", "resourceAttributes": attributes}});
        soon(async || self.create(REVIEWS, &review).await["status"]["allowed"] == true).await;
    }

    /// Sends a request that impersonates `user`. A node also gets the group `system:nodes`.
    async fn ask_as(&self, user: &[u8], method: Method, path: &str, body: &Value) -> (u16, Value) {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let mut request = Request::builder().method(method).uri(path).header("content-type", kind);
        request = request.header("impersonate-user", HeaderValue::from_bytes(user).unwrap());
        if user.starts_with(b"system:node:") {
            request = request.header("impersonate-group", "system:nodes");
        }
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.send(request.body(api_client::body(body)).unwrap()).await;
        let code = response.status().as_u16();
        (code, serde_json::from_slice(&response.collect().await.unwrap().to_bytes()).unwrap_or_default())
    }

    async fn as_limited(&self, method: Method, path: &str) -> u16 {
        self.ask_as(b"limited", method, path, &Value::Null).await.0
    }
}

#[tokio::test]
async fn an_impersonated_name_need_not_be_ascii() {
    let server = Server::start(|_| {}).await;
    let (code, response) = server.ask_as("jörg".as_bytes(), Method::GET, MAPS, &Value::Null).await;
    assert!(code == 403 && response.text("/message").contains("jörg"), "{response}");
    assert_eq!(server.ask_as(b"j\xf6rg", Method::GET, MAPS, &Value::Null).await.0, 400);
}

#[tokio::test]
async fn reading_verbs_do_not_reach_a_proxy() {
    let server = Server::start(|_| {}).await;
    server.limit(json!([{"verbs": ["list", "watch"], "apiGroups": [""], "resources": ["pods", "pods/proxy"]}])).await;
    server.create(PODS, &pod("a")).await;
    let watch = "/api/v1/watch/namespaces/default/pods";
    for method in [Method::GET, Method::POST, Method::DELETE] {
        assert_eq!(server.as_limited(method, &format!("{watch}/a/proxy/x")).await, 404);
    }
    assert_eq!(server.as_limited(Method::POST, watch).await, 405);
    assert_eq!(server.as_limited(Method::GET, &format!("{PODS}//proxy/x?fieldSelector=metadata.name%3Da")).await, 404);
}

#[tokio::test]
async fn a_rule_for_one_name_covers_only_names_in_the_url() {
    let server = Server::start(|_| {}).await;
    let rbac = ["rbac.authorization.k8s.io"];
    let rules = json!([
        {"verbs": ["list", "deletecollection"], "apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["x"]},
        {"verbs": ["create", "update"], "apiGroups": rbac, "resources": ["clusterroles"]},
        {"verbs": ["escalate"], "apiGroups": rbac, "resources": ["clusterroles"], "resourceNames": ["x"]},
    ]);
    server.limit(rules).await;
    let selected = format!("{MAPS}?fieldSelector=metadata.name%3Dx");
    assert_eq!(server.as_limited(Method::GET, &selected).await, 200);
    assert_eq!(server.as_limited(Method::DELETE, &selected).await, 403);

    let roles = format!("{RBAC}/clusterroles");
    let role = json!({"metadata": {"name": "x"}, "rules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]});
    assert_eq!(server.ask_as(b"limited", Method::POST, &roles, &role).await.0, 403);
    assert_eq!(server.ask_as(b"limited", Method::PUT, &format!("{roles}/x"), &role).await.0, 201);

    // An aggregated server passes on the values of its client's selector.
    let selector = json!({"requirements": [{"key": "a", "operator": "NotIn", "values": ["b,metadata.name=x"]}]});
    let attributes = json!({"verb": "list", "resource": "configmaps", "fieldSelector": selector});
    let review = json!({"spec": {"user": "limited", "resourceAttributes": attributes}});
    assert_eq!(server.create(REVIEWS, &review).await["status"]["allowed"], false);
}

#[tokio::test]
async fn a_local_review_takes_its_namespace_from_the_url() {
    let server = Server::start(|_| {}).await;
    let path = "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews";
    let attributes = json!({"namespace": "default", "verb": "get", "resource": "pods"});
    let mut review = json!({"spec": {"user": "a", "resourceAttributes": attributes}});
    assert_eq!(server.create(path, &review).await.namespace(), "default");
    review["metadata"] = json!({"namespace": "other"});
    assert_eq!(server.post(path, &review).await.0, 400);
}

#[tokio::test]
async fn an_authorization_webhook_receives_only_selectors_that_apply() {
    let (port, ca) = backend::start("localhost", |request| {
        let review: Value = serde_json::from_slice(request.body()).unwrap();
        let allowed = review.text("/spec/resourceAttributes/labelSelector/requirements/0/key") == "team";
        let response =
            json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "status": {"allowed": allowed}});
        Response::new(response.to_string())
    })
    .await;
    let ca = base64::Engine::decode(&base64::prelude::BASE64_STANDARD, ca).ok();
    let webhook = apiserver::AuthorizationWebhook {
        peer: apiserver::Peer { url: format!("https://localhost:{port}"), ca, ..Default::default() },
        version: "v1".to_owned(),
        timeout: std::time::Duration::from_secs(30),
        allowed_for: Default::default(),
        refused_for: Default::default(),
        is_required: true,
        conditions: Vec::new(),
    };
    let server =
        Server::start(|config| config.authorization = vec![apiserver::AuthorizationMode::Webhook(webhook)]).await;
    server.create(MAPS, &named("of-team-b")).await;
    assert_eq!(server.as_limited(Method::GET, &format!("{MAPS}?labelSelector=team%3Da")).await, 200);
    assert_eq!(server.as_limited(Method::GET, &format!("{MAPS}/of-team-b?labelSelector=team%3Da")).await, 403);
}

#[tokio::test]
async fn a_node_cannot_set_its_pod_cidr() {
    let server = Server::start(|config| config.plugins.push(("NodeRestriction".to_owned(), true))).await;
    let as_node = async |method, path: &str, body: Value| server.ask_as(b"system:node:a", method, path, &body).await.0;
    let nodes = "/api/v1/nodes";
    let own = "/api/v1/nodes/a";
    for spec in [json!({"podCIDR": "10.0.0.0/8"}), json!({"podCIDRs": ["10.0.0.0/8"]})] {
        assert_eq!(as_node(Method::POST, nodes, json!({"metadata": {"name": "a"}, "spec": spec})).await, 403);
    }
    let owner = json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "name": "a", "uid": "1"});
    assert_eq!(as_node(Method::POST, nodes, json!({"metadata": {"name": "a", "ownerReferences": [owner]}})).await, 403);
    assert_eq!(as_node(Method::POST, nodes, named("a")).await, 201);
    let range = json!({"spec": {"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.0.0/24"]}});
    assert_eq!(as_node(Method::PATCH, own, range.clone()).await, 403);
    as_node(Method::PATCH, &format!("{own}/status"), range.clone()).await;
    assert_eq!(server.get(own).await.1.text("/spec/podCIDR"), "");
    assert_eq!(server.merge(own, &range).await.0, 200);
    let without_range =
        json!({"metadata": {"name": "a"}, "spec": {"taints": server.get(own).await.1["spec"]["taints"]}});
    assert_eq!(as_node(Method::PUT, &format!("{own}/status"), without_range).await, 200);
    assert_eq!(server.get(own).await.1.text("/spec/podCIDR"), "10.0.0.0/24");
    assert_eq!(as_node(Method::PATCH, own, json!({"metadata": {"labels": {"a": "b"}}})).await, 200);
}

#[tokio::test]
async fn a_csr_cannot_hide_a_group_from_admission() {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};
    let server = Server::start(|_| {}).await;
    let pem = |group: DnValue| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap()
    };
    for (pem, code) in [
        (pem("a".into()), 201),
        (pem(DnValue::BmpString("system:masters".try_into().unwrap())), 403),
        (pem(DnValue::TeletexString("system:masters".try_into().unwrap())), 403),
        (format!(" {}{}", pem("system:masters".into()), pem("a".into())), 422),
    ] {
        let request = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, pem);
        let spec =
            json!({"signerName": "kubernetes.io/kube-apiserver-client", "usages": ["client auth"], "request": request});
        let object = json!({"metadata": {"generateName": "a"}, "spec": spec});
        let (actual, response) = server.post("/apis/certificates.k8s.io/v1/certificatesigningrequests", &object).await;
        assert_eq!(actual, code, "{response}");
    }
}

#[tokio::test]
async fn pod_networks_show_nothing_else_of_pods() {
    let server = Server::start(|_| {}).await;
    server.limit(json!([{"verbs": ["*"], "apiGroups": ["rudder.io"], "resources": ["*"]}])).await;
    let ports = json!([{"name": "http", "containerPort": 80, "protocol": "TCP"}]);
    let container = json!({"name": "c", "image": "hidden", "env": [{"name": "A", "value": "hidden"}], "ports": ports});
    let metadata = json!({"name": "a", "labels": {"app": "web"}, "annotations": {"a": "hidden"}});
    let created = server.create(PODS, &json!({"metadata": metadata, "spec": {"containers": [container]}})).await;

    let (_, list) = server.ask_as(b"limited", Method::GET, NETWORKS, &Value::Null).await;
    let shown = &list["items"][0];
    assert_eq!((shown.uid(), shown.resource_version()), (created.uid(), created.resource_version()));
    assert_eq!((shown.label("app"), &shown["spec"]["containers"][0]["ports"]), (Some("web"), &ports));
    let forms =
        ["Table", "PartialObjectMetadataList"].map(|form| format!("application/json;as={form};g=meta.k8s.io;v=v1"));
    for accept in ["application/json", "application/yaml", PROTOBUF, &forms[0], &forms[1]] {
        let body = server.bytes(&format!("{NETWORKS}?includeObject=Object"), ("accept", accept)).await;
        let body = String::from_utf8_lossy(&body);
        assert!(body.contains("web") && !body.contains("hidden"), "{accept}: {body}");
    }
    let one = "/apis/rudder.io/v1/namespaces/default/podnetworks/a";
    for (method, path, code) in [
        (Method::GET, PODS, 403),
        (Method::GET, &format!("{NETWORKS}?fieldSelector=spec.nodeName%3Dn"), 200),
        (Method::GET, &format!("{NETWORKS}?fieldSelector=spec.serviceAccountName%3Dx"), 400),
        (Method::GET, one, 405),
        (Method::GET, &format!("{one}/log"), 405),
        (Method::DELETE, one, 405),
        (Method::DELETE, NETWORKS, 405),
    ] {
        assert_eq!(server.as_limited(method, path).await, code, "{path}");
    }

    // Events are encoded once for all watchers of a format, so the watcher of full pods reads first.
    let since = format!("?watch=1&resourceVersion={}", created.resource_version());
    let json = ("accept", "application/json");
    let whole = server.open(&format!("{PODS}{since}"), json).await;
    let reduced = server.open(&format!("{NETWORKS}{since}"), json).await;
    server.merge(&format!("{PODS}/a"), &json!({"metadata": {"annotations": {"b": "hidden"}}})).await;
    server.merge(&format!("{PODS}/a"), &json!({"metadata": {"labels": {"app": "db"}}})).await;
    assert!(crate::first_event(whole).await.to_string().contains("hidden"));
    let event = crate::first_event(reduced).await;
    assert!(event["object"].label("app") == Some("db") && !event.to_string().contains("hidden"), "{event}");
}

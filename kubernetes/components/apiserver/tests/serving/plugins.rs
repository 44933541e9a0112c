//! Admission plugin configuration.

use bytes::Bytes;
use http::{Request, Response};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{MAPS, PODS, Server, backend, named, pod, soon};

const VERSION: &str = "apiserver.config.k8s.io/v1";

async fn with(plugin: &str, settings: Value) -> Server {
    let file = tempfile::NamedTempFile::new().unwrap();
    let plugins = json!([{"name": plugin, "configuration": settings}]);
    let all = json!({"apiVersion": VERSION, "kind": "AdmissionConfiguration", "plugins": plugins});
    std::fs::write(&file, all.to_string()).unwrap();
    Server::start(|config| {
        config.admission_file = Some(file.path().into());
        config.plugins.push((plugin.to_owned(), true));
    })
    .await
}

#[tokio::test]
async fn a_flood_of_events_is_refused() {
    let version = "eventratelimit.admission.k8s.io/v1alpha1";
    let limit = json!({"type": "Namespace", "qps": 1, "burst": 1});
    let server =
        with("EventRateLimit", json!({"apiVersion": version, "kind": "Configuration", "limits": [limit]})).await;
    let path = "/api/v1/namespaces/default/events";
    let event = json!({"metadata": {"generateName": "e"}});
    server.create(path, &event).await;
    let denial = "Too many requests: limit reached on type Namespace for key default";
    soon(async || server.post(path, &event).await.1["message"] == denial).await;
    server.create(MAPS, &named("a")).await;
}

#[tokio::test]
async fn pods_get_the_default_node_selector_and_no_other_than_allowed() {
    let selectors = json!({"clusterDefaultNodeSelector": "pool=a", "default": "pool=a, disk=ssd"});
    let server = with("PodNodeSelector", json!({"podNodeSelectorPluginConfig": selectors})).await;
    assert_eq!(server.create(PODS, &pod("a")).await["spec"]["nodeSelector"], json!({"pool": "a"}));
    for (key, value, code) in [("pool", "b", 403), ("disk", "slow", 403), ("disk", "ssd", 201)] {
        let mut pod = pod("b");
        pod["spec"]["nodeSelector"] = json!({key: value});
        assert_eq!(server.post(PODS, &pod).await.0, code, "{key}={value}");
    }
}

#[tokio::test]
async fn limited_resources_need_a_covering_quota() {
    let scopes = json!([{"scopeName": "PriorityClass", "operator": "In", "values": ["system-node-critical"]}]);
    let limited = json!([{"resource": "pods", "matchScopes": scopes, "matchContains": ["requests.cpu"]}]);
    let settings = json!({"apiVersion": VERSION, "kind": "ResourceQuotaConfiguration", "limitedResources": limited});
    let server = with("ResourceQuota", settings).await;
    server.create(PODS, &pod("plain")).await;
    let mut hungry = pod("hungry");
    let mut critical = pod("critical");
    hungry["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": 1}});
    critical["spec"]["priorityClassName"] = "system-node-critical".into();
    assert!(server.post(PODS, &hungry).await.1.text("/message").ends_with("quota to consume: requests.cpu"));
    let denial = server.post(PODS, &critical).await.1;
    assert!(denial.text("/message").ends_with("these scopes: [{PriorityClass In [system-node-critical]}]"), "{denial}");
    let quota = json!({"metadata": {"name": "q"}, "spec": {"scopeSelector": {"matchExpressions": scopes}}});
    server.create("/api/v1/namespaces/default/resourcequotas", &quota).await;
    soon(async || server.post(PODS, &critical).await.0 == 201).await;
}

/// Denies the request, with the credentials that it received as the message.
fn echo(request: Request<Bytes>) -> Response<String> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    let status = json!({"message": format!("{:?}", request.headers().get("authorization"))});
    review["response"] = json!({"uid": review["request"]["uid"], "allowed": false, "status": status});
    Response::new(review.to_string())
}

/// Registers a webhook with this `clientConfig`, and returns its denial message for a ConfigMap.
async fn denial_message(server: &Server, client: Value) -> String {
    let hook = json!({
        "name": "a.b.example", "clientConfig": client, "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
    });
    let all = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    server.create(all, &json!({"metadata": {"name": "a"}, "webhooks": [hook]})).await;
    soon(async || server.post(&format!("{MAPS}?dryRun=All"), &named("a")).await.0 != 201).await;
    server.post(MAPS, &named("a")).await.1.text("/message").to_owned()
}

#[tokio::test]
async fn a_webhook_receives_the_credentials_for_its_host() {
    let (port, bundle) = backend::start("localhost", echo).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let user = |name: &str, token: &str| json!({"name": name, "user": {"token": token}});
    let users = [user("*", "any"), user("localhost", "usual"), user(&format!("localhost:{port}"), "own")];
    std::fs::write(&file, json!({"users": users}).to_string()).unwrap();
    let settings =
        json!({"apiVersion": VERSION, "kind": "WebhookAdmissionConfiguration", "kubeConfigFile": file.path()});
    let server = with("ValidatingAdmissionWebhook", settings).await;
    let message =
        denial_message(&server, json!({"url": format!("https://localhost:{port}"), "caBundle": bundle})).await;
    assert!(message.contains("Bearer own"), "{message}");
}

#[tokio::test]
async fn a_webhook_is_reached_by_its_endpoint_or_its_external_name() {
    let (port, bundle) = backend::start("a.default.svc", echo).await;
    for is_external in [false, true] {
        let mut urls = Vec::new();
        let server = Server::start(|config| {
            urls.clone_from(&config.store);
            config.webhook_route = apiserver::Route::Endpoint;
        });
        let server = server.await;
        let mut service = json!({"namespace": "default", "name": "a"});
        if is_external {
            let external = json!({"metadata": service, "spec": {"type": "ExternalName", "externalName": "localhost"}});
            server.create("/api/v1/namespaces/default/services", &external).await;
            service["port"] = port.into();
        } else {
            backend::behind_service(&server, urls, port).await;
        }
        let message = denial_message(&server, json!({"service": service, "caBundle": bundle})).await;
        assert!(message.ends_with("denied the request: None"), "{message}");
    }
}

/// Denies the request, with the replica's name and the `Host` header as the message.
fn replica(name: &str, request: Request<Bytes>) -> Response<String> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    let status = json!({"message": format!("{name} of {}", request.headers()["host"].to_str().unwrap())});
    review["response"] = json!({"uid": review["request"]["uid"], "allowed": false, "status": status});
    Response::new(review.to_string())
}

#[tokio::test]
async fn each_call_of_a_webhook_picks_an_endpoint_even_if_a_connection_is_idle() {
    let identity = crate::connections::identity("a.default.svc");
    let (first, bundle) = backend::start_as(identity.clone(), |request| replica("first", request)).await;
    let (second, _) = backend::start_as(identity, |request| replica("second", request)).await;
    let mut urls = Vec::new();
    let server = Server::start(|config| {
        urls.clone_from(&config.store);
        config.webhook_route = apiserver::Route::Endpoint;
    });
    let server = server.await;
    backend::behind_service(&server, urls.clone(), first).await;
    let client = json!({"service": {"namespace": "default", "name": "a"}, "caBundle": bundle});
    let message = denial_message(&server, client).await;
    assert!(message.ends_with("first of a.default.svc:443"), "{message}");
    let call = async || server.post(MAPS, &named("a")).await.1.text("/message").to_owned();
    backend::set_endpoints(urls.clone(), &[second]).await;
    let message = call().await;
    assert!(message.contains("second of"), "{message}");
    backend::set_endpoints(urls, &[first, second]).await;
    soon(async || call().await.contains("first of")).await;
    soon(async || call().await.contains("second of")).await;
}

#[tokio::test]
async fn namespace_exists_lets_a_namespace_be_created() {
    with("NamespaceExists", Value::Null).await.create("/api/v1/namespaces", &named("new")).await;
}

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

/// The warnings for a write that succeeds.
async fn warnings(server: &Server, method: &str, path: &str, object: &Value) -> Vec<String> {
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    let response = server.send(request.body(api_client::body(object.to_string())).unwrap()).await;
    assert!(response.status().is_success(), "{}", response.status());
    response.headers().get_all("warning").iter().map(|warning| warning.to_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_token_request_is_checked_and_completed_before_validating_admission() {
    let server = Server::start(|config| {
        config.service_accounts = Some(apiserver::ServiceAccounts {
            issuers: vec!["https://issuer.example".to_owned()],
            signing_key: rcgen::KeyPair::generate().unwrap().serialize_pem().into_bytes(),
            longest: Some(std::time::Duration::from_secs(7200)),
            ..Default::default()
        });
    })
    .await;
    server.create("/api/v1/namespaces/default/serviceaccounts", &named("a")).await;
    let path = "/api/v1/namespaces/default/serviceaccounts/a/token";
    assert_eq!(server.post(path, &json!({"metadata": {"namespace": "other"}, "spec": {}})).await.0, 400);
    let lasting = |seconds: u32| json!({"spec": {"expirationSeconds": seconds}});
    assert_eq!(warnings(&server, "POST", path, &lasting(7200)).await, [""; 0]);
    let found = warnings(&server, "POST", path, &lasting(7800)).await;
    assert_eq!(found, [r#"299 - "requested expiration of 7800 seconds shortened to 7200 seconds""#]);

    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["serviceaccounts/token"]});
    let expression = "object.spec.audiences == ['https://issuer.example'] && object.metadata.name == 'a' \
                      && has(object.metadata.uid)";
    let policy = json!({"metadata": {"name": "audiences"}, "spec": {
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}],
    }});
    server.create("/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies", &policy).await;
    let spec = json!({"policyName": "audiences", "validationActions": ["Deny"]});
    let binding = json!({"metadata": {"name": "audiences"}, "spec": spec});
    server.create("/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings", &binding).await;
    soon(async || server.post(path, &json!({"spec": {"audiences": ["other"]}})).await.0 == 422).await;
    server.create(path, &json!({"spec": {}})).await;
}

#[tokio::test]
async fn static_names_are_reserved_and_rules_for_reviews_get_a_warning() {
    let mut urls = Vec::new();
    let before = Server::start(|config| {
        urls.clone_from(&config.store);
        let gates = ["ManifestBasedAdmissionControlConfig", "ExcludeAdmissionWebhookVirtualResources"];
        config.features = gates.map(|gate| (gate.to_owned(), false)).into();
    });
    let before = before.await;
    let rule = |resource: &str| json!({"apiGroups": ["authentication.k8s.io"], "apiVersions": ["*"], "operations": ["*"], "resources": [resource]});
    let hook = json!({
        "name": "a.b.example", "clientConfig": {"service": {"namespace": "default", "name": "a"}}, "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "rules": [rule("*"), rule("tokenreviews")],
    });
    let configuration = json!({"metadata": {"name": "a.static.k8s.io"}, "webhooks": [hook]});
    let found = warnings(&before, "POST", CONFIGURATIONS, &configuration).await;
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].contains("are reserved for static manifest-based configurations"), "{found:?}");

    let server = Server::start(|config| config.store = urls).await;
    let (code, status) = server.post(CONFIGURATIONS, &named("b.static.k8s.io")).await;
    assert_eq!(code, 422);
    assert!(status.text("/message").contains("are reserved for static manifest-based configurations"), "{status}");
    let path = format!("{CONFIGURATIONS}/a.static.k8s.io");
    let found = warnings(&server, "PUT", &path, &server.get(&path).await.1).await;
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[1].contains("webhooks[0].rules[1]: tokenreviews.authentication.k8s.io is excluded"), "{found:?}");
    server.create("/apis/authentication.k8s.io/v1/tokenreviews", &json!({"spec": {"token": "a"}})).await;
    assert_eq!(server.ask(http::Method::DELETE, &path, "", "").await.0, 200);
}

//! Fields that need more than the permission to write their object.

use http::{Method, Request};
use serde_json::{Value, json};

use crate::{Server, soon};

const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";

impl Server {
    /// Grants the tenant a verb on a resource in any API group.
    pub async fn grant(&self, verb: &str, resource: &str) {
        let rbac = "/apis/rbac.authorization.k8s.io/v1";
        let name = format!("{verb}-{resource}").replace('/', "-");
        let rules = json!([{"apiGroups": ["*"], "resources": [resource], "verbs": [verb]}]);
        self.create(&format!("{rbac}/clusterroles"), &json!({"metadata": {"name": name}, "rules": rules})).await;
        let binding = json!({
            "metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": "tenant"}],
        });
        self.create(&format!("{rbac}/clusterrolebindings"), &binding).await;
        let review = json!({"spec": {"user": "tenant", "resourceAttributes": {"verb": verb, "resource": resource}}});
        let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        soon(async || self.create(reviews, &review).await["status"]["allowed"] == true).await;
    }

    pub async fn as_tenant(&self, method: Method, path: &str, body: &Value) -> u16 {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(path).header("content-type", kind);
        let request = request.header("impersonate-user", "tenant").body(api_client::body(body.to_string()));
        self.send(request.unwrap()).await.status().as_u16()
    }
}

fn claim(is_admin: bool) -> Value {
    let request = json!({"name": "r", "exactly": {"deviceClassName": "c", "adminAccess": is_admin}});
    json!({"metadata": {"name": "a"}, "spec": {"devices": {"requests": [request]}}})
}

#[tokio::test]
async fn admin_access_to_devices_needs_a_namespace_for_it() {
    let server = Server::start(|_| {}).await;
    let template = json!({"metadata": {"name": "a"}, "spec": {"spec": claim(true)["spec"]}});
    for (label, code) in [("no", 422), ("true", 201)] {
        let labelled = json!({"metadata": {"labels": {"resource.kubernetes.io/admin-access": label}}});
        server.merge("/api/v1/namespaces/default", &labelled).await;
        assert_eq!(server.post(CLAIMS, &claim(true)).await.0, code);
        assert_eq!(server.post(&CLAIMS.replace("claims", "claimtemplates"), &template).await.0, code);
    }
}

#[tokio::test]
async fn claim_allocation_and_device_status_need_separate_permissions() {
    let server = Server::start(|_| {}).await;
    server.create(CLAIMS, &claim(false)).await;
    server.grant("patch", "resourceclaims/status").await;
    let path = format!("{CLAIMS}/a/status");
    let write = async |status: &Value| server.as_tenant(Method::PATCH, &path, &json!({"status": status})).await;
    let device = json!({"request": "r", "driver": "d.example", "pool": "p", "device": "d"});
    for (status, verb, resource) in [
        (json!({"allocation": {"devices": {"results": [device]}}}), "patch", "resourceclaims/binding"),
        (json!({"devices": [device]}), "arbitrary-node:patch", "resourceclaims/driver"),
    ] {
        assert_eq!(write(&status).await, 422);
        server.grant(verb, resource).await;
        assert_eq!(write(&status).await, 200);
    }
    assert_eq!(write(&json!({"allocation": null})).await, 200);
    assert_eq!(server.get(&path).await.1["status"], json!({}));
}

#[tokio::test]
async fn a_missing_permission_is_reported_with_the_other_errors_of_a_claim() {
    let server = Server::start(|_| {}).await;
    let mut invalid = claim(true);
    invalid["spec"]["devices"]["requests"][0]["name"] = "-".into();
    let (_, status) = server.post(CLAIMS, &invalid).await;
    let causes = &status["details"]["causes"];
    assert_eq!(causes[0]["field"], "spec.devices.requests[0].adminAccess", "{status}");
    assert_eq!(causes[1]["field"], "spec.devices.requests[0].name", "{status}");
}

#[tokio::test]
async fn a_policy_gets_only_parameters_that_its_author_may_read() {
    let server = Server::start(|_| {}).await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    let policy = json!({
        "paramKind": {"apiVersion": "v1", "kind": "Secret"}, "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "true"}],
    });
    let reference = json!({"name": "s", "namespace": "kube-system", "parameterNotFoundAction": "Allow"});
    let binding = json!({"policyName": "a", "paramRef": reference, "validationActions": ["Deny"]});
    let both = [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)];
    let create = async |resource: &str, spec: &Value| {
        let path = format!("/apis/admissionregistration.k8s.io/v1/{resource}");
        server.as_tenant(Method::POST, &path, &json!({"metadata": {"name": "a"}, "spec": spec})).await
    };
    for (resource, spec) in &both {
        server.grant("create", resource).await;
        assert_eq!(create(resource, spec).await, 422);
    }
    server.grant("get", "secrets").await;
    for (resource, spec) in &both {
        assert_eq!(create(resource, spec).await, 201);
    }
}

#[tokio::test]
async fn an_editor_operates_a_privileged_workload_but_does_not_change_it() {
    const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
    let server = Server::start(|config| config.plugins.push(("PodSecurityByAuthor".to_owned(), true))).await;
    let binding = json!({
        "metadata": {"name": "tenant"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "tenant"}],
    });
    server.create("/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings", &binding).await;
    soon(async || server.as_tenant(Method::GET, DEPLOYMENTS, &json!({})).await == 200).await;
    let labels = json!({"app": "a"});
    let spec = json!({"hostPID": true, "containers": [{"name": "c", "image": "i"}]});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}});
    let deployment = json!({"metadata": {"name": "a"}, "spec": spec});
    for query in ["", "?dryRun=All"] {
        assert_eq!(server.as_tenant(Method::POST, &format!("{DEPLOYMENTS}{query}"), &deployment).await, 403);
    }
    server.create(DEPLOYMENTS, &deployment).await;
    let path = format!("{DEPLOYMENTS}/a");
    let template = |template: Value| json!({"spec": {"template": template}});
    for (subresource, patch, code) in [
        ("/scale", json!({"spec": {"replicas": 2}}), 200),
        ("", json!({"metadata": {"labels": labels, "finalizers": ["example.com/a"]}, "spec": {"replicas": 3}}), 200),
        ("", template(json!({"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "now"}}})), 200),
        ("", template(json!({"spec": {"containers": [{"name": "c", "image": "other"}]}})), 403),
        ("", template(json!({"spec": {"hostPID": false, "containers": [{"name": "c", "image": "other"}]}})), 200),
        ("", template(json!({"spec": {"hostPID": true}})), 403),
    ] {
        assert_eq!(server.as_tenant(Method::PATCH, &format!("{path}{subresource}"), &patch).await, code, "{patch}");
    }
    let label = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "privileged"}}});
    assert_eq!(server.as_tenant(Method::PATCH, "/api/v1/namespaces/default", &label).await, 403);
    assert_eq!(server.merge("/api/v1/namespaces/default", &label).await.0, 200);
    soon(async || server.as_tenant(Method::PUT, &path, &deployment).await == 200).await;
}

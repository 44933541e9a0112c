//! Authorization and admission of subresources, and their configuration.

use http::Method;
use schema::ObjectExt;
use serde_json::json;

use crate::{PODS, Server, pod, soon};

#[tokio::test]
async fn get_permission_does_not_allow_exec_attach_or_port_forward() {
    let server = Server::start(|_| {}).await;
    server.create(PODS, &pod("a")).await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let metadata = json!({"name": "reader"});
    let rules = json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["get"]}]);
    server.create(&format!("{rbac}/clusterroles"), &json!({"metadata": metadata, "rules": rules})).await;
    let binding = json!({
        "metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": "reader"},
        "subjects": [{"kind": "User", "name": "reader"}],
    });
    server.create(&format!("{rbac}/clusterrolebindings"), &binding).await;
    let code = async |path: &str| server.open(&format!("{PODS}/{path}"), ("impersonate-user", "reader")).await.status();
    soon(async || code("a").await == 200).await;
    for stream in ["a/exec", "a/attach", "a/portforward"] {
        assert_eq!(code(stream).await, 403, "{stream}");
    }
}

#[tokio::test]
async fn namespace_permissions_do_not_cover_cluster_scoped_objects() {
    let server = Server::start(|_| {}).await;
    let binding = json!({
        "metadata": {"name": "tenant"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "tenant"}],
    });
    server.create("/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings", &binding).await;
    let code = async |path: &str| server.open(path, ("impersonate-user", "tenant")).await.status();
    soon(async || code(PODS).await == 200).await;
    for (path, expected) in [
        ("/api/v1/nodes", 403),
        ("/api/v1/namespaces/default", 200),
        ("/api/v1/namespaces/default/nodes", 404),
        ("/api/v1/namespaces/default/namespaces/kube-system", 404),
        ("/apis/rbac.authorization.k8s.io/v1/namespaces/default/clusterrolebindings/cluster-admin", 404),
    ] {
        assert_eq!(code(path).await, expected, "{path}");
    }
    // Otherwise, permission to create one named object would allow creating any object.
    assert_eq!(server.post(&format!("{PODS}/a"), &pod("b")).await.0, 405);
}

#[tokio::test]
async fn a_binding_copies_the_nodes_topology_labels() {
    let server = Server::start(|_| {}).await;
    let labels = json!({"topology.kubernetes.io/zone": "north"});
    server.create("/api/v1/nodes", &json!({"metadata": {"name": "n", "labels": labels}})).await;
    // Upstream does not copy the labels through the legacy `bindings` resource either.
    for (name, path, labels) in [("a", "pods/a/binding", labels), ("b", "bindings", json!(null))] {
        server.create(PODS, &pod(name)).await;
        let binding = json!({"metadata": {"name": name}, "target": {"kind": "Node", "name": "n"}});
        server.create(&format!("/api/v1/namespaces/default/{path}"), &binding).await;
        let bound = server.get(&format!("{PODS}/{name}")).await.1;
        assert_eq!((bound.text("/spec/nodeName"), &bound["metadata"]["labels"]), ("n", &labels));
    }
}

#[tokio::test]
async fn a_policy_applies_to_the_scale_subresource() {
    let server = Server::start(|_| {}).await;
    let all = "/api/v1/namespaces/default/replicationcontrollers";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("")["spec"]});
    server.create(all, &json!({"metadata": {"name": "a"}, "spec": {"template": template}})).await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let metadata = json!({"name": "few"});
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["*/scale"]});
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.kind == 'Scale' && object.spec.replicas < 5"}],
    });
    server.create(&format!("{group}/validatingadmissionpolicies"), &json!({"metadata": metadata, "spec": spec})).await;
    let binding = json!({"metadata": metadata, "spec": {"policyName": "few", "validationActions": ["Deny"]}});
    server.create(&format!("{group}/validatingadmissionpolicybindings"), &binding).await;
    let scale = async |query: &str, replicas: i64| {
        server.merge(&format!("{all}/a/scale?{query}"), &json!({"spec": {"replicas": replicas}})).await.0
    };
    soon(async || scale("dryRun=All", 9).await == 422).await;
    assert_eq!(scale("", 4).await, 200);
    assert_eq!(server.merge(&format!("{all}/a/scale"), &json!({"spec": {"replicas": "1"}})).await.0, 422);
    assert_eq!(
        server.merge(&format!("{all}/a"), &json!({"metadata": {"uid": "other"}, "spec": {"replicas": 1}})).await.0,
        422
    );
    let scaled = server.get(&format!("{all}/a")).await.1;
    assert_eq!((scaled.int("/spec/replicas"), scaled.int("/metadata/generation")), (Some(4), Some(2)));
    assert!(scaled.items("/metadata/managedFields").iter().any(|owner| owner["subresource"] == "scale"));
}

#[tokio::test]
async fn pod_security_has_defaults_and_exemptions() {
    let directory = tempfile::tempdir().unwrap();
    let all = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{name: PodSecurity, path: own}]";
    let own = "apiVersion: pod-security.admission.config.k8s.io/v1\r\nkind: PodSecurityConfiguration\r\n\
               defaults: {enforce: restricted, enforce-version: v1.30}\r\nexemptions: {namespaces: [kube-system]}";
    std::fs::write(directory.path().join("all"), all).unwrap();
    std::fs::write(directory.path().join("own"), own).unwrap();
    let server = Server::start(|config| config.admission_file = Some(directory.path().join("all"))).await;
    let (code, denial) = server.post(PODS, &pod("a")).await;
    assert!(code == 403 && denial.text("/message").contains("restricted:v1.30"), "{denial}");
    server.create("/api/v1/namespaces/kube-system/pods", &pod("a")).await;
    let unused = r#"pod_security_exemptions_total{request_operation="update",resource="controller",subresource=""}"#;
    assert!(server.get("/metrics").await.1.text("").contains(unused));
}

#[tokio::test]
async fn pod_level_resize_requires_the_declared_node_feature() {
    let server = Server::start(|_| {}).await;
    let cpus = |count: u8| json!({"requests": {"cpu": count}});
    for (name, features, code) in [("old", vec![], 403), ("new", vec!["InPlacePodLevelResourcesVerticalScaling"], 200)]
    {
        let status = json!({"capacity": {"cpu": 4}, "declaredFeatures": features});
        server.create("/api/v1/nodes", &json!({"metadata": {"name": name}, "status": status})).await;
        let mut bound = pod(name);
        (bound["spec"]["nodeName"], bound["spec"]["resources"]) = (name.into(), cpus(1));
        server.create(PODS, &bound).await;
        let response = server.merge(&format!("{PODS}/{name}/resize"), &json!({"spec": {"resources": cpus(2)}})).await;
        assert_eq!(response.0, code, "{}", response.1);
    }
}

#[tokio::test]
async fn gated_fields_are_dropped_from_templates_old_versions_and_token_requests() {
    let server = Server::start(|config| {
        config.versions.push(("resource.k8s.io/v1beta1".to_owned(), true));
        config.service_accounts = Some(apiserver::ServiceAccounts {
            issuers: vec!["https://issuer.example".to_owned()],
            signing_key: rcgen::KeyPair::generate().unwrap().serialize_pem().into_bytes(),
            ..Default::default()
        });
    })
    .await;
    let mut spec = pod("a")["spec"].clone();
    spec["volumes"] = json!([{"name": "v", "emptyDir": {"mode": 448}}]);
    let template = json!({"metadata": {"name": "a"}, "template": {"spec": spec}});
    let template = server.create("/api/v1/namespaces/default/podtemplates", &template).await;
    assert_eq!(template["template"]["spec"]["volumes"][0]["emptyDir"], json!({}));

    let request =
        json!({"name": "r", "deviceClassName": "c", "derivedAttributes": [{"name": "a/b", "expression": "1"}]});
    let claim = json!({"metadata": {"name": "a"}, "spec": {"devices": {"requests": [request]}}});
    let claim = server.create("/apis/resource.k8s.io/v1beta1/namespaces/default/resourceclaims", &claim).await;
    assert!(!claim["spec"].to_string().contains("derivedAttributes"), "{claim}");

    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    server.create(accounts, &json!({"metadata": {"name": "a"}})).await;
    let token = server.create(&format!("{accounts}/a/token"), &json!({"spec": {"attestations": {"a": ["b"]}}})).await;
    assert_eq!(token["spec"].get("attestations"), None);
}

#[tokio::test]
async fn a_gated_field_needs_its_gate_or_an_object_that_has_it() {
    let mut store = Vec::new();
    let with = Server::start(|config| {
        config.features.push(("GenericWorkload".to_owned(), true));
        store.clone_from(&config.store);
    })
    .await;
    let without = Server::start(|config| config.store = store).await;
    for (server, name, kept) in [(&with, "a", "g"), (&without, "b", "")] {
        let mut grouped = pod(name);
        grouped["spec"]["schedulingGroup"] = json!({"podGroupName": "g"});
        server.create(PODS, &grouped).await;
        let (code, changed) =
            without.merge(&format!("{PODS}/{name}"), &json!({"metadata": {"labels": {"a": "b"}}})).await;
        assert_eq!((code, changed.text("/spec/schedulingGroup/podGroupName")), (200, kept));
    }
}

#[tokio::test]
async fn system_priority_classes_and_mandatory_flow_control_objects_are_protected() {
    let server = Server::start(|_| {}).await;
    let class = "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical";
    assert_eq!(server.ask(http::Method::DELETE, class, "", "").await.0, 403);
    for (path, spec) in [
        ("flowschemas/exempt", json!({"rules": null})),
        ("flowschemas/catch-all", json!({"rules": null})),
        ("prioritylevelconfigurations/catch-all", json!({"limited": {"nominalConcurrencyShares": 1}})),
    ] {
        let path = format!("/apis/flowcontrol.apiserver.k8s.io/v1/{path}");
        soon(async || server.merge(&path, &json!({"metadata": {"labels": {"a": "b"}}})).await.0 == 200).await;
        assert_eq!(server.merge(&path, &json!({"spec": spec})).await.0, 422, "{path}");
    }
}

#[tokio::test]
async fn deleted_defaults_of_flow_control_can_be_replaced_or_come_back() {
    let server = Server::start(|_| {}).await;
    let flow = "/apis/flowcontrol.apiserver.k8s.io/v1";
    // The condition shows that the server follows these objects.
    let exempt = format!("{flow}/flowschemas/exempt");
    soon(async || server.get(&exempt).await.1.condition("Dangling").is_some()).await;
    let [schemas, levels] = ["flowschemas", "prioritylevelconfigurations"].map(|plural| format!("{flow}/{plural}"));
    let count = async |all: &str| server.get(all).await.1.items("/items").len();
    let defaults = (count(&schemas).await, count(&levels).await);
    assert_eq!(server.ask(Method::DELETE, &format!("{schemas}/probes"), "", "").await.0, 200);
    // The first one's condition shows that the server has seen the deletion.
    for name in ["other", "probes"] {
        let spec = json!({"priorityLevelConfiguration": {"name": "catch-all"}});
        let (code, _) = server.post(&schemas, &json!({"metadata": {"name": name}, "spec": spec})).await;
        assert_eq!(code, 201, "{name}");
        soon(async || server.get(&format!("{schemas}/{name}")).await.1.condition("Dangling").is_some()).await;
    }
    for all in [&schemas, &levels] {
        assert_eq!(server.ask(Method::DELETE, all, "", "").await.0, 200);
    }
    soon(async || {
        // The wait is too long for polling without a pause.
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        (count(&schemas).await, count(&levels).await) == defaults
    })
    .await;
}

#[tokio::test]
async fn deleting_all_priority_classes_leaves_those_of_the_system() {
    let server = Server::start(|_| {}).await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    server.create(classes, &json!({"metadata": {"name": "z"}, "value": 1})).await;
    assert_eq!(server.ask(Method::DELETE, classes, "", "").await.0, 200);
    let left = server.get(classes).await.1;
    let names: Vec<&str> = left.items("/items").iter().map(ObjectExt::name).collect();
    assert_eq!(names, ["system-cluster-critical", "system-node-critical"]);
}

use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use serde_json::json;

use super::*;
use crate::{
    api::{Attributes, RequestInfo, Verb},
    authorization::Authorizer,
    config::{AuthorizationMode, AuthorizationWebhook},
    testing::{FakeView, MockServer},
};

fn user(name: &str, groups: &[&str]) -> User {
    User { name: name.to_owned(), groups: groups.iter().map(|group| (*group).to_owned()).collect(), ..User::default() }
}

fn role(name: &str, verbs: &[&str], resource: &str) -> Object {
    json!({"metadata": {"name": name}, "rules": [{"verbs": verbs, "apiGroups": [""], "resources": [resource]}]})
}

fn binding(namespace: &str, name: &str, role: &str, kind: &str, who: &str) -> Object {
    json!({
        "metadata": {"name": name, "namespace": namespace},
        "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [{"kind": kind, "name": who}],
    })
}

async fn eventually(authorizer: &Authorizer, user: &User, action: &Action<'_>, allowed: bool) -> Decision {
    // No event signals that the informer cache has seen a change, so poll for at least ten seconds.
    for _ in 0..10_000 {
        let decision = authorizer.authorize(user, action).await;
        if decision.allowed == allowed {
            return decision;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    panic!("{action:?} of {user:?} never came to be {allowed}");
}

#[tokio::test]
async fn permissions_follow_roles_and_bindings() {
    let memory = FakeView::new();
    memory.put("clusterroles.rbac.authorization.k8s.io", role("reader", &["get", "list"], "pods"));
    memory.put("rolebindings.rbac.authorization.k8s.io", binding("a", "read", "reader", "ServiceAccount", "default"));
    let authorizer = Authorizer::new(memory.clone());
    let account = user("system:serviceaccount:a:default", &[]);
    let alice = user("alice", &["developers"]);
    let list = Action { verb: "list", resource: "pods", namespace: "a", ..Action::default() };
    let decision = authorizer.authorize(&account, &list).await;
    assert_eq!(
        decision.reason,
        r#"RBAC: allowed by RoleBinding "read/a" of ClusterRole "reader" to ServiceAccount "default/a""#
    );
    assert!(!authorizer.authorize(&account, &Action { namespace: "b", ..list }).await.allowed);
    assert!(!authorizer.authorize(&alice, &list).await.allowed);

    memory.put(
        "clusterrolebindings.rbac.authorization.k8s.io",
        binding("", "developers", "reader", "Group", "developers"),
    );
    let decision = eventually(&authorizer, &alice, &Action { namespace: "b", ..list }, true).await;
    assert!(
        decision.reason.ends_with(r#"ClusterRoleBinding "developers" of ClusterRole "reader" to Group "developers""#)
    );
    memory.remove("clusterrolebindings.rbac.authorization.k8s.io", "", "developers");
    eventually(&authorizer, &alice, &list, false).await;
}

#[tokio::test]
async fn privilege_escalation_is_rejected() {
    let memory = FakeView::new();
    memory.put("clusterroles.rbac.authorization.k8s.io", role("reader", &["get"], "pods"));
    memory.put("clusterroles.rbac.authorization.k8s.io", role("writer", &["get", "update"], "pods"));
    memory.put("clusterrolebindings.rbac.authorization.k8s.io", binding("", "a", "reader", "User", "alice"));
    let authorizer = Authorizer::new(memory.clone());
    let write = |resource: &str, object: Object, who: User| {
        let created = Attributes::creating(&format!("{resource}.{GROUP}"), object);
        Attributes { user: Arc::new(who), namespace: "a".to_owned(), ..created }
    };
    let alice = || user("alice", &["developers"]);
    let cases = [
        (write("roles", role("x", &["get"], "pods"), alice()), ""),
        (
            write("roles", role("x", &["get", "update"], "pods"), alice()),
            "roles.rbac.authorization.k8s.io \"x\" is forbidden: user \"alice\" (groups=[\"developers\"]) is attempting \
             to grant RBAC permissions not currently held:\n{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"update\"]}",
        ),
        (write("roles", role("x", &["*"], "*"), user("root", &["system:masters"])), ""),
        (write("rolebindings", binding("a", "x", "reader", "User", "bob"), alice()), ""),
        (
            write("rolebindings", binding("a", "x", "writer", "User", "bob"), alice()),
            "rolebindings.rbac.authorization.k8s.io \"x\" is forbidden: user \"alice\" (groups=[\"developers\"]) is \
             attempting to grant RBAC permissions not currently held:\n{APIGroups:[\"\"], Resources:[\"pods\"], \
             Verbs:[\"update\"]}",
        ),
        (
            write("rolebindings", binding("a", "x", "none", "User", "bob"), alice()),
            "clusterrole.rbac.authorization.k8s.io \"none\" not found",
        ),
    ];
    for (attributes, message) in cases {
        let rejected = check_escalation(&authorizer, &attributes, &attributes.name).await.err();
        assert_eq!(rejected.map(|status| status.message).unwrap_or_default(), message);
    }
}

#[tokio::test]
async fn impersonation_needs_a_legacy_or_constrained_permission() {
    let memory = FakeView::new();
    memory.put("clusterroles.rbac.authorization.k8s.io", role("as", &["impersonate"], "users"));
    let narrow = json!({"metadata": {"name": "narrow"}, "rules": [
        {"verbs": ["impersonate:user-info"], "apiGroups": ["authentication.k8s.io"], "resources": ["users"]},
        {"verbs": ["impersonate-on:user-info:list"], "apiGroups": [""], "resources": ["pods"]},
    ]});
    memory.put("clusterroles.rbac.authorization.k8s.io", narrow);
    memory.put("clusterrolebindings.rbac.authorization.k8s.io", binding("", "a", "as", "User", "alice"));
    memory.put("clusterrolebindings.rbac.authorization.k8s.io", binding("", "b", "narrow", "User", "bob"));
    let authorizer = Authorizer::new(memory.clone());
    let mut info = RequestInfo {
        verb: Verb::List,
        is_resource: true,
        path: String::new(),
        group: String::new(),
        version: "v1".to_owned(),
        resource: "pods".to_owned(),
        subresource: String::new(),
        namespace: String::new(),
        name: String::new(),
    };
    let mut headers = HeaderMap::new();
    assert_eq!(authorizer.impersonate(&user("alice", &[]), &info, &headers).await, Ok(None));
    headers.insert("impersonate-user", HeaderValue::from_static("carol"));
    for name in ["alice", "bob"] {
        let acting = authorizer.impersonate(&user(name, &[]), &info, &headers).await.unwrap().unwrap().user;
        assert_eq!((acting.name.as_str(), acting.groups.join(" ")), ("carol", "system:authenticated".to_owned()));
    }
    info.verb = Verb::Create;
    let rejected = authorizer.impersonate(&user("bob", &[]), &info, &headers).await.unwrap_err();
    assert_eq!(
        rejected.message,
        "pods is forbidden: User \"bob\" cannot impersonate-on:user-info:create resource \"pods\" in API group \"\" at the \
         cluster scope"
    );
    headers.insert("impersonate-group", HeaderValue::from_static("system:masters"));
    assert_eq!(authorizer.impersonate(&user("alice", &[]), &info, &headers).await.unwrap_err().code, 403);
    headers.remove("impersonate-user");
    assert_eq!(authorizer.impersonate(&user("alice", &[]), &info, &headers).await.unwrap_err().code, 400);
}

#[tokio::test]
async fn access_reviews_report_permissions() {
    let memory = FakeView::new();
    memory.put("clusterroles.rbac.authorization.k8s.io", role("reader", &["get"], "pods"));
    memory.put("clusterrolebindings.rbac.authorization.k8s.io", binding("", "a", "reader", "User", "alice"));
    let authorizer = Authorizer::new(memory.clone());
    let alice = user("alice", &[]);
    let ask =
        |spec: Object| json!({"kind": "SubjectAccessReview", "metadata": {"creationTimestamp": null}, "spec": spec});
    let get = json!({"verb": "get", "resource": "pods"});
    let response = authorizer.review(&alice, "selfsubjectaccessreviews", "", ask(json!({"resourceAttributes": get})));
    assert_eq!(response.await.unwrap()["status"]["allowed"], true);
    let other = ask(json!({"user": "bob", "resourceAttributes": get}));
    let response = authorizer.review(&alice, "subjectaccessreviews", "", other).await.unwrap();
    assert_eq!(response["status"], json!({"allowed": false}));
    let rejected =
        authorizer.review(&alice, "subjectaccessreviews", "", ask(json!({"user": "bob"}))).await.unwrap_err();
    assert_eq!(
        rejected.message,
        ".authorization.k8s.io \"\" is invalid: spec.resourceAttributes: Invalid value: null: exactly one of \
         nonResourceAttributes or resourceAttributes must be specified"
    );
    let response =
        authorizer.review(&alice, "selfsubjectrulesreviews", "", ask(json!({"namespace": "a"}))).await.unwrap();
    assert_eq!(
        response["status"],
        json!({"resourceRules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}],
            "nonResourceRules": [], "incomplete": false})
    );
}

#[tokio::test]
async fn a_node_reads_the_secret_of_a_volume_that_is_bound_to_its_pods_claim() {
    let memory = FakeView::new();
    for name in ["own", "other"] {
        let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}}]);
        memory.put(
            "pods",
            json!({"metadata": {"namespace": "a", "name": name}, "spec": {"nodeName": name, "volumes": claim}}),
        );
        memory.put(
            "persistentvolumeclaims",
            json!({"metadata": {"namespace": "a", "name": name}, "spec": {"volumeName": "v"}}),
        );
    }
    let driver = json!({"nodeStageSecretRef": {"namespace": "storage", "name": "key"}});
    let spec = json!({"claimRef": {"namespace": "a", "name": "own"}, "csi": driver});
    memory.put("persistentvolumes", json!({"metadata": {"name": "v"}, "spec": spec}));
    let authorizer = Authorizer::new(memory);
    let get = Action { verb: "get", resource: "secrets", namespace: "storage", name: "key", ..Action::default() };
    assert!(authorizer.authorize(&user("system:node:own", &["system:nodes"]), &get).await.allowed);
    assert!(!authorizer.authorize(&user("system:node:other", &["system:nodes"]), &get).await.allowed);
}

#[tokio::test]
async fn a_node_reads_what_its_pods_need() {
    let memory = FakeView::new();
    let pod = |node: &str| {
        json!({"metadata": {"namespace": "a", "name": "web"}, "spec": {"nodeName": node, "serviceAccountName": "default",
            "volumes": [{"name": "v", "secret": {"secretName": "key"}}]}})
    };
    memory.put("pods", pod("n1"));
    let authorizer = Authorizer::new(memory.clone());
    let first = user("system:node:n1", &["system:nodes"]);
    let second = user("system:node:n2", &["system:nodes"]);
    let get = Action { verb: "get", resource: "secrets", namespace: "a", name: "key", ..Action::default() };
    assert!(authorizer.authorize(&first, &get).await.allowed);
    let rejected = authorizer.authorize(&second, &get).await;
    assert_eq!(rejected.reason, "no relationship found between node 'n2' and this object");
    let watch = Action { verb: "watch", name: "", fields: "metadata.name=key", ..get };
    assert!(authorizer.authorize(&first, &watch).await.allowed);
    let token = Action { verb: "create", resource: "serviceaccounts", subresource: "token", name: "default", ..get };
    assert!(authorizer.authorize(&first, &token).await.allowed);
    let pods = Action { verb: "list", resource: "pods", fields: "spec.nodeName=n1", ..Action::default() };
    assert!(authorizer.authorize(&first, &pods).await.allowed && !authorizer.authorize(&second, &pods).await.allowed);
    let services = Action { verb: "list", resource: "services", ..Action::default() };
    assert!(authorizer.authorize(&first, &services).await.allowed);

    // The node's request may arrive before this server has seen the pod's binding.
    let (asked, _) = tokio::join!(authorizer.authorize(&second, &get), async { memory.put("pods", pod("n2")) });
    assert!(asked.allowed);
}

#[tokio::test]
async fn a_webhook_decides_when_rbac_has_no_opinion() {
    let server = MockServer::start(|_, review| match review.text("/spec/resourceAttributes/verb") {
        "get" => json!({"status": {"allowed": true, "reason": "fine"}}),
        _ => json!({"status": {"allowed": false, "denied": true, "reason": "never"}}),
    })
    .await;
    let webhook = AuthorizationWebhook {
        peer: crate::transport::Peer { url: server.url(), ..Default::default() },
        timeout: Duration::from_secs(5),
        allowed_for: Duration::from_secs(60),
        refused_for: Duration::from_secs(60),
        is_required: true,
        version: "v1".to_owned(),
        conditions: vec!["request.resourceAttributes.resource == 'pods'".to_owned()],
    };
    let view: Arc<dyn View> = FakeView::new();
    let authorizer =
        Authorizer::new(view).with(&[AuthorizationMode::Rbac, AuthorizationMode::Webhook(webhook)]).unwrap();
    let get = Action { verb: "get", resource: "pods", namespace: "a", ..Action::default() };
    for _ in 0..2 {
        assert_eq!(authorizer.authorize(&user("alice", &["x"]), &get).await, Decision::allow("fine"));
    }
    let delete = Action { verb: "delete", ..get };
    assert_eq!(authorizer.authorize(&user("alice", &[]), &delete).await, Decision::deny("never"));
    let services = Action { resource: "services", ..get };
    assert_eq!(authorizer.authorize(&user("alice", &[]), &services).await, Decision::no_opinion(""));
    let asked = server.requests.lock();
    assert_eq!((asked.len(), &asked[0]["spec"]["groups"]), (2, &json!(["x"])));
}

//! The permissions of each identity, also after an upgrade and with new keys.

use api_client::{
    Client, Patch, Selection,
    resource::{CERTIFICATE_SIGNING_REQUESTS, CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, NODES, SECRETS},
};
use http::Method;
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Rudder, until};

use super::{
    commands::{must, run},
    worker::Worker,
};
use crate::start_rudder;

const RETIRED_ROLE: &str = "rudder:old-nodes-list-pods";

async fn is_allowed(client: &Client, user: &str, groups: &[&str], verb: &str, resource: &str) -> bool {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
        "spec": {"user": user, "groups": groups, "resourceAttributes": {"verb": verb, "resource": resource}},
    });
    let response = client.ask(Method::POST, "/apis/authorization.k8s.io/v1/subjectaccessreviews", Some(&review)).await;
    response.unwrap().flag("/status/allowed")
}

async fn lists_pods(client: &Client, node: &str) -> bool {
    is_allowed(client, &format!("system:node:{node}"), &["system:nodes"], "list", "pods").await
}

pub async fn identities_have_least_privilege(client: &Client) {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let me =
        client.ask(Method::POST, "/apis/authentication.k8s.io/v1/selfsubjectreviews", Some(&review)).await.unwrap();
    assert_eq!(me["status"]["userInfo"]["groups"], json!(["kubeadm:cluster-admins", "system:authenticated"]));
    assert!(!lists_pods(client, "machine").await);
    for user in ["rudder:metrics", "rudder:network", "kube-apiserver-kubelet-client"] {
        assert!(!is_allowed(client, user, &[], "get", "secrets").await, "{user}");
    }
    assert!(is_allowed(client, "rudder:network", &[], "create", "events").await);
    until("metrics.k8s.io reports the node", async || {
        client.ask(Method::GET, "/apis/metrics.k8s.io/v1beta1/nodes/machine", None).await.is_ok()
    })
    .await;
    for path in
        ["/var/lib/rudder/pki/ca.key", "/var/lib/rudder/admin.conf", "/var/lib/rudder/store", "/var/lib/kubelet/pods"]
    {
        must(&format!("test -e {path}"));
        assert!(!run(&format!("setpriv --reuid=65534 --regid=65534 --clear-groups test -r {path}")).0, "{path}");
    }
}

/// Stores the permissions that earlier releases gave workers.
pub async fn let_workers_list_pods(client: &Client) {
    let rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "watch"]});
    let add = Patch::Json(json!([{"op": "add", "path": "/rules/-", "value": rule}]));
    client.patch(&CLUSTER_ROLES, "", "rudder:network", &add).await.unwrap();
    let metadata = json!({"name": RETIRED_ROLE});
    client.create(&CLUSTER_ROLES, &json!({"metadata": metadata, "rules": [rule]})).await.unwrap();
    let role = json!({"kind": "ClusterRole", "name": RETIRED_ROLE});
    let subjects = json!([{"kind": "User", "name": "system:node:second"}]);
    let binding = json!({"metadata": metadata, "roleRef": role, "subjects": subjects});
    client.create(&CLUSTER_ROLE_BINDINGS, &binding).await.unwrap();
    until("the worker may list pods", async || lists_pods(client, "second").await).await;
}

/// Takes the administrator's permissions away. The next start must restore them.
pub async fn lock_the_administrator_out(client: &Client) {
    let others = json!({"subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "others"}]});
    client.patch(&CLUSTER_ROLE_BINDINGS, "", "kubeadm:cluster-admins", &Patch::Merge(others)).await.unwrap();
}

pub async fn a_start_revokes_the_permissions_of_earlier_releases(client: &Client) {
    until("the permission is revoked", async || !lists_pods(client, "second").await).await;
    for resource in [&CLUSTER_ROLES, &CLUSTER_ROLE_BINDINGS] {
        assert!(client.get(resource, "", RETIRED_ROLE).await.unwrap_err().is_not_found());
    }
}

pub async fn new_keys_revoke_old_credentials(rudder: Rudder, worker: &mut Worker, server: &str) -> Rudder {
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let account = rudder.client().ask(Method::POST, path, Some(&request)).await.unwrap();
    let old = api_client::Kubeconfig::read(testkit::ADMIN_CONF.as_ref()).unwrap();
    worker.stop().await;
    rudder.stop();
    must("$RUDDER replace-authority");
    let rudder = start_rudder();
    let client = rudder.client();

    let mut trust = old.trust.clone();
    trust.authorities = Some(std::fs::read("/var/lib/rudder/pki/ca.crt").unwrap());
    let old_admin = Client::connect(server, &trust, None).unwrap();
    assert!(old_admin.get(&NODES, "", "machine").await.is_err());
    trust.identity = None;
    let token = api_client::Token::Fixed(account.text("/status/token").to_owned());
    let old_account = Client::connect(server, &trust, Some(token)).unwrap();
    assert_eq!(old_account.get(&NODES, "", "machine").await.unwrap_err().code(), Some(401));
    assert!(client.list(&SECRETS, &Selection::all().namespace("kube-system")).await.unwrap().items.is_empty());

    // A token alone does not give an existing node's identity.
    worker.spawn(must("$RUDDER token").trim_start_matches("rudder join "));
    let requests = async || client.list(&CERTIFICATE_SIGNING_REQUESTS, &Selection::all()).await.unwrap().items;
    until("the worker asks for a certificate", async || !requests().await.is_empty()).await;
    until("the request is held back", async || {
        let events = client.ask(Method::GET, "/api/v1/events?fieldSelector=reason%3DApprovalWithheld", None).await;
        !events.unwrap().items("/items").is_empty()
    })
    .await;
    let mut request = requests().await.remove(0);
    assert!(!request.is_condition_true("Approved"));
    request["status"] = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "Test"}]});
    client.update_subresource(&CERTIFICATE_SIGNING_REQUESTS, "approval", &request).await.unwrap();
    worker.await_ready().await;
    worker.accepts_the_api_server(&client).await;
    rudder
}

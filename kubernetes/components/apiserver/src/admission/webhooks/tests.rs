use std::{collections::VecDeque, net::SocketAddr};

use parking_lot::Mutex;
use schema::ObjectExt;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

use super::*;
use crate::{
    authorization::Authorizer,
    testing::{FakeView, MockServer},
};

/// Starts a webhook that returns these responses and then allows everything.
async fn server(responses: Vec<Value>) -> MockServer {
    let responses = Mutex::new(VecDeque::from(responses));
    let response = move |_: &str, review: &Value| {
        let mut response = responses.lock().pop_front().unwrap_or(json!({"allowed": true}));
        response["uid"] = review["request"]["uid"].clone();
        json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response})
    };
    MockServer::start(response).await
}

fn configuration(name: &str, address: SocketAddr, changes: Value) -> Object {
    let mut hook = json!({
        "name": format!("{name}.example.org"), "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"url": format!("http://{address}/")}, "timeoutSeconds": 5,
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
    });
    for (field, value) in changes.as_object().unwrap() {
        hook[field] = value.clone();
    }
    json!({"metadata": {"name": name}, "webhooks": [hook]})
}

fn attributes() -> Attributes {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "a", "name": "m"}});
    Attributes::creating("configmaps", object)
}

async fn run(
    kind: &str,
    configurations: &[Object],
    attributes: &mut Attributes,
) -> Result<WebhookReinvocation, Status> {
    let memory = FakeView::new();
    memory.put("namespaces", json!({"metadata": {"name": "a", "labels": {"team": "x"}}}));
    for configuration in configurations {
        memory.put(&format!("{kind}webhookconfigurations.admissionregistration.k8s.io"), configuration.clone());
    }
    let cluster = Cluster::new(memory.clone(), Arc::new(Authorizer::new(memory.clone())), Default::default());
    let webhooks = Webhooks::new(&*memory, true);
    let mut state = WebhookReinvocation::default();
    match kind {
        "mutating" => webhooks.mutate(&cluster, &mut state, attributes).await?,
        _ => webhooks.validate(&cluster, attributes).await?,
    }
    if state.is_changed {
        state.is_reinvocation = true;
        webhooks.mutate(&cluster, &mut state, attributes).await?;
    }
    Ok(state)
}

#[tokio::test]
async fn a_mutating_webhook_is_reinvoked_after_a_later_mutation() {
    use base64::{Engine, prelude::BASE64_STANDARD};
    let patch = |value: &str| {
        let patch = json!([{"op": "add", "path": "/data", "value": {"by": value}}]);
        json!({"allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch.to_string()),
            "warnings": ["careful"], "auditAnnotations": {"k": "v"}})
    };
    let first = server(vec![json!({"allowed": true})]).await;
    let second = server(vec![patch("second")]).await;
    let mut attributes = attributes();
    let configurations = [
        configuration("a", first.address, json!({"reinvocationPolicy": "IfNeeded"})),
        configuration("b", second.address, json!({})),
    ];
    run("mutating", &configurations, &mut attributes).await.unwrap();
    assert_eq!(attributes.object["data"], json!({"by": "second"}));
    assert_eq!((attributes.warnings.as_slice(), second.requests.lock().len()), (&["careful".to_owned()][..], 1));
    assert_eq!(attributes.annotations["b.example.org/k"], "v");
    let asked = first.requests.lock();
    assert_eq!((asked.len(), asked[1]["request"]["object"]["data"]["by"].as_str()), (2, Some("second")));
    let request = &asked[0]["request"];
    assert_eq!(request["kind"], json!({"group": "", "version": "v1", "kind": "ConfigMap"}));
    assert_eq!((request.text("/operation"), request.text("/userInfo/username")), ("CREATE", "alice"));
}

#[tokio::test]
async fn a_denial_returns_the_status_of_the_webhook() {
    let responses =
        vec![json!({"allowed": false, "status": {"message": "no", "code": 403}}), json!({"allowed": false})];
    let server = server(responses).await;
    let configurations = [configuration("a", server.address, json!({}))];
    let rejected = run("validating", &configurations, &mut attributes()).await.err().unwrap();
    assert_eq!(
        (rejected.code, rejected.message.as_str()),
        (403, r#"admission webhook "a.example.org" denied the request: no"#)
    );
    let rejected = run("validating", &configurations, &mut attributes()).await.err().unwrap();
    assert_eq!(
        (rejected.code, rejected.message.as_str()),
        (400, r#"admission webhook "a.example.org" denied the request without explanation"#)
    );
}

#[tokio::test]
async fn only_matching_webhooks_are_called() {
    let server = server(Vec::new()).await;
    let other = json!({"matchLabels": {"team": "y"}});
    let rules = json!([{"operations": ["*"], "apiGroups": ["apps"], "apiVersions": ["*"], "resources": ["*/*"]}]);
    for changes in [json!({"namespaceSelector": other}), json!({"objectSelector": other}), json!({"rules": rules})] {
        run("validating", &[configuration("a", server.address, changes)], &mut attributes()).await.unwrap();
    }
    assert!(server.requests.lock().is_empty());
    let mut dry = attributes();
    dry.dry_run = true;
    let configurations = [configuration("a", server.address, json!({"sideEffects": "Some"}))];
    let rejected = run("validating", &configurations, &mut dry).await.err().unwrap();
    assert_eq!(rejected.message, r#"admission webhook "a.example.org" does not support dry run"#);
}

#[tokio::test]
async fn an_unreachable_webhook_fails_the_request_unless_it_fails_open() {
    // A socket that is bound but does not listen refuses connections, and keeps other tests off its port.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let rejected = run("validating", &[configuration("a", address, json!({}))], &mut attributes()).await.err().unwrap();
    assert_eq!(rejected.code, 500);
    let start =
        r#"Internal error occurred: failed calling webhook "a.example.org": failed to call webhook: Post "http://"#;
    assert!(rejected.message.starts_with(start), "{rejected}");
    let mut attributes = attributes();
    run("validating", &[configuration("a", address, json!({"failurePolicy": "Ignore"}))], &mut attributes)
        .await
        .unwrap();
    assert_eq!(
        attributes.annotations["failed-open.validating.webhook.admission.k8s.io/round_0_index_0"],
        "a.example.org"
    );
}

#[tokio::test]
async fn a_patch_counts_only_if_it_has_operations_and_the_request_is_allowed() {
    use base64::{Engine, prelude::BASE64_STANDARD};
    let mut codes = Vec::new();
    for (allowed, kind, patch, changes) in [
        (false, "JSONPatch", "[", json!({"failurePolicy": "Ignore"})),
        (true, "JSONPatch", "{}", json!({"failurePolicy": "Ignore"})),
        (true, "JSONPatch", "{}", json!({})),
        (true, "JSONPatch", "null", json!({})),
        (true, "", "[]", json!({"admissionReviewVersions": ["v1beta1"]})),
    ] {
        let response = json!({"allowed": allowed, "patchType": kind, "patch": BASE64_STANDARD.encode(patch)});
        let server = server(vec![response]).await;
        // As in a delete, there is no object to patch.
        let mut attributes = Attributes { object: Value::Null, ..attributes() };
        let result = run("mutating", &[configuration("a", server.address, changes)], &mut attributes).await;
        codes.push(result.err().map(|status| status.code));
    }
    assert_eq!(codes, [Some(400), None, Some(500), None, None]);
}

#[tokio::test]
async fn an_object_selector_never_matches_an_exec() {
    let server = server(Vec::new()).await;
    let rules = json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["pods/*"]}]);
    let mut exec = Attributes::creating("pods", json!({"apiVersion": "v1", "kind": "PodExecOptions"}));
    (exec.operation, exec.subresource) = (crate::api::Operation::Connect, "exec".to_owned());
    let opt_out = json!({"matchExpressions": [{"key": "skip", "operator": "DoesNotExist"}]});
    for (selector, calls) in [(opt_out, 0), (json!({}), 1)] {
        let changes = json!({"rules": rules, "objectSelector": selector});
        run("validating", &[configuration("a", server.address, changes)], &mut exec).await.unwrap();
        assert_eq!(server.requests.lock().len(), calls);
    }
}

//! Upstream's API server and Rudder's take turns on one store. Each reads and rewrites every object of the other.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead as _, BufReader},
};

use api_client::Client;
use flate2::read::GzDecoder;
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;

use crate::{
    kms,
    programs::{self, Program, rudder, upstream},
};

/// Recorded requests, which include the creation of one fully populated object of each kind.
const REQUESTS: &[u8] = include_bytes!("../../../components/apiserver/tests/answers/common.jsonl.gz");
/// Admission plugins are off where the test's own webhooks, policies and quotas would reject its other objects.
const FLAGS: [&str; 3] = [
    // Upstream rejects requests while it fills its watch cache.
    "--watch-cache=false",
    "--disable-admission-plugins=MutatingAdmissionWebhook,ValidatingAdmissionWebhook,\
     ValidatingAdmissionPolicy,ResourceQuota",
    "--encryption-provider-config=/run/encryption.json",
];

pub async fn run() {
    programs::prepare();
    kms::start();
    fs::write("/run/encryption.json", encryption().to_string()).expect("the test machine's tmpfs is writable");
    let upstream_server = upstream("kube-apiserver");
    let server = Program::start("kube-apiserver", &upstream_server, &FLAGS);
    let client = programs::ready().await;
    let lists = fill(&client).await;
    let mut before = objects(&client, &lists).await;
    server.stop();
    for (turn, program) in [rudder(), upstream_server, rudder()].iter().enumerate() {
        let server = Program::start("kube-apiserver", program, &FLAGS);
        let client = programs::ready().await;
        let found = objects(&client, &lists).await;
        let mut failures = Vec::new();
        for (path, old) in &before {
            // Each server resets its bootstrap objects to those of its version.
            let is_test_object = old.annotation("turn").is_some();
            match found.get(path) {
                None => failures.push(format!("{path} is gone")),
                Some(new)
                    if (is_test_object || new.resource_version() == old.resource_version()) && !is_same(old, new) =>
                {
                    failures.push(format!("{path} was\n  {old}\nand is\n  {new}"));
                }
                Some(_) => failures.extend(
                    rewrite(&client, path, is_test_object, turn).await.err().map(|error| format!("{path}: {error}")),
                ),
            }
        }
        assert!(failures.is_empty(), "{}:\n{}", program.display(), failures.join("\n"));
        println!("{}: {} objects of {} resources read and written", program.display(), before.len(), lists.len());
        before = objects(&client, &lists).await;
        server.stop();
    }
}

/// A server may have updated the status in the meantime.
fn is_same(old: &Object, new: &Object) -> bool {
    old == new
        || old.resource_version() != new.resource_version()
            && old["spec"] == new["spec"]
            && old["status"] != new["status"]
}

async fn rewrite(client: &Client, path: &str, is_test_object: bool, turn: usize) -> Result<Object, api_client::Error> {
    let mut object = client.ask(Method::GET, path, None).await?;
    object["metadata"]["annotations"][if is_test_object { "turn" } else { "seen" }] = turn.to_string().into();
    client.ask(Method::PUT, path, Some(&object)).await
}

fn encryption() -> Object {
    let keys = json!({"keys": [{"name": "first", "secret": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]});
    let plugin = json!({"apiVersion": "v2", "name": "turning", "endpoint": format!("unix://{}", kms::SOCKET)});
    let resources = [
        ("secrets", "secretbox", &keys),
        ("configmaps", "aesgcm", &keys),
        ("widgets.example.com", "aescbc", &keys),
        ("*.apps", "kms", &plugin),
    ]
    .map(|(resource, provider, settings)| json!({"resources": [resource], "providers": [{provider: settings}]}));
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources})
}

/// Returns the paths of the lists that have the objects.
async fn fill(client: &Client) -> Vec<String> {
    let size = json!({"type": "integer", "default": 3, "x-kubernetes-validations": [{"rule": "self > 0"}]});
    let definition = json!({"metadata": {"name": "widgets.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
            "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".size"}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"size": size}}}}],
    }});
    let mut all = vec![
        json!({"path": "/api/v1/namespaces", "body": {"metadata": {"name": "rec"}}}),
        json!({"path": "/api/v1/namespaces/rec/serviceaccounts", "body": {"metadata": {"name": "default"}}}),
        json!({"path": "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "body": definition}),
    ];
    let lines =
        BufReader::new(GzDecoder::new(REQUESTS)).lines().map(Result::unwrap).filter(|line| line.contains(":make\""));
    all.extend(
        lines.map(|line| serde_json::from_str::<Object>(&line).unwrap()).filter(|request| request["code"] != 422),
    );
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}});
    all.push(json!({"path": "/apis/example.com/v1/widgets", "body": widget}));
    let mut lists = Vec::new();
    for mut request in all {
        request["body"]["metadata"]["annotations"]["turn"] = "first".into();
        let path = request.text("/path").to_owned();
        match client.ask(Method::POST, &path, Some(&request["body"])).await {
            Ok(_) if lists.contains(&path) => {}
            Ok(_) => lists.push(path),
            // An older release lacks some kinds.
            Err(error) => println!("left out, as upstream's server rejects it: {path}: {error}"),
        }
    }
    assert!(lists.len() >= 50, "{lists:?}");
    lists
}

/// Returns the objects by their paths.
async fn objects(client: &Client, lists: &[String]) -> BTreeMap<String, Object> {
    let mut all = BTreeMap::new();
    for path in lists {
        let list = client.ask(Method::GET, path, None).await.unwrap_or_else(|error| panic!("{path}: {error}"));
        // Each server creates and removes the APIServices of its built-in groups.
        let kept = list
            .items("/items")
            .iter()
            .filter(|object| object.label("kube-aggregator.kubernetes.io/automanaged").is_none());
        all.extend(kept.map(|object| (format!("{path}/{}", object.name()), comparable(path, object.clone()))));
    }
    all
}

/// Removes what only a server of 1.37 fills in, since upstream's may be older.
fn comparable(list: &str, mut object: Object) -> Object {
    let defaults = [
        ("/csinodes", "", "status", json!({})),
        ("/csidrivers", "/spec", "preventPodSchedulingIfMissing", json!(false)),
    ];
    for (resource, parent, field, default) in defaults {
        if list.ends_with(resource)
            && let Some(Object::Object(fields)) = object.pointer_mut(parent)
            && fields.get(field) == Some(&default)
        {
            fields.remove(field);
        }
    }
    object
}

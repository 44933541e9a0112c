//! Workloads for the test clusters, and functions that wait for them.

use api_client::{
    Client, Selection, WatchEvent,
    resource::{PODS, Resource},
};
use http::{Method, Request};
use http_body_util::BodyExt as _;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use test_machine::image;

use crate::wait::TIMEOUT;

/// A busybox pod with the label `app=NAME` that runs a shell script.
pub fn pod(name: &str, script: &str) -> Object {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default", "labels": {"app": name}},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "main", "image": image::NAME, "command": ["sh", "-c", script]}],
        },
    })
}

pub fn deployment(name: &str, page: &str) -> Object {
    let script = format!("mkdir -p /www; echo {page} >/www/index.html; exec httpd -f -p 80 -h /www");
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "namespace": "default"},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"terminationGracePeriodSeconds": 1, "containers": [{
                    "name": "web", "image": image::NAME, "command": ["busybox", "sh", "-c", script],
                    "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 1},
                }]},
            },
        },
    })
}

pub fn service(name: &str) -> Object {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "default"},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80}]},
    })
}

pub fn job(name: &str, script: &str) -> Object {
    json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name, "namespace": "default"},
        "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{
            "name": "job", "image": image::NAME, "command": ["sh", "-c", script],
        }]}}},
    })
}

/// Waits until the object satisfies `condition`. It fails if the watch ends before that.
pub async fn until(client: &Client, resource: &Resource, name: &str, condition: impl Fn(&Object) -> bool) {
    let selection = Selection::all().namespace("default").fields(format!("metadata.name={name}"));
    let mut last = Object::Null;
    let seen = async {
        let mut changes = client.watch(resource, &selection, "").await.unwrap();
        while let Some(change) = changes.next().await {
            if let WatchEvent::Added(object) | WatchEvent::Modified(object) = change.unwrap() {
                last = object;
                if condition(&last) {
                    return true;
                }
            }
        }
        false
    };
    if tokio::time::timeout(TIMEOUT, seen).await != Ok(true) {
        let pods = client.list(&PODS, &Selection::all().namespace("default")).await.unwrap().items;
        panic!("{} {name} did not reach the expected state: {last:#}\nPods: {pods:#?}", resource.kind);
    }
}

pub async fn gone(client: &Client, resource: &Resource, selection: &Selection) {
    let seen = async {
        // The watch starts before the list, so that no deletion is missed.
        let mut changes = client.watch(resource, selection, "").await.unwrap();
        let mut left = client.list(resource, selection).await.unwrap().items.len();
        while left > 0 {
            if let WatchEvent::Deleted(_) = changes.next().await.expect("the watch goes on").unwrap() {
                left = client.list(resource, selection).await.unwrap().items.len();
            }
        }
    };
    tokio::time::timeout(TIMEOUT, seen).await.expect("the objects are deleted in time");
}

pub async fn logs(client: &Client, labels: &str) -> String {
    let pods = client.list(&PODS, &Selection::all().namespace("default").labels(labels)).await.unwrap().items;
    let done = pods.iter().find(|pod| pod.text("/status/phase") == "Succeeded").expect("the job is complete");
    let path = format!("{}/log", PODS.path("default", done.name()));
    let request = Request::builder().method(Method::GET).uri(path).body(api_client::body("")).unwrap();
    let response = client.send(request).await.unwrap();
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap()
}

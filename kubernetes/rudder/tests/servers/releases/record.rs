//! Lets a release write a small cluster, and archives its data directory with the backups in it.

use std::{collections::BTreeMap, env};

use api_client::{
    Client, DeleteOptions, Patch,
    resource::{CONFIG_MAPS, NODES, PERSISTENT_VOLUME_CLAIMS, PODS},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Machine, eventually, lan::SHARED, workloads::pod};

use super::{NODE, OBJECTS, PASSWORD, VOLUME_DATA, WIDGETS, pod_with_volumes, wait_for_pod};
use crate::{backups::backed_up, upgrade::PREVIOUS_VARIABLE};

/// The release runs nine years in the past. So its certificates are due for renewal and its backups are old on whatever
/// day the archive is opened, while its serving certificate of ten years is still valid for this test.
const CLOCK: &str = "LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1) FAKETIME=-9y DONT_FAKE_MONOTONIC=1";
const ID: &str = "00000000-0000-0000-0000-000000000000";
/// The files from which the kubelet would copy the real machine's identity into the Node, and their replacements.
const IDENTITY: [(&str, &str); 7] = [
    ("/etc/machine-id", ID),
    ("/var/lib/dbus/machine-id", ID),
    ("/sys/class/dmi/id/product_uuid", ID),
    ("/proc/device-tree/vm,uuid", ID),
    ("/proc/sys/kernel/random/boot_id", ID),
    ("/proc/sys/kernel/osrelease", "6.1.0"),
    ("/etc/os-release", "PRETTY_NAME=Linux"),
];
/// Likewise for the sizes of its memory and disk.
const CAPACITY: &str = "
sed -E 's/[0-9]+ kB/0 kB/; /^Mem/s/0 kB/8388608 kB/' /proc/meminfo >/run/meminfo
mount --bind /run/meminfo /proc/meminfo
mount -t tmpfs -o size=8g tmpfs /var/lib/kubelet";

pub async fn record(server: &Machine, archive: &str) {
    let program = env::var(PREVIOUS_VARIABLE).unwrap_or_else(|_| panic!("{PREVIOUS_VARIABLE} names no program"));
    server.write(&format!("{SHARED}/release"), format!("#!/bin/sh\n{CLOCK} exec '{program}' \"$@\"\n"));
    server.must(&format!("chmod +x {SHARED}/release"));
    server.set_program(format!("{SHARED}/release"));
    for (i, (path, text)) in IDENTITY.iter().enumerate() {
        server.must(&format!("echo {text} >/run/identity{i}; [ ! -e {path} ] || mount --bind /run/identity{i} {path}"));
    }
    server.must(CAPACITY);
    server.start(&format!("--node-name {NODE}")).await;
    let client = server.client();
    let node = client.get(&NODES, "", NODE).await.unwrap();
    assert_eq!(node.text("/status/nodeInfo/bootID"), ID);
    assert!(node.text("/metadata/creationTimestamp") < schema::time::format_micro(eight_years_ago()).as_str());

    let paths = fill(server, &client).await;
    let mut objects = BTreeMap::new();
    for path in paths {
        let object = client.ask(Method::GET, &path, None).await.unwrap();
        objects.insert(path, lasting_fields(object));
    }
    backed_up(server, &client, "", 1).await;
    server.stop().await;

    let is_stored = |text: &str| server.run(&format!("grep -rqF '{text}' /var/lib/rudder")).0;
    assert!(is_stored("k8s:enc:secretbox") && !is_stored(&BASE64_STANDARD.encode(PASSWORD)), "Secrets are encrypted");
    server.write(&format!("/var/lib/{OBJECTS}"), serde_json::to_vec_pretty(&objects).unwrap());
    let options = "--exclude=disk-reserve --sparse --sort=name --numeric-owner --mtime='9 years ago' -I 'gzip -9n'";
    server.must(&format!("tar -C /var/lib {options} -cf '{archive}' rudder {OBJECTS}"));
    server.power_off();
}

fn eight_years_ago() -> time::OffsetDateTime {
    time::OffsetDateTime::now_utc() - time::Duration::days(8 * 365)
}

/// Returns the paths of the objects to compare later.
async fn fill(server: &Machine, client: &Client) -> Vec<String> {
    let mut paths = Vec::new();
    for (collection, object) in objects() {
        // A custom resource is served a moment after its definition is created.
        eventually(&format!("{collection} is served"), async || {
            let created = client.ask(Method::POST, &collection, Some(&object)).await;
            (!created.as_ref().is_err_and(api_client::Error::is_not_found)).then_some(created)
        })
        .await
        .unwrap();
        paths.push(format!("{collection}/{}", object.name()));
    }
    client.patch(&CONFIG_MAPS, "default", "settings", &Patch::Merge(json!({"data": {"key": "second"}}))).await.unwrap();
    let deleted = json!({"metadata": {"name": "deleted", "namespace": "default"}});
    client.create(&CONFIG_MAPS, &deleted).await.unwrap();
    client.delete(&CONFIG_MAPS, "default", "deleted", &DeleteOptions::default()).await.unwrap();

    client.create(&PODS, &pod_with_volumes("writer")).await.unwrap();
    wait_for_pod(server, "writer").await;
    assert_eq!(server.exec("writer", &format!("echo {VOLUME_DATA} >/claim/file")), (true, String::new()));
    let claim = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "data").await.unwrap();
    paths.push(format!("/api/v1/persistentvolumes/{}", claim.text("/spec/volumeName")));
    paths.push(PODS.path("default", "writer"));
    paths
}

/// The objects to create, each with the path of its collection.
fn objects() -> Vec<(String, Object)> {
    let object = |version: &str, kind: &str, collection: &str, name: &str, mut object: Object| {
        (object["apiVersion"], object["kind"]) = (version.into(), kind.into());
        object["metadata"] = json!({"name": name, "labels": {"recorded": "yes"}});
        (format!("/{}/{version}/{collection}", if version == "v1" { "api" } else { "apis" }), object)
    };
    let namespaced = |version: &str, kind: &str, plural: &str, name: &str, fields: Object| {
        object(version, kind, &format!("namespaces/default/{plural}"), name, fields)
    };
    let widget_schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
        "size": {"type": "integer", "x-kubernetes-validations": [{"rule": "self >= 0", "message": "the size is negative"}]},
        "colour": {"type": "string", "default": "grey"},
        "extra": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    }}}});
    let definition = json!({"spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": widget_schema}}],
    }});
    let widget = json!({
        "apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "first"},
        "spec": {"size": 3, "extra": {"list": [1, 0.5, "ü", {"nested": true}]}},
    });
    let settings = json!({"data": {"key": "first"}, "binaryData": {"bytes": "AP8="}});
    let secret = json!({"data": {"password": BASE64_STANDARD.encode(PASSWORD)}});
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    let service = json!({"spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]}});
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": pod("web", "exec sleep 1000")["spec"]});
    let deployment =
        json!({"spec": {"replicas": 0, "selector": {"matchLabels": {"app": "web"}}, "template": template}});
    let policy =
        json!({"spec": {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"ports": [{"port": 80}]}]}});
    let role = json!({"rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get"]}]});
    let binding = json!({
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "reader"},
        "subjects": [{"kind": "ServiceAccount", "name": "robot", "namespace": "default"}],
    });
    let extensions = "apiextensions.k8s.io/v1";
    let rbac = "rbac.authorization.k8s.io/v1";
    vec![
        object("v1", "Namespace", "namespaces", "shop", json!({})),
        object(extensions, "CustomResourceDefinition", "customresourcedefinitions", "widgets.example.com", definition),
        namespaced("v1", "ConfigMap", "configmaps", "settings", settings),
        namespaced("v1", "Secret", "secrets", "login", secret),
        namespaced("v1", "PersistentVolumeClaim", "persistentvolumeclaims", "data", claim),
        namespaced("v1", "Service", "services", "web", service),
        namespaced("v1", "ServiceAccount", "serviceaccounts", "robot", json!({})),
        namespaced("apps/v1", "Deployment", "deployments", "web", deployment),
        namespaced("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", "web", policy),
        namespaced(rbac, "Role", "roles", "reader", role),
        namespaced(rbac, "RoleBinding", "rolebindings", "reader", binding),
        (WIDGETS.to_owned(), widget),
    ]
}

/// Removes what the cluster's own components rewrite in an object with a status. The others must stay as they are.
fn lasting_fields(mut object: Object) -> Object {
    if object.as_object_mut().unwrap().remove("status").is_some() {
        let metadata = object["metadata"].as_object_mut().unwrap();
        metadata.remove("resourceVersion");
        metadata.remove("managedFields");
    }
    object
}

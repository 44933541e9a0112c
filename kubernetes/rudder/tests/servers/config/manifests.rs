//! The directory of manifests.

use api_client::{
    DeleteOptions, Patch,
    resource::{CONFIG_MAPS, SECRETS},
};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Lab, until};

use super::{CONFIG, get, object_with};

const WIDGET: &str = "{apiVersion: example.org/v1, kind: Widget, metadata: {name: one, namespace: shop}, size: 1}";

const DEFINITIONS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
- {apiVersion: v1, kind: Service, metadata: {name: wrong}, spec: {ports: [{port: 70000}]}}
- {apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {key: value}}
";

fn settings(data: &str) -> String {
    format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: settings}}, data: {data}}}")
}

pub async fn manifests_are_kept_applied(lab: Lab) {
    let server = lab.machine();
    let write = |name: &str, text: &str| server.write(&format!("/etc/rudder/manifests/{name}"), text);
    write("a-widget.yaml", WIDGET);
    write("b-broken.yaml", "# A comment\nkind: A\n  name: b\n");
    write("c/definitions.yaml", DEFINITIONS);
    write("settings.yaml", &settings("{a: one, b: one}"));
    write("settings.yaml~", &settings("{a: backup}"));
    write("twice.yaml", &settings("{a: twice}"));
    // Each of these would come before settings.yaml.
    for name in ["open.yaml", "owned.yaml", "public/a.yaml"] {
        write(name, &settings("{a: untrusted}"));
    }
    for name in ["left-out.yaml", "c/left-out.yaml"] {
        write(name, &settings("{a: skipped}"));
    }
    write("left-out.yaml.skip", "");
    server.must("cd /etc/rudder/manifests; chmod o+w open.yaml public; chown 1000 owned.yaml");
    server.refused("rudder check-config", "b-broken.yaml:3: ");
    server.refused("rudder check-config", "manifests/public is ignored");
    server.start("").await;
    let client = server.client();
    let path = CONFIG_MAPS.path("default", "settings");
    object_with(&client, "/apis/example.org/v1/namespaces/shop/widgets/one", |widget| widget["size"] == 1).await;
    for message in ["b-broken.yaml:3: ", "definitions.yaml:19: Service \"wrong\" is not applied", "twice.yaml:1: "] {
        until(message, async || server.log().contains(message)).await;
    }
    assert_eq!(server.log().matches("is ignored, since other users").count(), 3);
    let secret = get(&client, &SECRETS.path("default", "key")).await.unwrap();

    let drift = Patch::Merge(json!({"data": {"a": "edited", "mine": "kept"}}));
    client.patch(&CONFIG_MAPS, "default", "settings", &drift).await.unwrap();
    object_with(&client, &path, |map| map["data"] == json!({"a": "one", "b": "one", "mine": "kept"})).await;
    write("settings.yaml", &settings("{a: two}"));
    object_with(&client, &path, |map| map["data"] == json!({"a": "two", "mine": "kept"})).await;
    client.delete(&CONFIG_MAPS, "default", "settings", &DeleteOptions::default()).await.unwrap();
    let restored = object_with(&client, &path, |map| map["data"] == json!({"a": "two"})).await;

    server.must("rm /etc/rudder/manifests/a-widget.yaml");
    server.restart().await;
    until("the files are applied again", async || server.log().contains("ConfigMap \"settings\" is applied")).await;
    assert!(get(&client, "/apis/example.org/v1/namespaces/shop/widgets/one").await.is_some());
    for (path, before) in [(&path, &restored), (&SECRETS.path("default", "key"), &secret)] {
        assert_eq!(get(&client, path).await.unwrap().resource_version(), before.resource_version(), "{path}");
    }

    // A second server, which a file describes, has a newer manifest for one object and the same for the others.
    let second = lab.machine();
    let token = server.join_arguments("--control-plane").split_once("--token ").unwrap().1.to_owned();
    let joining = format!("server: {}\ncontrol-plane: true\ntoken: {token}\n", server.url());
    second.write(CONFIG, format!("{joining}disable: [dns]\n"));
    second.refused("rudder", "config.yaml:4: disable dns: the cluster has disabled none");
    second.write(CONFIG, joining);
    second.write("/etc/rudder/manifests/definitions.yaml", DEFINITIONS);
    second.write("/etc/rudder/manifests/settings.yaml", settings("{a: second}"));
    second.start("").await;
    let newer = object_with(&client, &path, |map| map["data"]["a"] == "second").await;
    until("the first server yields", async || server.log().contains("settings.yaml on m2 differs and is newer")).await;
    second.write("/etc/rudder/manifests/last.yaml", WIDGET.replace("size: 1", "size: 2"));
    object_with(&client, "/apis/example.org/v1/namespaces/shop/widgets/one", |widget| widget["size"] == 2).await;
    for (path, before) in [(&path, &newer), (&SECRETS.path("default", "key"), &secret)] {
        assert_eq!(get(&client, path).await.unwrap().resource_version(), before.resource_version(), "{path}");
    }
    assert!(!second.log().contains(token.split('.').nth(2).unwrap()));
    write("settings.yaml", &settings("{a: first}"));
    object_with(&client, &path, |map| map["data"]["a"] == "first").await;

    // The older file counts again when the newer one is removed, or its server has left.
    server.must("rm /etc/rudder/manifests/settings.yaml /etc/rudder/manifests/twice.yaml");
    object_with(&client, &path, |map| map["data"]["a"] == "second").await;
    write("settings.yaml", &settings("{a: older}"));
    object_with(&client, &path, |map| map["data"]["a"] == "older").await;
    second.write("/etc/rudder/manifests/settings.yaml", settings("{a: newer}"));
    object_with(&client, &path, |map| map["data"]["a"] == "newer").await;
    second.must("rudder leave --yes");
    // A change of the object spares the wait for the periodic check.
    client.patch(&CONFIG_MAPS, "default", "settings", &Patch::Merge(json!({"data": {"mine": "new"}}))).await.unwrap();
    object_with(&client, &path, |map| map["data"]["a"] == "older").await;
}

//! `rudder history` and `rudder undelete`.

use api_client::{Client, DeleteOptions, Patch, Resource, resource::*};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{
    Machine, eventually, until,
    workloads::{deployment, pod, service},
};

use super::{backed_up, config_map, revision};

/// From here on only the backups have the past.
pub async fn compact(server: &Machine, client: &Client) {
    let revision = backed_up(server, client, "", 1).await;
    let socket = format!("unix://{}", server.path("/var/lib/rudder/store.sock").display());
    let store = client::Client::with_options([socket], client::Options::default()).unwrap();
    store.compact(revision, true).await.unwrap();
}

pub async fn delete(client: &Client, resource: &Resource, namespace: &str, name: &str) {
    client.delete(resource, namespace, name, &DeleteOptions::default()).await.unwrap();
    until(&format!("{name} is gone"), async || {
        client.get(resource, namespace, name).await.is_err_and(|error| error.is_not_found())
    })
    .await;
}

pub fn claim(name: &str) -> Object {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let metadata = json!({"name": name, "namespace": "default"});
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
}

pub fn assert_has(printed: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| printed.contains(part)), "not all of {parts:?} are in:\n{printed}");
}

pub async fn versions_outlast_compaction(server: &Machine) {
    let client = server.client();
    backed_up(server, &client, "", 1).await;
    let first =
        client.clone().with_user_agent("creator").create(&CONFIG_MAPS, &config_map("settings", "first")).await.unwrap();
    let editor = client.clone().with_user_agent("editor");
    editor.patch(&CONFIG_MAPS, "default", "settings", &Patch::Merge(json!({"data": {"key": "second"}}))).await.unwrap();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login", "namespace": "default"}, "data": {"password": "c2VzYW1l"}});
    client.create(&SECRETS, &secret).await.unwrap();
    delete(&client, &SECRETS, "default", "login").await;
    compact(server, &client).await;
    delete(&client, &CONFIG_MAPS, "default", "settings").await;

    let table = server.must("rudder history cm/settings");
    let rows: Vec<Vec<&str>> = table.lines().skip(1).map(|line| line.split_whitespace().skip(2).collect()).collect();
    assert_eq!(rows, [&["created", "creator"][..], &["updated", "editor", "data.key"], &["deleted", "-"]], "{table}");
    assert_has(&server.must("rudder history configmap settings --diff"), &["-  key: first\n+  key: second"]);
    assert_has(&server.must(&format!("rudder history cm/settings --at {}", revision(&first))), &["key: first"]);
    assert!(!server.must("rudder history secret/login --diff").contains("c2VzYW1l"));
    assert_has(&server.must("rudder history secret/login --diff --show-secrets"), &["password: c2VzYW1l"]);
    server.refused("rudder history cm/settings -n kube-system", "no version of cm/settings");
    server.refused("rudder history nonsense/settings", "no kind \"nonsense\"");

    server.must("rudder undelete secret/login");
    assert_eq!(client.get(&SECRETS, "default", "login").await.unwrap()["data"], secret["data"]);
    client.create(&CONFIG_MAPS, &config_map("settings", "third")).await.unwrap();
    assert_has(&server.must("rudder undelete cm/settings"), &["exists"]);
    assert_eq!(client.get(&CONFIG_MAPS, "default", "settings").await.unwrap()["data"]["key"], "third");
}

pub async fn a_namespace_returns(server: &Machine) {
    let client = server.client();
    let widgets = Resource {
        group: "example.com".into(),
        version: "v1".into(),
        plural: "widgets".into(),
        kind: "Widget".into(),
        namespaced: true,
    };
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wg"]},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    client.create(&CUSTOM_RESOURCE_DEFINITIONS, &definition).await.unwrap();
    client
        .create(&NAMESPACES, &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}))
        .await
        .unwrap();
    // The default service account and the custom resource take a moment to be there.
    let create = async |resource: &Resource, mut object: Object| {
        object["metadata"]["namespace"] = "shop".into();
        eventually(&format!("{} is created", object.name()), async || client.create(resource, &object).await.ok()).await
    };
    let widget =
        create(&widgets, json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "first"}}))
            .await;
    let mut owned = config_map("owned", "value");
    owned["metadata"]["ownerReferences"] = json!([widgets.owner_reference(&widget, true)]);
    create(&CONFIG_MAPS, owned).await;
    let mut web = deployment("web", "page");
    web["spec"]["replicas"] = 1.into();
    create(&DEPLOYMENTS, web).await;
    let mut services = Vec::new();
    for name in ["web", "displaced"] {
        let mut object = service(name);
        object["spec"]["type"] = "NodePort".into();
        services.push(create(&SERVICES, object).await);
    }
    let script = "for f in /kept/file /trashed/file; do test -e $f || echo $RANDOM$RANDOM >$f; done; exec sleep 1000";
    let mut writer = pod("writer", script);
    let claims = ["kept", "trashed", "lost"];
    for name in claims {
        create(&PERSISTENT_VOLUME_CLAIMS, claim(name)).await;
    }
    writer["spec"]["volumes"] =
        claims.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})).into();
    writer["spec"]["containers"][0]["volumeMounts"] =
        claims.map(|name| json!({"name": name, "mountPath": format!("/{name}")})).into();
    create(&PODS, writer).await;
    let read_file = async || {
        eventually("the writer has its file", async || {
            server.containers().iter().find(|container| container.pod == "writer")?;
            Some(server.exec("writer", "test -s /trashed/file; cat /kept/file /trashed/file"))
                .filter(|(is_ok, _)| *is_ok)
        })
        .await
    };
    let written = read_file().await;
    let volume_of = async |name: &str| {
        client.get(&PERSISTENT_VOLUME_CLAIMS, "shop", name).await.unwrap().text("/spec/volumeName").to_owned()
    };
    let kept = volume_of("kept").await;
    let trashed = volume_of("trashed").await;
    let lost = volume_of("lost").await;
    let retain = Patch::Merge(json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}));
    client.patch(&PERSISTENT_VOLUMES, "", &kept, &retain).await.unwrap();
    let pull_secrets = Patch::Merge(json!({"imagePullSecrets": [{"name": "registry"}]}));
    client.patch(&SERVICE_ACCOUNTS, "shop", "default", &pull_secrets).await.unwrap();

    delete(&client, &NAMESPACES, "", "shop").await;
    let is_gone =
        async |name: &str| client.get(&PERSISTENT_VOLUMES, "", name).await.is_err_and(|error| error.is_not_found());
    until("the volumes are gone", async || is_gone(&trashed).await && is_gone(&lost).await).await;
    server.must(&format!("rm -r /var/lib/rudder/volumes/.trash/{lost}.*"));
    let mut successor = service("successor");
    successor["spec"] = services[1]["spec"].clone();
    client.create(&SERVICES, &successor).await.unwrap();
    compact(server, &client).await;
    assert_has(&server.must("rudder history wg/first -n shop"), &["created", "deleted"]);
    let refused = |command: &str| {
        let (is_back, printed) = server.run(command);
        assert!(!is_back, "{printed}");
        assert_has(&printed, &["claim/kept: with its volume", "claim/trashed: with its volume", "--allow-empty"]);
        assert_has(&printed, &["pod/writer: it is not created without the data of persistentvolumeclaim/lost"]);
        printed
    };
    assert_has(&refused("rudder undelete ns/shop --dry-run"), &["would create deployment/web"]);
    assert!(client.get(&NAMESPACES, "", "shop").await.unwrap_err().is_not_found());
    assert!(is_gone(&trashed).await);

    // Only what needs the lost data stays away, until the user accepts an empty volume.
    assert_has(&refused("rudder undelete namespace shop"), &["its address", "its node port", "replicaset/web-"]);
    assert!(client.get(&PERSISTENT_VOLUME_CLAIMS, "shop", "lost").await.unwrap_err().is_not_found());
    assert!(client.get(&PODS, "shop", "writer").await.unwrap_err().is_not_found());
    let printed = server.must("rudder undelete namespace shop --allow-empty");
    assert_has(&printed, &["EMPTY", "data of persistentvolumeclaim/lost is gone"]);
    assert_eq!(read_file().await, written);
    assert!(is_gone(&lost).await);
    let get = async |resource: &Resource, name: &str| client.get(resource, "shop", name).await.unwrap();
    assert_eq!(get(&SERVICES, "web").await["spec"], services[0]["spec"]);
    assert_eq!(get(&SERVICE_ACCOUNTS, "default").await.text("/imagePullSecrets/0/name"), "registry");
    assert_eq!(
        get(&CONFIG_MAPS, "owned").await.text("/metadata/ownerReferences/0/uid"),
        get(&widgets, "first").await.uid()
    );
    until("the deployment is available", async || get(&DEPLOYMENTS, "web").await.is_condition_true("Available")).await;
    assert!(!server.must("rudder undelete ns/shop").contains("created"));

    delete(&client, &CUSTOM_RESOURCE_DEFINITIONS, "", "widgets.example.com").await;
    assert_has(&server.must("rudder history widgets.example.com/first -n shop --limit 1"), &["deleted"]);
    server.must("rudder undelete crd/widgets.example.com");
    get(&widgets, "first").await;
}

pub async fn a_retired_version_is_converted(server: &Machine) {
    let client = server.client();
    let gadgets = |version: &'static str| Resource {
        group: "example.com".into(),
        version: version.into(),
        plural: "gadgets".into(),
        kind: "Gadget".into(),
        namespaced: true,
    };
    let versions = |is_retired: bool| {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        json!([
            {"name": "v1beta1", "served": !is_retired, "storage": !is_retired, "schema": schema},
            {"name": "v1", "served": true, "storage": is_retired, "schema": schema},
        ])
    };
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "gadgets.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "gadgets", "kind": "Gadget"}, "versions": versions(false)},
    });
    client.create(&CUSTOM_RESOURCE_DEFINITIONS, &definition).await.unwrap();
    let metadata = json!({"name": "old", "namespace": "default"});
    let old = json!({"apiVersion": "example.com/v1beta1", "kind": "Gadget", "metadata": metadata, "spec": {"size": 3}});
    let retired = gadgets("v1beta1");
    let served = gadgets("v1");
    eventually("the gadget is created", async || client.create(&retired, &old).await.ok()).await;
    let retire = Patch::Merge(json!({"spec": {"versions": versions(true)}}));
    client.patch(&CUSTOM_RESOURCE_DEFINITIONS, "", definition.name(), &retire).await.unwrap();
    until("the version is retired", async || client.get(&retired, "default", "old").await.is_err()).await;
    delete(&client, &served, "default", "old").await;

    server.must("rudder undelete gadget/old");
    assert_eq!(client.get(&served, "default", "old").await.unwrap()["spec"], old["spec"]);
}

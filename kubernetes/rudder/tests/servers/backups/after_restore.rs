//! A restore to a moment at which things were being deleted, and `rudder history` and `rudder undelete` after it.

use api_client::{Client, DeleteOptions, Patch, Resource, resource::*};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, eventually, until, workloads::pod};

use super::{
    backed_up, config_map,
    history::{assert_has, claim, delete},
};

/// Runs a pod on the claim of its name. Returns the claim's file, which the first pod fills with a random number.
async fn read_claim(server: &Machine, client: &Client, name: &str) -> String {
    let mut object = pod(name, "test -e /data/file || echo $RANDOM$RANDOM >/data/file; exec sleep 1000");
    object["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    object["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    // The default service account takes a moment to be there.
    eventually("the pod is created", async || client.create(&PODS, &object).await.ok()).await;
    eventually("the pod has its file", async || {
        server.containers().iter().find(|container| container.pod == name)?;
        let (is_ok, text) = server.exec(name, "cat /data/file");
        (is_ok && !text.is_empty()).then_some(text)
    })
    .await
}

async fn create_in_shop(client: &Client, resource: &Resource, mut object: Object) {
    object["metadata"]["namespace"] = "shop".into();
    client.create(resource, &object).await.unwrap();
}

pub async fn a_restore_keeps_volumes_and_undelete_follows_it(lab: Lab) {
    let [server] = lab.servers("").await;
    let client = server.client();
    let options = DeleteOptions::default();
    backed_up(&server, &client, "", 1).await;
    let shop = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    client.create(&NAMESPACES, &shop).await.unwrap();
    create_in_shop(&client, &CONFIG_MAPS, config_map("login", "old")).await;
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("rescued")).await.unwrap();
    let rescued = read_claim(&server, &client, "rescued").await;
    // This claim is deleted after the restored moment, and no pod mounts it then.
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("idle")).await.unwrap();
    let idle = read_claim(&server, &client, "idle").await;
    let bound = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "idle").await.unwrap();
    let idle_file = format!("/var/lib/rudder/volumes/{}/file", bound.text("/spec/volumeName"));
    delete(&client, &PODS, "default", "idle").await;
    // Its pod holds the claim.
    client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", "rescued", &options).await.unwrap();
    let deleting = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "rescued").await.unwrap();
    let moment = deleting.resource_version();
    let volume = deleting.text("/spec/volumeName");
    let policy = async || {
        let found = client.get(&PERSISTENT_VOLUMES, "", volume).await.unwrap();
        found.text("/spec/persistentVolumeReclaimPolicy").to_owned()
    };

    server.refused("rudder undelete pvc/rescued --dry-run", "is still being deleted");
    assert_eq!(policy().await, "Delete");
    server.refused("rudder undelete pvc/rescued", "is still being deleted");
    assert_eq!(policy().await, "Retain");
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("later")).await.unwrap();
    let later = read_claim(&server, &client, "later").await;
    delete(&client, &PERSISTENT_VOLUME_CLAIMS, "default", "idle").await;
    until("the data is in the trash", async || !server.path(&idle_file).exists()).await;
    // A finalizer keeps the namespace terminating until the restore.
    let mut held = config_map("held", "");
    held["metadata"]["finalizers"] = json!(["example.com/held"]);
    create_in_shop(&client, &CONFIG_MAPS, held).await;
    delete(&client, &CONFIG_MAPS, "shop", "login").await;
    client.delete(&NAMESPACES, "", "shop", &options).await.unwrap();
    backed_up(&server, &client, "", 1).await;

    server.stop().await;
    assert_has(&server.must(&format!("rudder restore --yes --to {moment}")), &[&format!("{volume} (default/rescued)")]);
    server.restart().await;
    assert_eq!(policy().await, "Retain");
    until("the data has left the trash", async || server.path(&idle_file).exists()).await;
    assert_eq!(server.must(&format!("cat {idle_file}")).trim(), idle.trim());
    assert_has(&server.must("rudder history cm/login -n shop | tail -n 1"), &["restored"]);
    assert_has(&server.must("rudder history pvc/later | tail -n 1"), &["removed by restore"]);

    // The deletion that the restore has brought back ends, and the command is repeated as it asked.
    delete(&client, &PODS, "default", "rescued").await;
    until("the claim is gone", async || {
        client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "rescued").await.is_err_and(|error| error.is_not_found())
    })
    .await;
    for (name, written) in [("rescued", rescued), ("later", later)] {
        assert_has(&server.must(&format!("rudder undelete pvc/{name}")), &["with its volume"]);
        until("the former pod has stopped", async || server.containers().iter().all(|one| one.pod != name)).await;
        assert_eq!(read_claim(&server, &client, name).await, written, "{name}");
    }

    client.patch(&CONFIG_MAPS, "shop", "login", &Patch::Merge(json!({"data": {"key": "new"}}))).await.unwrap();
    delete(&client, &NAMESPACES, "", "shop").await;
    server.must("rudder undelete namespace/shop");
    assert_eq!(client.get(&CONFIG_MAPS, "shop", "login").await.unwrap()["data"]["key"], "new");

    // A new claim has taken the name of a deleted one.
    delete(&client, &PODS, "default", "later").await;
    let former = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", "later").await.unwrap();
    delete(&client, &PERSISTENT_VOLUME_CLAIMS, "default", "later").await;
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("later")).await.unwrap();
    let (is_back, printed) = server.run("rudder undelete pvc/later");
    assert!(!is_back, "{printed}");
    let (_, at) = printed.split_once("repeat this command with ").unwrap_or_else(|| panic!("{printed}"));
    let at = at.split(';').next().unwrap();
    delete(&client, &PERSISTENT_VOLUME_CLAIMS, "default", "later").await;
    let expected = format!("with its volume {}", former.text("/spec/volumeName"));
    assert_has(&server.must(&format!("rudder undelete pvc/later {at}")), &[&expected]);
}

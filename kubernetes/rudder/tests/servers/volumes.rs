//! The trash of the default class's volumes, on a disk that fills up.

use api_client::{
    DeleteOptions, Patch, Selection,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, RESOURCE_QUOTAS},
};
use schema::{ObjectExt as _, time};
use serde_json::json;
use testkit::{Lab, eventually, until, workloads};

use crate::cluster::claim;

pub async fn the_trash_is_emptied_before_a_pod_is_evicted(lab: Lab) {
    let server = lab.machine();
    server.must(
        "cd /var/lib; mkdir -p disk kubelet rudder/volumes; mount -t tmpfs -o size=40m tmpfs disk; \
         mkdir disk/kubelet disk/volumes; mount --bind disk/kubelet kubelet; mount --bind disk/volumes rudder/volumes",
    );
    server.start("--volume-trash 2h").await;
    let client = server.client();
    server.run_pod(&client, "bystander", "sleep 1000").await;
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("data")).await.unwrap();
    let mut writer = workloads::pod("writer", "busybox dd if=/dev/zero of=/data/file bs=1M count=30");
    writer["spec"]["restartPolicy"] = "Never".into();
    writer["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    writer["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    client.create(&PODS, &writer).await.unwrap();
    workloads::until(&client, &PODS, "writer", |pod| pod.text("/status/phase") == "Succeeded").await;

    client.delete(&PODS, "default", "writer", &DeleteOptions::default()).await.unwrap();
    client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", "data", &DeleteOptions::default()).await.unwrap();
    let volume = eventually("the volume is released", async || {
        let volumes = client.list(&PERSISTENT_VOLUMES, &Selection::all()).await.unwrap().items;
        volumes.into_iter().find(|volume| volume.text("/status/phase") == "Released")
    })
    .await;
    let left = time::parse(volume.annotation("rudder.io/trashed-until").unwrap()).unwrap() - time::now();
    assert!((100..=120).contains(&left.whole_minutes()), "{left}");
    server.must(&format!("test -s {}/file", volume.text("/spec/local/path")));

    // The quota holds the remover back until the kubelet would have evicted a pod.
    let quota = json!({"metadata": {"name": "none", "namespace": "kube-system"}, "spec": {"hard": {"pods": "0"}}});
    client.create(&RESOURCE_QUOTAS, &quota).await.unwrap();
    until("the quota applies", async || {
        client.get(&RESOURCE_QUOTAS, "kube-system", "none").await.unwrap().text("/status/hard/pods") == "0"
    })
    .await;
    server.must("dd if=/dev/zero of=/var/lib/disk/filler bs=1M count=9");
    until("evictions wait", async || server.log().contains("evictions wait for the trash")).await;
    client.delete(&RESOURCE_QUOTAS, "kube-system", "none", &DeleteOptions::default()).await.unwrap();
    // A change ends the controller's backoff.
    let label = Patch::Merge(json!({"metadata": {"labels": {"synced": "again"}}}));
    let patched = client.patch(&PERSISTENT_VOLUMES, "", volume.name(), &label).await;
    assert!(patched.is_ok() || patched.is_err_and(|error| error.is_not_found()));

    workloads::gone(&client, &PERSISTENT_VOLUMES, &Selection::all()).await;
    assert_eq!(server.must("ls /var/lib/rudder/volumes"), "");
    assert!(!server.log().contains("evicting a pod"));
    assert_eq!(client.get(&PODS, "default", "bystander").await.unwrap().text("/status/phase"), "Running");
}

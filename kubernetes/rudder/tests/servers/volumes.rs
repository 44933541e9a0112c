//! The trash of the default class's volumes, on a disk that fills up; and their reset on a disk with other files.

use api_client::{
    DeleteOptions, Selection,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS},
};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Lab, until, workloads};

use crate::cluster::{claim, fill_volume};

const TRASH: &str = "/var/lib/rudder/volumes/.trash";

pub async fn the_trash_is_emptied_before_a_pod_is_evicted(lab: Lab) {
    let server = lab.machine();
    server.must(
        "cd /var/lib; mkdir -p disk kubelet rudder/volumes; mount -t tmpfs -o size=40m tmpfs disk; \
         mkdir disk/kubelet disk/volumes; mount --bind disk/kubelet kubelet; mount --bind disk/volumes rudder/volumes",
    );
    // The threshold is far above the 5% at which any disk loses its trash.
    server.start("--volume-trash 2h '--kubelet-arg=eviction-hard=nodefs.available<30%'").await;
    let client = server.client();
    server.run_pod(&client, "bystander", "sleep 1000").await;
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("data")).await.unwrap();
    let mut writer = workloads::pod("writer", "busybox dd if=/dev/zero of=/data/file bs=1M count=20");
    writer["spec"]["restartPolicy"] = "Never".into();
    writer["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    writer["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    client.create(&PODS, &writer).await.unwrap();
    workloads::until(&client, &PODS, "writer", |pod| pod.text("/status/phase") == "Succeeded").await;

    client.delete(&PODS, "default", "writer", &DeleteOptions::default()).await.unwrap();
    client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", "data", &DeleteOptions::default()).await.unwrap();
    workloads::gone(&client, &PERSISTENT_VOLUMES, &Selection::all()).await;
    // A newer entry, which need not go to make room.
    server.must(&format!("cd {TRASH}; test -s pvc-*.7200/file && mkdir pvc-newer.9999999999.7200"));

    server.must("dd if=/dev/zero of=/var/lib/disk/filler bs=1M count=12");
    until("the trash has made room", async || server.log().contains("removed a deleted volume's data")).await;
    assert_eq!(server.must(&format!("ls {TRASH}")).trim(), "pvc-newer.9999999999.7200");
    assert!(!server.log().contains("evicting a pod"));
    assert_eq!(client.get(&PODS, "default", "bystander").await.unwrap().text("/status/phase"), "Running");
}

pub async fn a_reset_deletes_only_rudders_volumes(lab: Lab) {
    let server = lab.machine();
    server.must("cd /var/lib; mkdir -p disk/volumes rudder; ln -s ../disk/volumes rudder/volumes");
    server.start("").await;
    let file = fill_volume(&server, "own").await;
    let own = file.trim_end_matches("/file");
    server.stop().await;
    // Earlier releases set no mark.
    rustix::fs::removexattr(server.path(own), "user.rudder.volume").unwrap();
    let foreign = "pvc-0b5e0a52-1111-4222-8333-944445555666";
    let others = format!("{foreign} {foreign}_default_photos .backup/photos .trash/photos");
    server.must(&format!("cd /var/lib/disk/volumes; mkdir -p {others}"));

    let prompt = server.run("echo no | script -qec 'rudder reset --volumes' /dev/null").1;
    assert!(prompt.contains(&format!("These are deleted:\r\n  {own}\r\nContinue?")), "{prompt}");
    let printed = server.must("rudder reset");
    assert!(printed.contains("kept the data of 1 claims"), "{printed}");
    let printed = server.must("rudder reset --volumes");
    assert!(printed.contains(foreign), "{printed}");
    server.must(&format!("test ! -e {own}; cd /var/lib/disk/volumes; rmdir {others}"));
}

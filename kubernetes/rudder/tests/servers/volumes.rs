//! The default class's volumes and their trash, on a disk that fills up; and their reset on a disk with other files.

use api_client::{
    Client, DeleteOptions, Selection,
    resource::{DEPLOYMENTS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, eventually, until, workloads};

use crate::cluster::{claim, fill_volume};

const TRASH: &str = "/var/lib/rudder/volumes/.trash";

pub async fn a_claim_that_fills_the_disk_stops_only_its_own_pods(lab: Lab) {
    const NAMED: &str = "the claim default/logs uses";
    let server = lab.machine();
    server.must(
        "cd /var/lib; mkdir -p disk kubelet rudder; mount -t tmpfs -o size=500m tmpfs disk; \
         for name in kubelet rudder; do mkdir disk/$name; mount --bind disk/$name $name; done",
    );
    // As on a large disk, the server's reserve cannot lift the free space above the threshold.
    let threshold = "'--kubelet-arg=eviction-hard=nodefs.available<25%'";
    server.start(threshold).await;
    let client = server.client();
    server.run_pod(&client, "bystander", "sleep 1000").await;
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("logs")).await.unwrap();
    // Once it is told to, it takes every byte that becomes free, as fast as it can.
    let script = "until rm /data/go; do touch /data/waits; sleep 0.1; done 2>/dev/null; rm /data/waits; \
                  while :; do busybox dd if=/dev/zero bs=1M >>/data/log; sleep 0.1; done 2>/dev/null";
    let mut writer = workloads::deployment("writer", "");
    let mut spec = workloads::pod("writer", script)["spec"].take();
    spec["priorityClassName"] = "system-cluster-critical".into();
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "logs"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    writer["spec"]["template"]["spec"] = spec;
    writer["spec"]["replicas"] = 1.into();
    client.create(&DEPLOYMENTS, &writer).await.unwrap();
    let writer_waits = async || server.run("ls /var/lib/rudder/volumes/pvc-*/waits 2>/dev/null").1.contains("pvc-");
    let fill = || server.must("cd /var/lib/rudder/volumes/pvc-*; touch go");
    let check = async |new_pod: &str, evictions: usize| {
        until("the writer is evicted, and its replacement waits", async || {
            let Ok(pods) = client.list(&PODS, &Selection::all().labels("app=writer")).await else { return false };
            let evicted = pods.items.iter().filter(|pod| pod.text("/status/message").contains(NAMED));
            evicted.count() == evictions && pods.items.len() == evictions + 1
        })
        .await;
        // The node lists a failure after 10 s, by when the eviction manager has seen the disk too.
        for object in ["deployment/writer", "pvc/logs", "nodes"] {
            until("`why` names the claim", async || {
                let printed = server.run(&format!("rudder why {object}")).1;
                printed.split_whitespace().collect::<Vec<_>>().join(" ").contains(NAMED)
            })
            .await;
        }
        server.run_pod(&client, new_pod, "sleep 1000").await;
        assert_eq!(client.get(&PODS, "default", "bystander").await.unwrap().text("/status/phase"), "Running");
        assert!(!server.log().contains("an eviction threshold is met"));
        assert!(!writer_waits().await);
        let created = schema::time::now();
        until("the backup has the new pod", async || {
            let printed = server.run("rudder status -o json").1;
            let status: Object = serde_json::from_str(&printed).unwrap_or_default();
            status.text("/backups/0/lastSuccess") > schema::time::format(created).as_str()
        })
        .await;
    };

    until("the writer runs", &writer_waits).await;
    let has_reserve =
        async || server.path("/var/lib/rudder/disk-reserve").metadata().is_ok_and(|it| it.len() == 96 << 20);
    until("the server has its reserve", &has_reserve).await;
    fill();
    check("first", 1).await;
    server.must("mount -o remount,size=800m /var/lib/disk");
    until("the writer runs again", &writer_waits).await;
    until("the reserve is whole again", &has_reserve).await;

    // The disk fills up while no kubelet watches it.
    until("the saved record has the claim as running", async || {
        !server.must("cat /run/rudder-local-path-claims.json").contains(NAMED)
    })
    .await;
    server.stop().await;
    fill();
    let status = eventually("the disk is full", async || {
        Some(server.run("rudder status").1).filter(|printed| printed.contains("/var/lib/rudder is full"))
    })
    .await;
    assert!(!status.contains("systemctl start"), "{status}");
    for printed in [status, server.run("rudder doctor").1] {
        assert!(printed.contains("the disk of /var/lib/rudder/volumes has less than"), "{printed}");
        assert!(printed.contains(NAMED), "{printed}");
    }
    server.start(threshold).await;
    check("second", 2).await;
}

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
    assert!(!has_disk_pressure(&client, &server).await);

    server.must("dd if=/dev/zero of=/var/lib/disk/filler bs=1M count=32");
    until("the trash is not enough", async || has_disk_pressure(&client, &server).await).await;
    assert_eq!(server.must(&format!("ls {TRASH}")).trim(), "");
}

async fn has_disk_pressure(client: &Client, server: &Machine) -> bool {
    client.get(&NODES, "", server.name()).await.unwrap().is_condition_true("DiskPressure")
}

pub async fn a_reset_deletes_only_rudders_volumes(lab: Lab) {
    let server = lab.machine();
    server.must("cd /var/lib; mkdir -p disk/volumes rudder; ln -s ../disk/volumes rudder/volumes");
    server.start("").await;
    let file = fill_volume(&server, "own").await;
    let own = file.trim_end_matches("/file");
    server.stop().await;
    // Earlier releases wrote no record.
    server.must("rm -r /var/lib/disk/volumes/generations");
    let foreign = "pvc-0b5e0a52-1111-4222-8333-944445555666";
    let others = format!("{foreign} {foreign}_default_photos .backup/photos .trash/photos");
    server.must(&format!("cd /var/lib/disk/volumes; mkdir -p {others}"));

    let prompt = server.run("echo no | script -qec 'rudder reset --volumes' /dev/null").1;
    assert!(prompt.contains(&format!("These are deleted:\r\n  {own}\r\nContinue?")), "{prompt}");
    server.refused("rudder reset --volumes", "Give --yes");
    server.refused("rudder reset --backups", "Give --yes");
    let printed = server.must("rudder reset");
    assert!(printed.contains("kept the data of 1 claims"), "{printed}");
    let printed = server.must("rudder reset --volumes --yes");
    assert!(printed.contains(foreign), "{printed}");
    server.must(&format!("test ! -e {own}; cd /var/lib/disk/volumes; rmdir {others}"));
}

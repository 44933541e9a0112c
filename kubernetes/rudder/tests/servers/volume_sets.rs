//! The two claims of one pod are copied at one moment, and restored together.

use api_client::resource::{DEPLOYMENTS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Lab, eventually, lan::SHARED, until, workloads};

use crate::cluster::claim;

/// The log is never behind the data, and one line ahead at most. Each start records both lengths before it writes.
const WRITER: &str = ": >>/log/rows >>/data/rows; \
                      echo $(busybox wc -l </log/rows) $(busybox wc -l </data/rows) >/data/start; \
                      while :; do echo >>/log/rows; echo >>/data/rows; sleep 0.01; done";

pub async fn the_claims_of_one_pod_are_copied_and_restored_together(lab: Lab) {
    let server = lab.machine();
    let flags = format!("--backup-dir {SHARED}/backups");
    server.must(&format!("mkdir {SHARED}/backups"));
    server.start(&format!("{flags} --backup-volumes-interval 0")).await;
    let client = server.client();
    let names = ["data", "log"];
    let mut spec = workloads::pod("db", WRITER)["spec"].take();
    spec["volumes"] = json!(names.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}})));
    spec["containers"][0]["volumeMounts"] =
        json!(names.map(|name| json!({"name": name, "mountPath": format!("/{name}")})));
    let mut deployment = workloads::deployment("db", "");
    deployment["spec"]["replicas"] = 1.into();
    deployment["spec"]["template"]["spec"] = spec;
    // A hook that writes a dump does not keep the pod from writing.
    deployment["spec"]["template"]["metadata"]["annotations"] =
        json!({"pre.hook.backup.velero.io/command": r#"["sh", "-c", "cat /data/rows >/data/dump"]"#});
    client.create(&DEPLOYMENTS, &deployment).await.unwrap();
    for name in names {
        client.create(&PERSISTENT_VOLUME_CLAIMS, &claim(name)).await.unwrap();
    }
    for name in names {
        until("the pod has used the volume", async || {
            let bound = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", name).await.unwrap();
            let Some(volume) = bound["spec"]["volumeName"].as_str() else { return false };
            let volume = client.get(&PERSISTENT_VOLUMES, "", volume).await;
            volume.is_ok_and(|volume| volume.annotation("rudder.io/directory") == Some("created"))
        })
        .await;
    }
    until("the pod writes", async || server.run("cd /var/lib/rudder/volumes; test -s $(dirname pvc-*/start)/rows").0)
        .await;

    let printed = server.must("timeout 300 rudder volume backup log");
    assert_eq!(printed.matches("consistency: frozen").count(), 2, "{printed}");
    server.refused(&format!("rudder volume restore data --together --yes --to '1 hour ago' {flags}"), "share a pod");
    let printed = server.must(&format!("timeout 300 rudder volume restore data --together --yes {flags}"));
    assert!(printed.contains("data is restored") && printed.contains("log is restored"), "{printed}");
    // The names of the directories that were set aside end with a time in UTC.
    server.must("test -s /var/lib/rudder/volumes/pvc-*[!Z]/dump");
    let (log, data) = eventually("the pod starts on the restored claims", async || {
        let (_, lengths) = server.run("cat /var/lib/rudder/volumes/pvc-*[!Z]/start");
        let (log, data) = lengths.trim().split_once(' ')?;
        Some((log.parse::<u32>().ok()?, data.parse::<u32>().ok().filter(|rows| *rows > 0)?))
    })
    .await;
    assert!(log == data || log == data + 1, "the log has {log} rows, and the data {data}");

    // No claim is replaced that the command does not ask for.
    let printed = server.must(&format!("timeout 300 rudder volume restore data --yes {flags}"));
    assert!(printed.contains("shares a pod with log") && !printed.contains("log is restored"), "{printed}");
}

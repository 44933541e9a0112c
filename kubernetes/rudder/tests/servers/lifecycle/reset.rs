//! `rudder reset`.

use api_client::resource::{JOBS, PERSISTENT_VOLUME_CLAIMS};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{
    Rudder,
    workloads::{job, until},
};

use super::commands::{must, refused, run};

pub async fn only_rudders_files_are_removed(rudder: Rudder) {
    let client = rudder.client();
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "default"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim).await.unwrap();
    let mut write = job("write", "echo kept >/data/file");
    let spec = &mut write["spec"]["template"]["spec"];
    spec["nodeSelector"] = json!({"kubernetes.io/hostname": "machine"});
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    client.create(&JOBS, &write).await.unwrap();
    until(&client, &JOBS, "write", |job| job.is_condition_true("Complete")).await;
    rudder.stop();

    must(
        "mkdir -p /run/disk/pki; echo mine >/run/disk/pki/ca.key; \
         echo 'clusters: [{name: kubernetes}]' >/run/disk/admin.conf",
    );
    refused("reset --data-dir /run/disk", "is not a data directory of Rudder");
    // `script` gives the command a terminal.
    let (succeeded, printed) = run("echo no | script -qec \"$RUDDER reset\" /dev/null");
    assert!(!succeeded && printed.contains("Continue?"), "{printed}");
    must("test -e /var/lib/rudder/admin.conf");

    must("cd /var/lib; echo mine >rudder/ca.crt; mkdir -p kubelet/plugins/x; mount --bind /run/disk kubelet/plugins/x");
    must("$RUDDER reset");
    assert_eq!(must("ls /var/lib/rudder"), "backups\nca.crt\nvolumes");
    assert_eq!(must("cat /var/lib/rudder/volumes/*/file /run/disk/pki/ca.key"), "kept\nmine");
    assert_eq!(must("nft list tables | grep rudder || true; ls /etc/cni/net.d"), "");

    must("rm /var/lib/rudder/ca.crt; cd /var/lib/rudder/volumes/pvc-*; mkdir share; mount --bind /run/disk share");
    refused("reset --volumes --yes", "share");
    must(
        "test -e /run/disk/pki/ca.key; umount /var/lib/rudder/volumes/*/share; $RUDDER reset --volumes --backups --yes",
    );
    assert_eq!(must("ls /var/lib/rudder"), "");
}

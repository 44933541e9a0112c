//! What pods get from their volumes.

use std::{fs, time::Instant};

use schema::{Object, ObjectExt};
use serde_json::json;
use testkit::image;

use crate::volumes::{Api, Kubelet, Pod, claim, exists, mode, mounts, sh, share::Share, until};

/// Without the record of its directory, a volume that is created while the kubelet starts counts as one that had it.
fn provisioned() -> Object {
    json!({"pv.kubernetes.io/provisioned-by": "rudder.io/local-path", "rudder.io/directory": "pending"})
}

/// A claim as the default storage class provisions it.
fn local_path(api: &Api, name: &str, path: &str) -> Object {
    claim(api, name, provisioned(), json!({"local": {"path": path}}))
}

/// A claim as the default storage class provisions it for the kubelet of an earlier release.
fn older_local_path(api: &Api, name: &str, path: &str) -> Object {
    claim(api, name, provisioned(), json!({"hostPath": {"path": path, "type": "DirectoryOrCreate"}}))
}

fn on_node(name: &str) -> Object {
    let expression = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [name]});
    json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}})
}

pub async fn a_local_volume_is_set_up_and_survives_its_pod(api: &Api) {
    sh("cd /run/data; mkdir -p local/sub/early local/sub/late; echo data >local/file; echo host >host-file
        ln -s /run/data/host-file local/link; mount -t tmpfs -o mode=755 tmpfs local/sub/early; echo 1 >local/sub/early/file");
    let spec = json!({
        "local": {"path": "/run/data/local"},
        "mountOptions": ["noexec"],
        "nodeAffinity": on_node("machine"),
        "accessModes": ["ReadWriteOncePod"],
    });
    let volume = claim(api, "local", json!({"pv.beta.kubernetes.io/gid": "4000"}), spec);
    let script =
        "id -G | tr ' ' '\\n' | sort | xargs; grep ' /local ' /proc/mounts | grep -o noexec; stat -c '%a %g' /new";
    let pod = Pod::new(api, "local", script, vec![volume.clone()])
        .spec("securityContext", json!({"fsGroup": 3000}))
        .mount(json!({"name": "local", "mountPath": "/sub", "subPath": "sub"}))
        .mount(json!({"name": "local", "mountPath": "/new", "subPath": "a/b"}))
        .create();
    assert_eq!(pod.output().await, "0 3000 4000\nnoexec\n2775 3000");
    assert_eq!(mode("/run/data/local/file"), "664 3000");
    assert_eq!([mode("/run/data/host-file"), mode("/run/data/local/sub/early/file")], ["644 0", "644 0"]);
    assert_eq!([mode(&pod.directory()), mode(&format!("{}/etc-hosts", pod.directory()))], ["750 0", "644 0"]);

    let second = Pod::new(api, "second", "true", vec![volume]).create();
    second.is_held_up_by("volume uses the ReadWriteOncePod access mode and is already in use by another pod").await;
    second.delete().await;

    // These propagate into the pod's directory, and must not be unmounted from there.
    sh("cd /run/data/local; mount -t tmpfs tmpfs sub/late; echo 2 >sub/late/file");
    sh("cd /run/data; mount -t tmpfs tmpfs local/a/b; echo 3 >local/a/b/file");
    pod.delete().await;
    assert_eq!(sh("cd /run/data/local; cat file sub/early/file sub/late/file a/b/file"), "data\n1\n2\n3");
}

pub async fn a_local_volume_is_expanded(api: &Api) {
    sh("mkdir /run/data/growing");
    let volume = |name: &str, status: Object| {
        let spec = json!({"local": {"path": "/run/data/growing"}, "capacity": {"storage": "2Ki"}});
        let volume = claim(api, name, json!({}), spec);
        api.change("persistentvolumeclaims", name, |claim| {
            claim["spec"]["resources"] = json!({"requests": {"storage": "3Ki"}});
            claim["status"] = status;
            claim["status"]["phase"] = "Bound".into();
            claim["status"]["capacity"] = json!({"storage": "1Ki"});
        });
        volume
    };
    let pending = json!({
        "allocatedResources": {"storage": "3Ki"},
        "allocatedResourceStatuses": {"storage": "NodeResizePending"},
    });
    let volumes = vec![volume("by-hand", json!({})), volume("by-resizer", pending)];
    let pod = Pod::new(api, "growing", "true", volumes).create();
    for (name, size) in [("by-hand", "2Ki"), ("by-resizer", "3Ki")] {
        let status = || api.get("persistentvolumeclaims", name).unwrap()["status"].clone();
        until(|| format!("{size} in {}", status()), || (status().text("/capacity/storage") == size).then_some(()))
            .await;
        assert_eq!(status().get("allocatedResourceStatuses"), None);
    }
    pod.delete().await;
}

pub async fn a_deleted_claim_is_mounted_only_while_it_is_protected(api: &Api) {
    let start = |name: &str, finalizer: &str| {
        let path = format!("/run/data/{name}");
        sh(&format!("mkdir {path}"));
        let volume = claim(api, name, json!({}), json!({"local": {"path": path}}));
        let metadata = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [finalizer]});
        api.merge("persistentvolumeclaims", name, json!({"metadata": metadata}));
        Pod::new(api, name, "echo runs", vec![volume]).create()
    };
    let protected = start("protected", "kubernetes.io/pvc-protection");
    let unprotected = start("unprotected", "example.com/other");
    assert_eq!(protected.output().await, "runs");
    unprotected.is_held_up_by("PVC default/unprotected is being deleted").await;
    tokio::join!(protected.delete(), unprotected.delete());
}

pub async fn a_read_only_claim_cannot_be_written(api: &Api) {
    sh("cd /run/data; mkdir -p ro-claim ro-option ro-paths/pvc-1");
    let mut volumes = vec![
        claim(api, "ro-claim", json!({}), json!({"local": {"path": "/run/data/ro-claim"}})),
        local_path(api, "ro-path", "/run/data/ro-paths/pvc-1"),
    ];
    volumes.iter_mut().for_each(|volume| volume["persistentVolumeClaim"]["readOnly"] = true.into());
    let spec = json!({"local": {"path": "/run/data/ro-option"}, "mountOptions": ["ro"]});
    volumes.push(claim(api, "ro-option", json!({}), spec));
    let script = "touch /ro-claim/a /ro-path/a /ro-option/a 2>&1 | grep -c Read-only";
    let pod = Pod::new(api, "read-only", script, volumes).spec("securityContext", json!({"fsGroup": 3000})).create();
    assert_eq!(pod.output().await, "3");
    for directory in ["ro-claim", "ro-option", "ro-paths/pvc-1"] {
        assert_eq!(mode(&format!("/run/data/{directory}")), "755 0");
    }
    // The directory holds only volumes, so its mode is restricted although it existed before.
    assert_eq!(mode("/run/data/ro-paths"), "700 0");
    pod.delete().await;
}

pub async fn a_lost_directory_is_not_created_again(api: &Api) {
    let volume = |name: &str, state: Option<&str>| {
        let provision = if state.is_some() { local_path } else { older_local_path };
        let volume = provision(api, name, &format!("/run/data/lost/volumes/{name}"));
        api.change("persistentvolumes", name, |volume| {
            volume["metadata"]["creationTimestamp"] = "2020-01-01T00:00:00Z".into();
            let annotations = volume["metadata"]["annotations"].as_object_mut().unwrap();
            annotations.remove("rudder.io/directory");
            annotations.extend(state.map(|state| ("rudder.io/directory".to_owned(), state.into())));
        });
        vec![volume]
    };
    let start =
        |name: &str, volumes| Pod::new(api, name, "cat /pvc-*/rows; echo row >>$(echo /pvc-*)/rows", volumes).create();
    let mount_disk = "mount --bind /run/data/lost-disk /run/data/lost";
    sh(&format!(
        "cd /run/data; mkdir -p lost lost-disk/volumes/pvc-older; echo old >lost-disk/volumes/pvc-older/rows; {mount_disk}"
    ));
    let fresh = volume("pvc-fresh", Some("pending"));
    let first = start("lost-first", fresh.clone());
    first.output().await;
    // Backup tools read a claim in the pod's directory.
    assert_eq!(sh(&format!("cat {}/volumes/*/pvc-fresh/rows", first.directory())), "row");

    // The provisioner has not recorded the first directory yet, an older one kept no record, and the third is gone.
    sh("umount /run/data/lost");
    let waiting = [
        start("lost-second", fresh),
        start("lost-older", volume("pvc-older", None)),
        start("lost-gone", volume("pvc-gone", Some("created"))),
    ];
    for pod in &waiting {
        pod.is_held_up_by("is missing on node machine: mount the disk that has it").await;
    }
    assert_eq!(sh("ls /run/data/lost"), "");

    let [second, older, gone] = waiting;
    sh(mount_disk);
    assert_eq!([second.output().await, older.output().await], ["row", "old"]);
    gone.is_held_up_by("`rudder volume choose -n default pvc-gone --empty` starts without data").await;
    assert!(!exists("/run/data/lost-disk/volumes/pvc-gone"));
    tokio::join!(first.delete(), second.delete(), older.delete(), gone.delete());

    // A disk on the volume's own directory leaves its mount point behind.
    let mount_own_disk = "mount --bind /run/data/own-disk /run/data/lost/volumes/pvc-own";
    sh(&format!("cd /run/data; mkdir own-disk lost/volumes/pvc-own; echo own >own-disk/rows; {mount_own_disk}"));
    let own = volume("pvc-own", Some("created"));
    let mounted = start("own-mounted", own.clone());
    assert_eq!(mounted.output().await, "own");
    mounted.delete().await;
    sh("umount /run/data/lost/volumes/pvc-own");
    let unmounted = start("own-unmounted", own);
    unmounted.is_held_up_by("mount or unmount the right disk").await;
    sh(mount_own_disk);
    assert_eq!(unmounted.output().await, "own\nrow");
    unmounted.delete().await;
}

pub async fn a_failed_fs_group_is_retried(api: &Api) {
    sh("cd /run/data; mkdir -p shared/pvc-1 shared/other; mount -t tmpfs tmpfs shared/pvc-1
        touch shared/pvc-1/file; mount -o remount,ro shared/pvc-1");
    let volumes = vec![
        local_path(api, "old", "/run/data/shared/pvc-1"),
        local_path(api, "pvc-2", "/run/data/made/pvc-2"),
        older_local_path(api, "older", "/run/data/made/pvc-3"),
    ];
    let context = json!({"fsGroup": 3000, "fsGroupChangePolicy": "OnRootMismatch"});
    let pod = Pod::new(api, "group", "stat -c '%a %g' /old/file /pvc-2 /older", volumes)
        .spec("securityContext", context)
        .create();
    pod.is_held_up_by("applying fsGroup failed").await;
    sh("mount -o remount,rw /run/data/shared/pvc-1");
    assert_eq!(pod.output().await, "664 3000\n2777 3000\n2777 3000");
    assert_eq!([mode("/run/data/made"), mode("/run/data/shared")], ["700 0", "755 0"]);
    pod.delete().await;
}

pub async fn fs_group_tolerates_a_server_that_refuses_it(api: &Api) {
    let _share = Share::mount("/run/data/squashed");
    let volumes = vec![claim(api, "squashed", json!({}), json!({"local": {"path": "/run/data/squashed"}}))];
    let pod = Pod::new(api, "squashed", "stat -c '%a %g' /squashed", volumes)
        .spec("securityContext", json!({"fsGroup": 3000}))
        .create();
    assert_eq!(pod.output().await, "777 0");
    pod.delete().await;
}

pub async fn fs_group_spares_a_volume_in_use(api: &Api) {
    sh("cd /run/data; mkdir -p busy busy-paths/pvc-1");
    let volumes = vec![
        claim(api, "busy", json!({}), json!({"local": {"path": "/run/data/busy"}})),
        older_local_path(api, "busy-path", "/run/data/busy-paths/pvc-1"),
    ];
    let start = |name: &str, group: u32, script: &str| {
        Pod::new(api, name, script, volumes.clone()).spec("securityContext", json!({"fsGroup": group})).create()
    };
    let show = "stat -c '%a %g' /busy/key /busy-path/key";
    let owner = start("owner", 3000, &format!("umask 077; touch /busy/key /busy-path/key; {show}"));
    assert_eq!(owner.output().await, "600 3000\n600 3000");
    let backup = start("backup", 4000, show);
    assert_eq!(backup.output().await, "600 3000\n600 3000");
    tokio::join!(owner.delete(), backup.delete());

    let one = start("heir-1", 5000, show);
    let other = start("heir-2", 5000, show);
    assert_eq!([one.output().await, other.output().await], ["660 5000\n660 5000"; 2]);
    tokio::join!(one.delete(), other.delete());
}

pub async fn a_volume_is_mounted_when_a_container_uses_it(api: &Api) {
    let mut pod = Pod::new(api, "unused", "echo runs", Vec::new());
    pod.object["spec"]["volumes"].as_array_mut().unwrap().extend([
        json!({"name": "secret", "secret": {"secretName": "absent"}}),
        json!({"name": "path", "hostPath": {"path": "/absent", "type": "Directory"}}),
        json!({"name": "later", "emptyDir": {}}),
    ]);
    let pod = pod.create();
    assert_eq!(pod.output().await, "runs");
    assert!(!exists(&format!("{}/volumes", pod.directory())));

    let debugger =
        Pod::new(api, "debugger", "stat -c %a /later", vec![json!({"name": "later"})]).container("name", json!("d"));
    let pod = pod.spec("ephemeralContainers", debugger.object["spec"]["containers"].clone()).create();
    assert_eq!(debugger.output().await, "777");
    pod.delete().await;
}

pub async fn a_sub_path_needs_its_variable(api: &Api) {
    let pod = Pod::new(api, "tenant", "true", vec![json!({"name": "all", "emptyDir": {}})])
        .container("env", json!([{"name": "TENANT", "value": ""}]))
        .mount(json!({"name": "all", "mountPath": "/own", "subPathExpr": "$(TENANT)"}))
        .create();
    pod.is_held_up_by("missing value for TENANT").await;
    pod.delete().await;
}

pub async fn a_restarted_container_sees_a_changed_config_map(api: &Api) {
    let object = |value: &str| json!({"metadata": {"namespace": "default", "name": "edited"}, "data": {"A": value}});
    let volumes = vec![json!({"name": "edited", "configMap": {"name": "edited"}})];
    api.put("configmaps", object("1"));
    let pod = Pod::new(api, "reader", "cat /edited/A", volumes.clone()).create();
    assert_eq!(pod.output().await, "1");

    api.put("configmaps", object("2"));
    // A second pod shows when the change has reached the kubelet's cache.
    let witness = Pod::new(api, "witness", "until grep 2 /edited/A; do sleep 1; done", volumes).create();
    assert_eq!(witness.output().await, "2");
    fs::remove_file("/run/out/reader").unwrap();
    assert_eq!(pod.output().await, "2");
    tokio::join!(pod.delete(), witness.delete());
}

pub async fn a_config_map_that_changes_during_the_start_is_updated(api: &Api) {
    // The periodic relist would find the change too, but cannot come soon enough in both rounds.
    for name in ["starting-1", "starting-2"] {
        let object = |value: &str| json!({"metadata": {"namespace": "default", "name": name}, "data": {"A": value}});
        let volumes = vec![json!({"name": "edited", "configMap": {"name": name}})];
        let script = "until grep 2 /edited/A; do sleep 0.1; done";
        let hook = format!("touch /out/{name}.hook; while [ -e /out/{name}.hook ]; do sleep 0.1; done");
        let lifecycle = json!({"postStart": {"exec": {"command": ["sh", "-c", hook]}}});
        api.put("configmaps", object("1"));
        let pod = Pod::new(api, name, script, volumes.clone()).container("lifecycle", lifecycle).create();
        let in_hook = format!("/run/out/{name}.hook");
        until(|| pod.describe("the hook"), || exists(&in_hook).then_some(())).await;

        api.put("configmaps", object("2"));
        let witness = Pod::new(api, &format!("{name}-witness"), script, volumes).create();
        assert_eq!(witness.output().await, "2");
        let began = Instant::now();
        fs::remove_file(in_hook).unwrap();
        assert_eq!(pod.output().await, "2");
        assert!(began.elapsed().as_secs() < 20);
        tokio::join!(pod.delete(), witness.delete());
    }
}

pub async fn what_cannot_be_mounted_is_refused(api: &Api) {
    let persistent = |name: &str, spec: Object| claim(api, name, json!({}), spec);
    let elsewhere = json!({"path": "/run/data/elsewhere", "type": "DirectoryOrCreate"});
    let cases = [
        (
            persistent("far", json!({"hostPath": elsewhere, "nodeAffinity": on_node("other")})),
            "the node affinity of volume far does not match node machine",
        ),
        (persistent("rbd", json!({"rbd": {"image": "d"}})), "volumes of type rbd are not supported"),
        (
            persistent("disk", json!({"local": {"path": "/dev/null"}})),
            "/dev/null is neither a directory nor a block device",
        ),
        (persistent("option", json!({"local": {"path": "/run/out"}, "mountOptions": ["discard"]})), "\"discard\""),
        (persistent("host", json!({"hostPath": elsewhere, "mountOptions": ["ro"]})), "mountOptions on hostPath"),
        (json!({"name": "huge", "emptyDir": {"medium": "HugePages"}}), "the medium \"HugePages\""),
    ];
    let pod = Pod::new(api, "refused", "true", cases.iter().map(|(volume, _)| volume.clone()).collect()).create();
    for (_, text) in cases {
        pod.is_held_up_by(text).await;
    }
    assert!(!exists("/run/data/elsewhere"));
    pod.delete().await;
}

pub async fn images_are_mounted_and_released(api: &Api) {
    // So many layers that their paths do not fit into the options of one mount call.
    let import = r#"mkdir -p /run/image/d; cd /run/image
        for n in $(seq 50); do
            echo $n >d/$n; echo $n >d/top; tar cf $n.tar d/$n d/top
            ids="$ids${ids:+,}\"sha256:$(sha256sum $n.tar | cut -c-64)\""; layers="$layers${layers:+,}\"$n.tar\""
        done
        echo '{"architecture": "'$(dpkg --print-architecture)'", "os": "linux", "rootfs": {"type": "layers", "diff_ids": ['$ids']}}' >config.json
        echo '[{"Config": "config.json", "RepoTags": ["example.test/layers:1"], "Layers": ['$layers']}]' >manifest.json
        tar c *.json *.tar | ctr -n k8s.io images import -"#;
    tokio::task::spawn_blocking(move || sh(import)).await.unwrap();
    let volume =
        |name: &str, reference: &str| json!({"name": name, "image": {"reference": reference, "pullPolicy": "Never"}});
    let volumes = vec![volume("one", image::NAME), volume("many", "example.test/layers:1")];
    let script = "ls /one/bin/busybox; cat /many/d/1 /part/top; touch /one/a /many/a /part/a 2>&1 | grep -c Read-only";
    let pod = Pod::new(api, "images", script, volumes)
        .mount(json!({"name": "many", "mountPath": "/part", "subPath": "d"}))
        .create();
    assert_eq!(pod.output().await, "/one/bin/busybox\n1\n50\n3");
    pod.delete().await;
    assert!(!sh("ctr -n k8s.io snapshots list").contains("image-volume"));

    let pod = Pod::new(api, "no-image", "true", vec![volume("none", "example.test/none:1")]).create();
    pod.is_held_up_by("\"example.test/none:1\" is not present").await;
    pod.delete().await;
}

pub async fn a_pod_outlasts_a_config_map_and_the_api_server(api: &Api) {
    let object =
        |name: &str, value: &str| json!({"metadata": {"namespace": "default", "name": name}, "data": {"A": value}});
    api.put("configmaps", object("pruned", "1"));
    api.put("secrets", object("env", "MQ=="));
    let token = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": 600}});
    let volumes = vec![
        json!({"name": "pruned", "configMap": {"name": "pruned"}}),
        json!({"name": "secret", "secret": {"secretName": "env"}}),
        json!({"name": "token", "projected": {"sources": [token]}}),
        json!({"name": "memory", "emptyDir": {"medium": "Memory"}}),
    ];
    let pod = Pod::new(api, "lasting", "echo $A; cat /pruned/A", volumes)
        .container("envFrom", json!([{"secretRef": {"name": "env"}}]))
        .container("resources", json!({"requests": {"memory": "64Mi"}, "limits": {"memory": "64Mi"}}))
        .create();
    assert_eq!(pod.output().await, "1\n1");
    let volumes = format!("{}/volumes/kubernetes.io~", pod.directory());
    assert!(mounts(&format!("{volumes}empty-dir/memory"))[0].contains("size=65536k"));
    assert_eq!(mode(&format!("{volumes}empty-dir/memory")), "1777 0");
    let has_noswap = sh("mkdir /run/probe; mount -t tmpfs -o noswap tmpfs /run/probe && echo yes || true") == "yes";
    assert_eq!(mounts(&format!("{volumes}secret/secret"))[0].contains("noswap"), has_noswap);

    api.delete("configmaps", "pruned");
    pod_reports(&pod, "configmap \"pruned\" not found").await;
    api.put("secrets", object("env", "Mg=="));
    let read = |file: &str| fs::read_to_string(format!("{volumes}{file}")).unwrap_or_default();
    let token = read("projected/token/token");
    let updated = || read("secret/secret/A") == "2" && read("projected/token/token") != token;
    until(|| pod.describe("a new token and secret"), || updated().then_some(())).await;
    assert_eq!(mounts(&format!("{volumes}secret/secret")).len(), 1);

    api.set_down(true);
    let token_requests = || api.requests(http::Method::POST, "/token").len();
    let since = Instant::now();
    let requests = token_requests();
    fs::remove_file("/run/out/lasting").unwrap();
    assert_eq!(pod.output().await, "2\n1");
    // The worker tries to renew the token, but not in a tight loop.
    until(|| "attempts to renew".into(), || (token_requests() >= requests + 2).then_some(())).await;
    assert!(token_requests() - requests <= 5 + 2 * usize::try_from(since.elapsed().as_secs()).unwrap());
    api.set_down(false);

    until(|| "the watch to return".into(), || (api.open_watches("secrets") == 1).then_some(())).await;
    pod.delete().await;
    until(|| "the watch to end".into(), || (api.open_watches("secrets") == 0).then_some(())).await;
}

async fn pod_reports(pod: &Pod, text: &str) {
    let said = || pod.api.events(pod.object.name()).iter().any(|message| message.contains(text));
    until(|| pod.describe(text), || said().then_some(())).await;
}

pub async fn a_pod_that_ran_before_a_reboot_keeps_its_volume(api: &Api, kubelet: &mut Kubelet) {
    kubelet.stop().await;
    let spec = json!({"local": {"path": "/run/data/trimmed"}, "mountOptions": ["discard", "noexec"]});
    let volumes = vec![claim(api, "trimmed", json!({}), spec)];
    let pod = Pod::new(api, "rebooted", "grep ' /trimmed ' /proc/mounts | grep -o noexec", volumes).create();
    // A reboot leaves the pod's directory, without its mounts.
    sh(&format!("mkdir /run/data/trimmed {0}; touch {0}/etc-hosts", pod.directory()));
    *kubelet = Kubelet::start(api);
    assert_eq!(pod.output().await, "noexec");
    pod.delete().await;
    println!("pods::a_pod_that_ran_before_a_reboot_keeps_its_volume: ok");
}

/// As after a restore of the cluster, which brings back the predecessor of a running pod.
pub async fn a_pod_waits_for_an_orphan_on_its_volume(api: &Api, kubelet: &mut Kubelet) {
    sh("mkdir /run/data/contested");
    let spec = json!({"local": {"path": "/run/data/contested"}, "accessModes": ["ReadWriteOnce"]});
    let volumes = vec![claim(api, "contested", json!({}), spec)];
    // Its shell ignores SIGTERM, so it runs until its output is removed.
    let orphan = Pod::new(api, "successor", "echo data >/contested/file", volumes.clone())
        .spec("terminationGracePeriodSeconds", json!(600))
        .create();
    orphan.output().await;

    kubelet.stop().await;
    api.delete("pods", "successor");
    let mut pod = Pod::new(api, "predecessor", "cat /contested/file", volumes.clone()).create();
    *kubelet = Kubelet::start(api);
    pod.is_held_up_by("still in use by the deleted pod successor").await;
    sh("rm /run/out/successor");
    assert_eq!(pod.output().await, "data");

    // A pod that is terminating in the API server is no orphan, and shares its volume.
    kubelet.stop().await;
    pod.object["metadata"]["deletionTimestamp"] = "2100-01-01T00:00:00Z".into();
    pod.object["metadata"]["deletionGracePeriodSeconds"] = 600.into();
    let pod = pod.create();
    let sharer = Pod::new(api, "sharer", "cat /contested/file", volumes).create();
    *kubelet = Kubelet::start(api);
    assert_eq!(sharer.output().await, "data");
    assert!(api.events("sharer").iter().all(|message| !message.contains("still in use")));
    sharer.delete().await;
    pod.delete().await;
    println!("pods::a_pod_waits_for_an_orphan_on_its_volume: ok");
}

/// Leaves its pod running, for the reset.
pub async fn a_restart_changes_no_ownership(api: &Api, kubelet: &mut Kubelet) {
    sh("mkdir /run/data/kept");
    let volumes = vec![
        local_path(api, "database", "/var/lib/rudder/volumes/pvc-1"),
        claim(api, "kept", json!({}), json!({"local": {"path": "/run/data/kept"}})),
        json!({"name": "image", "image": {"reference": image::NAME, "pullPolicy": "Never"}}),
        json!({"name": "labels", "downwardAPI": {"items": [
            {"path": "all", "fieldRef": {"fieldPath": "metadata.labels"}},
        ]}}),
    ];
    let mut pod =
        Pod::new(api, "database", "mkdir -m 700 /database/own /kept/own; chmod g-s /database/own /kept/own", volumes)
            .spec("securityContext", json!({"fsGroup": 3000}))
            .create();
    assert_eq!(pod.output().await, "");
    let before = mounts(pod.object.uid());

    kubelet.stop().await;
    pod.object["metadata"]["labels"] = json!({"new": "label"});
    let pod = pod.create();
    *kubelet = Kubelet::start(api);
    let labels = format!("{}/volumes/kubernetes.io~downward-api/labels/all", pod.directory());
    until(|| pod.describe("the new label"), || fs::read_to_string(&labels).ok().filter(|all| all.contains("new")))
        .await;
    assert_eq!([mode("/var/lib/rudder/volumes/pvc-1/own"), mode("/run/data/kept/own")], ["700 3000", "700 3000"]);
    assert_eq!(mounts(pod.object.uid()), before);
    println!("pods::a_restart_changes_no_ownership: ok");
}

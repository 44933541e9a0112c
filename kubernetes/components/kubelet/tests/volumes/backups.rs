//! What the kubelet does for the backups and restores of local-path volumes.

use std::{fs, path::Path, time::Duration};

use kubelet::{LocalVolume, Protection, VolumeError};
use local_volume::{
    disk::Source,
    generation::{Generation, Id, Located},
    resolve::Pointer,
    state::HOLD,
};
use schema::{Object, ObjectExt};
use serde_json::json;
use tokio::sync::oneshot;

use crate::volumes::{Api, Kubelet, Pod, claim, exists, mounts, sh, until};

const ROOT: &str = "/run/data/backed-up";
const FREEZE: &str = "rudder.io/backup-freeze";

/// Returns the volume as the embedding program sees it, and as a pod has it.
async fn provision(api: &Api, kubelet: &Kubelet, name: &str, mut annotations: Object) -> (LocalVolume, Vec<Object>) {
    annotations["pv.kubernetes.io/provisioned-by"] = "rudder.io/local-path".into();
    let path = format!("{ROOT}/{name}");
    let of_pod = claim(api, name, annotations, json!({"local": {"path": path}}));
    (kubelet.volumes.volume(name, Path::new(&path), None).await.unwrap(), vec![of_pod])
}

fn is_frozen(pod: &Pod) -> bool {
    let cgroup = format!("kubepods/besteffort/pod{}", pod.object.uid());
    match fs::read_to_string(format!("/sys/fs/cgroup/{cgroup}/cgroup.freeze")) {
        Ok(state) => state == "1\n",
        Err(_) => sh(&format!("cat /sys/fs/cgroup/freezer/{cgroup}/freezer.state")) != "THAWED",
    }
}

pub async fn a_pod_is_frozen_for_a_capture_and_always_thawed(api: &Api, kubelet: &Kubelet) {
    let (volume, of_pod) = provision(api, kubelet, "pvc-frozen", json!({"rudder.io/directory": "pending"})).await;
    assert_eq!(volume.with_disk(|disk| Ok(disk.held())).await.unwrap(), []);
    let start = |name: &str, limit: &str| {
        let probe = json!({"exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 60});
        let script = "while echo >>/pvc-frozen/rows; do sleep 0.1; done &";
        let mut pod = Pod::new(api, name, script, of_pod.clone()).container("livenessProbe", probe);
        pod.object["metadata"]["annotations"] = json!({FREEZE: limit});
        pod.create()
    };
    let rows = || fs::metadata(format!("{ROOT}/pvc-frozen/rows")).map_or(0, |file| file.len());
    let mut pod = start("frozen", "5m");
    until(|| pod.describe("a row"), || (rows() > 0).then_some(())).await;

    let (protection, counts) = volume
        .paused(&[], |_| async {
            let before = rows();
            // A delay: that nothing is written, and that no probe fails, has no event.
            tokio::time::sleep(Duration::from_secs(2)).await;
            (before, rows())
        })
        .await
        .unwrap();
    let (before, after) = counts.unwrap();
    assert_eq!((protection, before), (Protection::Frozen, after));
    until(|| pod.describe("a row after the thaw"), || (rows() > after).then_some(())).await;
    assert!(!api.events("frozen").iter().any(|message| message.contains("probe")), "{}", pod.describe("the probes"));

    let (began, has_begun) = oneshot::channel();
    let endless = |_| async {
        began.send(is_frozen(&pod)).unwrap();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        ended = volume.paused(&[], endless) => panic!("{ended:?}"),
        was_frozen = has_begun => assert!(was_frozen.unwrap()),
    }
    assert!(!is_frozen(&pod), "a cancelled capture has left the pod frozen");

    // The shortest limit of the volume's pods counts.
    let hasty = start("frozen-hasty", "100ms");
    hasty.output().await;
    let exceeded = volume.paused(&[], |_| std::future::pending::<()>()).await.unwrap_err();
    assert!(matches!(exceeded, VolumeError::FreezeExceeded(_)) && exceeded.to_string().contains(FREEZE), "{exceeded}");
    assert!(!is_frozen(&pod) && !is_frozen(&hasty));
    hasty.delete().await;

    let deleting = |_| {
        pod.request_deletion();
        std::future::pending::<()>()
    };
    assert!(matches!(volume.paused(&[], deleting).await, Err(VolumeError::Interrupted)));
    drop(volume.unused().await.unwrap());
    assert_eq!(volume.paused(&[], |_| async {}).await.unwrap(), (Protection::Unused, Some(())));
    until(|| pod.describe("the removal"), || (!exists(&pod.directory())).then_some(())).await;
    println!("backups::a_pod_is_frozen_for_a_capture_and_always_thawed: ok");
}

pub async fn hooks_surround_a_capture(api: &Api, kubelet: &Kubelet) {
    let (volume, of_pod) = provision(api, kubelet, "pvc-hooks", json!({"rudder.io/directory": "pending"})).await;
    let mut pod = Pod::new(api, "hooks", "true", of_pod);
    pod.object["metadata"]["annotations"] = json!({
        "pre.hook.backup.velero.io/command": r#"["sh", "-c", "cd /pvc-hooks; touch locked; test ! -e broken"]"#,
        "post.hook.backup.velero.io/command": r#"["sh", "-c", "rm /pvc-hooks/locked"]"#,
        FREEZE: "0",
    });
    let pod = pod.create();
    pod.output().await;
    let is_locked = || exists(&format!("{ROOT}/pvc-hooks/locked"));
    let captured = volume.paused(&[], |_| async { (is_locked(), is_frozen(&pod)) }).await.unwrap();
    assert_eq!((captured, is_locked()), ((Protection::Hooks, Some((true, false))), false));

    let (began, has_begun) = oneshot::channel();
    let endless = |_| async {
        began.send(()).unwrap();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        ended = volume.paused(&[], endless) => panic!("{ended:?}"),
        _ = has_begun => {}
    }
    until(|| "the post hook of a cancelled capture".into(), || (!is_locked()).then_some(())).await;

    sh(&format!("touch {ROOT}/pvc-hooks/broken"));
    let failed = volume.paused(&[], |_| async {}).await.unwrap_err().to_string();
    assert!(failed.starts_with("pod hooks: the pre hook failed: exit code 1") && !is_locked(), "{failed}");
    pod.delete().await;
    println!("backups::hooks_surround_a_capture: ok");
}

pub async fn a_held_volume_is_mounted_after_its_restore(api: &Api, kubelet: &Kubelet) {
    let annotations = json!({"rudder.io/directory": "created", HOLD: "it is being moved"});
    let (volume, of_pod) = provision(api, kubelet, "pvc-held", annotations).await;
    sh(&format!("mkdir -p {ROOT}/pvc-held; echo leftover >{ROOT}/pvc-held/file"));
    let pod = Pod::new(api, "held", "cat /pvc-held/file", of_pod).create();
    pod.is_held_up_by("the volume is on hold: it is being moved").await;

    let scratch = volume.empty().await.unwrap();
    fs::write(scratch.path().join("file"), "restored").unwrap();
    let unused = volume.unused().await.unwrap();
    let first = Located { generation: Generation::first("pvc-held", volume.node()), node: volume.node().to_owned() };
    let pointer = Pointer { to: first, ..Pointer::default() };
    let restored = pointer.origin.new_generation(Id::random());
    let staged = scratch.name();
    volume.with_disk(move |disk| disk.install(&pointer, restored.clone(), Source::Staged(&staged))).await.unwrap();
    drop(unused);
    assert_eq!(sh(&format!("cat {ROOT}/pvc-held.before-restore-*/file")), "leftover");
    // The store still points to the first generation, whose seal leads to the restored one.
    api.change("persistentvolumes", "pvc-held", |volume| {
        volume["metadata"]["annotations"].as_object_mut().unwrap().remove(HOLD);
    });
    kubelet.volumes.wake_pods();
    assert_eq!(pod.output().await, "restored");

    let mounts_of_pod = format!("{}/volumes", pod.directory());
    let take = async {
        let _unused = volume.unused().await.unwrap();
        assert_eq!(mounts(&mounts_of_pod), [""; 0], "the volume counts as unused under its pod");
    };
    tokio::join!(take, pod.delete());
    println!("backups::a_held_volume_is_mounted_after_its_restore: ok");
}

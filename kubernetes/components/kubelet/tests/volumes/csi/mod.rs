//! CSI volumes, with drivers that work and drivers that do not.

pub mod driver;
pub mod selinux;

use schema::{Object, ObjectExt};
use serde_json::json;
use tonic::Code;

use crate::volumes::{Api, Kubelet, Pod, ROOT, claim, exists, mounts, sh, until};
use driver::{Driver, Fault};

fn start_driver(api: &Api, name: &'static str, spec: Object) -> Driver {
    api.put("csidrivers", json!({"metadata": {"name": name}, "spec": spec}));
    Driver::start(name)
}

fn volume(api: &Api, driver: &str, name: &str) -> Object {
    claim(api, name, json!({}), json!({"csi": {"driver": driver, "volumeHandle": name}}))
}

fn sha256(text: &str) -> String {
    sh(&format!("printf {text} | sha256sum | cut -c-64"))
}

async fn calls_end_with(driver: &Driver, handle: &str, last: &str) -> Vec<String> {
    let calls = || driver.calls(handle);
    until(|| format!("{last} after {:?}", calls()), || Some(calls()).filter(|calls| calls.ends_with(&[last.into()])))
        .await
}

async fn event(api: &Api, about: &str, text: &str) {
    let said = || api.events(about).iter().any(|message| message.contains(text)).then_some(());
    until(|| format!("{text:?} in {:#?}", api.events(about)), said).await;
}

#[track_caller]
fn assert_has(request: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| request.contains(part)), "{parts:?} in {request}");
}

pub async fn a_volume_is_attached_staged_shared_and_released(api: &Api) {
    let spec = json!({"podInfoOnMount": true, "tokenRequests": [{"audience": "vault"}]});
    let driver = start_driver(api, "disks", spec);
    api.put("secrets", json!({"metadata": {"namespace": "default", "name": "key"}, "data": {"password": "b3Blbg=="}}));
    let secret = json!({"namespace": "default", "name": "key"});
    let source = json!({"driver": "disks", "volumeHandle": "h1", "fsType": "ext4", "nodeStageSecretRef": secret});
    let spec = json!({"csi": source, "accessModes": ["ReadWriteOnce"], "mountOptions": ["noatime"]});
    let volume = claim(api, "csi-disk", json!({}), spec);
    let mut grown = api.get("persistentvolumeclaims", "csi-disk").unwrap();
    grown["status"]["allocatedResources"] = json!({"storage": "2Ki"});
    grown["status"]["allocatedResourceStatuses"] = json!({"storage": "NodeResizePending"});
    api.put("persistentvolumeclaims", grown);
    let first = Pod::new(api, "csi-1", "echo kept >/csi-disk/file; stat -c %g /csi-disk", vec![volume.clone()])
        .spec("securityContext", json!({"fsGroup": 3000}))
        .mount(json!({"name": "csi-disk", "mountPath": "/sub", "subPath": "sub"}))
        .create();

    let name = "kubernetes.io/csi/disks^h1";
    let in_use =
        || api.get("nodes", "machine").is_some_and(|node| node["status"]["volumesInUse"].to_string().contains(name));
    until(|| first.describe("volumesInUse"), || in_use().then_some(())).await;
    let entry = || {
        let drivers = api.get("csinodes", "machine")?["spec"]["drivers"].as_array()?.clone();
        drivers.into_iter().find(|entry| entry["name"] == "disks")
    };
    let expected = json!({"name": "disks", "nodeID": "id-1", "topologyKeys": ["rack"], "allocatable": {"count": 7}});
    assert_eq!(entry(), Some(expected));
    assert_eq!(driver.calls("h1"), [""; 0]);
    let attachment = format!("csi-{}", sha256("h1disksmachine"));
    let status = json!({"attached": true, "attachmentMetadata": {"lun": "5"}});
    api.put("volumeattachments", json!({"metadata": {"name": attachment}, "status": status}));
    let second = Pod::new(api, "csi-2", "until cat /csi-disk/file 2>/dev/null; do sleep 1; done", vec![volume]);
    api.merge("nodes", "machine", json!({"status": {"volumesAttached": [{"name": name}]}}));
    assert_eq!(first.output().await, "3000");
    let second = second.create();
    assert_eq!(second.output().await, "kept");

    let staging = format!("/run/kubelet/plugins/kubernetes.io/csi/disks/{}/globalmount", sha256("h1"));
    assert_has(&driver.request("stage h1"), &[&staging, r#""lun": "5""#, r#""password": "open""#, "noatime"]);
    let pod_info = r#""csi.storage.k8s.io/pod.name": "csi-1""#;
    assert_has(&driver.request("publish h1"), &[&staging, pod_info, "vault", "secrets: {}"]);
    assert_has(&driver.request("expand h1"), &[&staging, "required_bytes: 2048"]);
    let status = api.get("persistentvolumeclaims", "csi-disk").unwrap()["status"].clone();
    assert_eq!((status.text("/capacity/storage"), status.get("allocatedResourceStatuses")), ("2Ki", None));
    let record = sh(&format!("cat {}/volumes/kubernetes.io~csi/csi-disk/vol_data.json", first.directory()));
    let upstreams = json!({
        "specVolID": "csi-disk", "volumeHandle": "h1", "driverName": "disks", "nodeName": "machine",
        "attachmentID": attachment, "volumeLifecycleMode": "Persistent",
    });
    assert_eq!(record.parse::<Object>().unwrap(), upstreams);

    first.delete().await;
    assert!(in_use());
    second.delete().await;
    until(|| "the end of volumesInUse".into(), || (!in_use()).then_some(())).await;
    assert_eq!(driver.calls("h1"), ["stage", "publish", "expand", "publish", "unpublish", "unstage"]);
    assert_eq!((mounts("/csi/disks/").len(), sh("cat /run/data/csi/h1/file")), (0, "kept".into()));
    sh(&format!("rm {}", driver.socket()));
    until(|| "the deregistration".into(), || entry().is_none().then_some(())).await;
}

pub async fn a_late_csi_driver_object_ends_the_attachment(api: &Api) {
    let _driver = Driver::start("late");
    let pod = Pod::new(api, "csi-late", "true", vec![volume(api, "late", "late")]).create();
    let in_use = || {
        api.get("nodes", "machine").is_some_and(|node| node["status"]["volumesInUse"].to_string().contains("late^late"))
    };
    until(|| pod.describe("volumesInUse"), || in_use().then_some(())).await;
    api.put("csidrivers", json!({"metadata": {"name": "late"}, "spec": {"attachRequired": false}}));
    pod.output().await;
    until(|| "the end of volumesInUse".into(), || (!in_use()).then_some(())).await;
    pod.delete().await;
}

pub async fn inline_and_block_volumes_are_published(api: &Api) {
    let spec = json!({"attachRequired": false, "volumeLifecycleModes": ["Persistent", "Ephemeral"]});
    let driver = start_driver(api, "mixed", spec);
    let source = json!({"driver": "mixed", "volumeHandle": "raw"});
    let mut raw = claim(api, "csi-raw", json!({}), json!({"csi": source, "volumeMode": "Block"}));
    let wrong = Pod::new(api, "csi-wrong", "true", vec![raw.clone()]).create();
    wrong.is_held_up_by("volume csi-raw has volumeMode Block, but is specified in volumeMounts").await;
    wrong.delete().await;

    sh("mknod /run/data/device b 240 8");
    let local =
        claim(api, "local-raw", json!({}), json!({"local": {"path": "/run/data/device"}, "volumeMode": "Block"}));
    let inline = json!({"name": "inline", "csi": {"driver": "mixed", "readOnly": true}});
    let script = "stat -c '%F %T' /dev/raw /dev/local; touch /inline/a 2>&1 | grep -c Read-only";
    let devices = json!([{"name": "raw", "devicePath": "/dev/raw"}, {"name": "local-raw", "devicePath": "/dev/local"}]);
    let mut pod = Pod::new(api, "csi-mixed", script, vec![inline]).container("volumeDevices", devices);
    raw["name"] = "raw".into();
    pod.object["spec"]["volumes"].as_array_mut().unwrap().extend([raw, local, volume(api, "mixed", "csi-unused")]);
    let source = json!({"driver": "mixed", "nodePublishSecretRef": {"name": "../../other/secrets/key"}});
    let escaping = Pod::new(api, "csi-escaping", "true", vec![json!({"name": "v", "csi": source})]).create();
    let pod = pod.create();
    escaping.is_held_up_by("\"../../other/secrets/key\" is not a valid name").await;
    escaping.delete().await;
    assert_eq!(pod.output().await, "block special file 7\nblock special file 8\n1");
    let inline = format!("csi-{}", sha256(&format!("{}inline", pod.object.uid())));
    pod.delete().await;
    assert_eq!(calls_end_with(&driver, "raw", "unstage").await, ["stage", "publish", "unpublish", "unstage"]);
    assert_eq!([driver.calls(&inline), driver.calls("csi-unused")], [vec!["publish", "unpublish"], vec![]]);
    let left = format!("{ROOT}/plugins/kubernetes.io/csi/volumeDevices/csi-raw");
    until(|| format!("the removal of {left}"), || (!exists(&left)).then_some(())).await;
}

pub async fn a_faulty_driver_affects_only_its_own_pods(api: &Api) {
    let driver = start_driver(api, "faulty", json!({"attachRequired": false}));
    let _nameless = Driver::start("nameless");
    driver.set_fault("stage refused", Fault::Refuse(Code::InvalidArgument));
    driver.set_fault("stage uncertain", Fault::Fail(Code::DeadlineExceeded));
    driver.set_fault("publish absent", Fault::Lie);
    driver.set_fault("unpublish stuck", Fault::Lie);
    driver.set_fault("unstage healthy", Fault::Fail(Code::Internal));
    let pod = |name: &str| Pod::new(api, &format!("csi-{name}"), "true", vec![volume(api, "faulty", name)]).create();
    let [refused, uncertain, absent] = ["refused", "uncertain", "absent"].map(pod);
    let memory = json!({"name": "beside-stuck", "emptyDir": {"medium": "Memory"}});
    let stuck = Pod::new(api, "csi-stuck", "true", vec![volume(api, "faulty", "stuck"), memory]).create();
    let unknown = Pod::new(api, "csi-unknown", "true", vec![volume(api, "nameless", "unknown")]).create();
    let inline = Pod::new(api, "csi-inline", "true", vec![json!({"name": "v", "csi": {"driver": "faulty"}})]).create();
    refused.is_held_up_by("NodeStageVolume of CSI driver faulty: rpc error: code = InvalidArgument").await;
    uncertain.is_held_up_by("NodeStageVolume of CSI driver faulty: rpc error: code = DeadlineExceeded").await;
    absent.is_held_up_by("CSI driver faulty reported success, but").await;
    inline.is_held_up_by("volume mode \"Ephemeral\" not supported by driver faulty").await;
    unknown.is_held_up_by("driver name nameless not found in the list of registered CSI drivers").await;
    event(api, "machine", "cannot register CSI driver nameless: the driver reported an empty node id").await;
    let healthy = pod("healthy");
    tokio::join!(healthy.output(), stuck.output());
    tokio::join!(
        refused.delete(),
        uncertain.delete(),
        absent.delete(),
        unknown.delete(),
        inline.delete(),
        healthy.delete()
    );
    assert_eq!(calls_end_with(&driver, "uncertain", "unstage").await, ["stage", "unstage"]);
    assert_eq!(driver.calls("refused"), ["stage"]);
    // The failed call has removed the staging path.
    until(|| "a second unstage".into(), || (driver.count("unstage healthy") > 1).then_some(())).await;

    sh("echo kept >/run/data/csi/stuck/file");
    let repair = async {
        event(api, "csi-stuck", "it is still mounted").await;
        assert_eq!(driver.calls("stuck"), ["stage", "publish", "unpublish"]);
        assert_eq!(mounts("beside-stuck"), [""; 0]);
        driver.repair();
    };
    tokio::join!(stuck.delete(), repair);
    until(|| format!("{:?}", mounts("/csi/faulty/")), || mounts("/csi/faulty/").is_empty().then_some(())).await;
    assert_eq!(sh("cat /run/data/csi/stuck/file"), "kept");
}

/// The kubelet stops while each of the four calls hangs, and the pods are deleted before it starts again.
pub async fn a_restart_during_any_call_leaks_nothing(api: &Api, kubelet: &mut Kubelet) {
    let driver = start_driver(api, "slow", json!({"attachRequired": false}));
    let steps = ["stage", "publish", "unpublish", "unstage"];
    steps.iter().for_each(|step| driver.set_fault(&format!("{step} in-{step}"), Fault::Hang));
    let pod = |name: &str, script: &str| Pod::new(api, name, script, vec![volume(api, "slow", name)]).create();
    let [staging, publishing, mut unpublishing, unstaging] = steps.map(|step| pod(&format!("in-{step}"), "true"));
    let running = pod("running", "echo run >>/running/file; cat /running/file");
    tokio::join!(unpublishing.output(), unstaging.output());
    unpublishing.request_deletion();
    unstaging.delete().await;
    for step in steps {
        calls_end_with(&driver, &format!("in-{step}"), step).await;
    }
    assert_eq!(running.output().await, "run");

    kubelet.stop().await;
    for pod in [staging, publishing, unpublishing] {
        api.delete("pods", pod.object.name());
    }
    // The running pod's container restarts although its driver no longer responds.
    driver.repair();
    driver.set_fault("stage running", Fault::Refuse(Code::Unavailable));
    sh("rm /run/out/running");
    *kubelet = Kubelet::start(api);
    assert_eq!(running.output().await, "run\nrun");
    running.delete().await;
    let records = || sh(&format!("cd {ROOT}; ls -d pods/*/volumes/*csi/* plugins/*/csi/slow/* 2>/dev/null || true"));
    let left = || (mounts("/data/csi/in-"), mounts("/data/csi/running"), records());
    until(|| format!("{:#?}", left()), || (left() == (vec![], vec![], String::new())).then_some(())).await;
    assert_eq!(sh("cat /run/data/csi/running/file"), "run\nrun");
    println!("csi::a_restart_during_any_call_leaks_nothing: ok");
}

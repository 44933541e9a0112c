//! flexVolume volumes, with the driver in `flex-driver.sh`.

use std::fs;

use schema::{Object, ObjectExt};
use serde_json::json;

use crate::volumes::{Api, Kubelet, Pod, ROOT, claim, exists, mounts, sh, until};

pub const PLUGINS: &str = "/run/flex";
const DATA: &str = "/run/data/flex";

/// Installs the script as the driver `test/NAME`. A shell writes the program: a file that this process has had open for
/// writing may be busy in a child that it forks meanwhile.
fn install(name: &str) {
    fs::write(format!("/run/{name}.sh"), include_str!("flex-driver.sh")).unwrap();
    sh(&format!(
        "mkdir -p {PLUGINS}/test~{name}; cd {PLUGINS}/test~{name}; install /run/{name}.sh .new; mv .new {name}"
    ));
}

fn inline(driver: &str, name: &str) -> Object {
    json!({"name": name, "flexVolume": {"driver": driver}})
}

/// Its password is `sesame`.
fn put_secret(api: &Api, name: &str, type_: &str) {
    let metadata = json!({"namespace": "default", "name": name});
    api.put("secrets", json!({"metadata": metadata, "type": type_, "data": {"password": "c2VzYW1l"}}));
}

fn calls(name: &str) -> String {
    sh(&format!("cat {DATA}/{name}.calls 2>/dev/null | xargs"))
}

fn options_of(name: &str) -> Object {
    sh(&format!("cat {DATA}/{name}.options")).parse().unwrap()
}

fn repair(name: &str) {
    sh(&format!("touch {DATA}/{name}.repaired"));
}

pub async fn a_driver_is_found_and_gets_upstreams_options(api: &Api) {
    put_secret(api, "flex-login", "test/late");
    let source = json!({
        "driver": "test/late", "fsType": "cifs", "secretRef": {"name": "flex-login"}, "options": {"share": "a \"$b\""},
    });
    let mut shared = claim(api, "shared", json!({}), json!({"flexVolume": source}));
    shared["persistentVolumeClaim"]["readOnly"] = true.into();
    let volumes = vec![
        json!({"name": "own", "flexVolume": source}),
        shared,
        inline("test/ownerless", "unowned"),
        inline("test/late", "default"),
    ];
    let script =
        "echo kept >/own/file; stat -c %g /own /shared /unowned; cat /default/file; touch /shared/a 2>&- || echo ro";
    let pod = Pod::new(api, "flex", script, volumes)
        .spec("securityContext", json!({"fsGroup": 3000}))
        .spec("serviceAccountName", json!("robot"))
        .mount(json!({"name": "own", "mountPath": "/sub", "subPath": "sub"}))
        .create();
    pod.is_held_up_by(r#"driver "test/late": not installed: /run/flex/test~late/late does not exist"#).await;
    let device_mount = format!("{ROOT}/plugins/kubernetes.io/flexvolume/test/late/mounts/default");
    sh(&format!("mkdir -p {device_mount}; echo bound >{device_mount}/file"));
    install("late");
    install("ownerless");
    assert_eq!(pod.output().await, "3000\n0\n0\nbound\nro");

    let mut expected = json!({
        "share": "a \"$b\"",
        "kubernetes.io/fsType": "cifs",
        "kubernetes.io/mounterArgs.FsGroup": "3000",
        "kubernetes.io/pod.name": "flex",
        "kubernetes.io/pod.namespace": "default",
        "kubernetes.io/pod.uid": pod.object.uid(),
        "kubernetes.io/pvOrVolumeName": "own",
        "kubernetes.io/readwrite": "rw",
        "kubernetes.io/secret/password": "c2VzYW1l",
        "kubernetes.io/serviceAccount.name": "robot",
    });
    assert_eq!(options_of("own"), expected);
    expected["kubernetes.io/pvOrVolumeName"] = "shared".into();
    expected["kubernetes.io/readwrite"] = "ro".into();
    assert_eq!(options_of("shared"), expected);
    assert_eq!(mounts(&format!("{}/volumes/test~late/own", pod.directory())).len(), 1);

    pod.delete().await;
    assert_eq!(["late", "own", "shared"].map(calls), ["init", "mount unmount", "mount unmount"]);
    assert_eq!(sh(&format!("cat {DATA}/own/file {device_mount}/file; rm {device_mount}/file")), "kept\nbound");
}

pub async fn a_faulty_driver_affects_only_its_own_pods(api: &Api) {
    install("faulty");
    install("attaching");
    let hanging = Pod::new(api, "flex-hanging", "true", vec![inline("test/faulty", "hanging")]).create();
    until(|| hanging.describe("the call"), || (calls("hanging") == "mount").then_some(())).await;

    put_secret(api, "flex-key", "test/faulty");
    put_secret(api, "flex-other", "Opaque");
    let with_secret = |name: &str, secret: &str| json!({"name": name, "flexVolume": {"driver": "test/faulty", "secretRef": {"name": secret}}});
    let tuned = json!({"flexVolume": {"driver": "test/faulty"}, "mountOptions": ["noatime"]});
    let cases = [
        (inline("test/faulty", "crashing"), r#""test/faulty": mount command failed: invalid response (signal: 9"#),
        (inline("test/faulty", "halfway"), "it stopped halfway"),
        (with_secret("babbling", "flex-key"), "not shown because the call had a secret"),
        (with_secret("leaking", "flex-key"), "cannot log in with * or *"),
        (with_secret("foreign", "flex-other"), "the type of the secret default/flex-other is not the driver's name"),
        (inline("test/attaching", "attached"), r#""test/attaching": drivers that attach are not supported"#),
        (inline("../flex/test~faulty/faulty", "outside"), "not a valid driver name"),
        (claim(api, "tuned", json!({}), tuned), "mountOptions on flexVolume volumes are not supported"),
    ];
    // Similar events of one pod are combined, so each case has a pod of its own. None of them starts a container.
    let refused = cases.map(async |(volume, text)| {
        let name = format!("flex-{}", volume.text("/name"));
        let pod = Pod::new(api, &name, "true", vec![volume]).create();
        pod.is_held_up_by(text).await;
        pod.delete().await;
        let events = api.events(&name).concat();
        assert!(!events.contains("sesame") && !events.contains("c2VzYW1l"), "{events}");
    });
    futures::future::join_all(refused).await;
    assert_eq!(["foreign", "attached", "outside", "tuned"].map(calls), [""; 4]);
    assert!(calls("halfway").starts_with("mount unmount"));
    repair("hanging");
    hanging.output().await;
    hanging.delete().await;
}

pub async fn what_a_driver_leaves_behind_is_not_deleted(api: &Api) {
    install("careless");
    let cases = ["lying", "files"].map(async |name| {
        let pod_name = format!("flex-{name}");
        let script = format!("echo kept >/{name}/file");
        let pod = Pod::new(api, &pod_name, &script, vec![inline("test/careless", name)]).create();
        pod.output().await;
        let file = format!("{}/volumes/test~careless/{name}/file", pod.directory());
        let check = async {
            let text = r#""test/careless": unmount reported success, but the volume is still mounted or not empty"#;
            let said = || api.events(&pod_name).concat().contains(text).then_some(());
            until(|| format!("{text} in {:#?}", api.events(&pod_name)), said).await;
            assert_eq!(sh(&format!("cat {file}")), "kept");
            repair(name);
        };
        tokio::join!(pod.delete(), check);
    });
    futures::future::join_all(cases).await;
    assert_eq!(sh(&format!("cat {DATA}/lying/file")), "kept");
}

/// The orphan's directory is as upstream's kubelet leaves it. The running pod's driver is gone for a while.
pub async fn a_restart_keeps_mounts_and_releases_orphans(api: &Api, kubelet: &mut Kubelet) {
    install("steady");
    install("removed");
    let script = "echo run >>/lasting/file; cat /lasting/file";
    let pod = Pod::new(api, "flex-lasting", script, vec![inline("test/removed", "lasting")]).create();
    assert_eq!(pod.output().await, "run");

    kubelet.stop().await;
    let orphan = format!("{ROOT}/pods/11111111-2222-3333-4444-777777777777/volumes/test~steady/orphan");
    sh(&format!(
        "mkdir -p {orphan} {DATA}/orphan; echo kept >{DATA}/orphan/file; mount --bind {DATA}/orphan {orphan}
        rm {PLUGINS}/test~removed/removed /run/out/flex-lasting"
    ));
    *kubelet = Kubelet::start(api);
    assert_eq!(pod.output().await, "run\nrun");
    until(|| "the orphan's volume to go".into(), || (!exists(&orphan)).then_some(())).await;
    install("removed");
    pod.delete().await;
    assert_eq!(["lasting", "orphan"].map(calls), ["mount unmount", "unmount"]);
    assert_eq!(sh(&format!("cat {DATA}/orphan/file")), "kept");
    println!("flex::a_restart_keeps_mounts_and_releases_orphans: ok");
}

//! iscsi volumes, with a stand-in for iscsiadm and loop devices as the disks.

use std::fs::{self, File};

use schema::Object;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use crate::volumes::{Api, Kubelet, Pod, claim, exists, sh, until};

/// The directory of the stand-in, which comes first in the `PATH`.
pub const BIN: &str = "/run/iscsi/bin";
const SHARED: &str = "iqn.2026-01.example:shared";
const FOREIGN: &str = "iqn.2026-01.example:foreign";

/// A loop device. The kernel frees it when its last user is gone, also if the test fails.
struct Lun {
    name: String,
    _open: File,
}

impl Lun {
    fn new(target: &str, number: u8) -> Self {
        let file = format!("/run/data/{target}-{number}");
        let device = sh(&format!("PATH=$PATH:/usr/sbin; truncate -s 16M {file}; losetup --find --show {file}"));
        let open = File::open(&device).unwrap();
        sh(&format!("PATH=$PATH:/usr/sbin; losetup -d {device}"));
        sh(&format!("mkdir -p /run/iscsi/{target}; ln -s {device} /run/iscsi/{target}/{number}"));
        Self { name: device.trim_start_matches("/dev/").to_owned(), _open: open }
    }

    fn is_removed(&self) -> bool {
        exists(&format!("/sys/block/{}/device/delete", self.name))
    }
}

fn source(target: &str, lun: u8) -> Object {
    json!({"targetPortal": "192.0.2.1", "iqn": target, "lun": lun})
}

fn with_chap(api: &Api, mut source: Object, secret: &str, password: &str) -> Object {
    let data = json!({"node.session.auth.username": "dQ==", "node.session.auth.password": password});
    api.put("secrets", json!({"metadata": {"namespace": "default", "name": secret}, "data": data}));
    (source["chapAuthSession"], source["secretRef"]) = (true.into(), json!({"name": secret}));
    source
}

fn inline(source: Object) -> Vec<Object> {
    vec![json!({"name": "disk", "iscsi": source})]
}

fn calls(text: &str) -> usize {
    fs::read_to_string("/run/iscsi/calls").unwrap_or_default().lines().filter(|call| call.contains(text)).count()
}

fn in_use(api: &Api) -> Vec<String> {
    let names = api.get("nodes", "machine").unwrap()["status"]["volumesInUse"].as_array().cloned().unwrap_or_default();
    let disks = names.iter().filter_map(|name| name.as_str()?.strip_prefix("kubernetes.io/iscsi/")?.split_once(':'));
    disks.map(|(_portal, disk)| disk.to_owned()).collect()
}

async fn until_in_use(api: &Api, disks: &[String]) {
    until(|| format!("{disks:?} instead of {:?}", in_use(api)), || (in_use(api) == disks).then_some(())).await;
}

/// Attaches whatever the node reports.
async fn attach_all(api: Api) {
    loop {
        api.change("nodes", "machine", |node| {
            let names = node["status"]["volumesInUse"].as_array().cloned().unwrap_or_default();
            node["status"]["volumesAttached"] = names.iter().map(|name| json!({"name": name})).collect();
        });
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
}

pub async fn disks_are_connected_shared_and_released(api: &Api, kubelet: &mut Kubelet) {
    sh(&format!("mkdir -p {BIN} /run/iscsi/ifaces; mount -t tmpfs tmpfs /sys/class; mount -t tmpfs tmpfs /sys/block"));
    fs::write("/run/iscsi/script", include_str!("iscsiadm.sh")).unwrap();
    sh(&format!("install /run/iscsi/script {BIN}/iscsiadm"));
    let files = Lun::new(SHARED, 1);
    let raw = Lun::new(SHARED, 2);
    let swap = Lun::new(FOREIGN, 1);

    // The password is "wrong", and the stand-in repeats it in its error.
    let refused = Pod::new(api, "iscsi-refused", "true", inline(with_chap(api, source(SHARED, 1), "bad", "d3Jvbmc=")));
    let refused = refused.create();
    until_in_use(api, &[format!("{SHARED}:1")]).await;
    assert_eq!(calls(""), 0, "a disk that is not attached was touched");
    let _controller = AbortOnDropHandle::new(tokio::spawn(attach_all(api.clone())));
    refused.is_held_up_by("iscsiadm update of a record failed").await;
    assert!(api.events("iscsi-refused").iter().all(|message| !message.contains("wrong")));
    refused.delete().await;

    // A session of the machine's own is used, and a disk with a signature is not formatted.
    sh(&format!("PATH=$PATH:/usr/sbin; mkswap /dev/{}; iscsiadm -T {FOREIGN} -I default --login", swap.name));
    let foreign = Pod::new(api, "iscsi-foreign", "true", inline(source(FOREIGN, 1))).create();
    let volume =
        claim(api, "iscsi", json!({}), json!({"iscsi": with_chap(api, source(SHARED, 1), "good", "b3Blbgo=")}));
    let writer = Pod::new(api, "iscsi-writer", "echo kept >/iscsi/file; stat -c %g /iscsi", vec![volume])
        .spec("securityContext", json!({"fsGroup": 3000}))
        .create();
    assert_eq!(writer.output().await, "3000");
    foreign.is_held_up_by("mount failed").await;

    let mut read_only = source(SHARED, 1);
    read_only["readOnly"] = true.into();
    let script = "cat /disk/file; touch /disk/a 2>&1 | grep -c Read-only";
    let reader = Pod::new(api, "iscsi-reader", script, inline(read_only)).create();
    sh("echo 192.0.2.1 san.test >/run/iscsi/hosts; mount --bind /run/iscsi/hosts /etc/hosts");
    let mut by_name = source(SHARED, 2);
    by_name["targetPortal"] = "san.test".into();
    let volume = claim(api, "iscsi-raw", json!({}), json!({"iscsi": by_name, "volumeMode": "Block"}));
    let with_device = |name: &str| {
        let mut pod = Pod::new(api, name, "stat -c '%F %T' /dev/raw", Vec::new())
            .container("volumeDevices", json!([{"name": "iscsi-raw", "devicePath": "/dev/raw"}]));
        pod.object["spec"]["volumes"].as_array_mut().unwrap().push(volume.clone());
        pod.create()
    };
    let block = with_device("iscsi-block");
    assert_eq!(reader.output().await, "kept\n1");
    assert_eq!(block.output().await, sh(&format!("stat -c '%F %T' /dev/{}", raw.name)));

    kubelet.stop().await;
    // A portal whose name gets another address keeps its session, and is logged out of in the end.
    sh("echo 192.0.2.9 san.test >/run/iscsi/hosts");
    *kubelet = Kubelet::start(api);
    let second = with_device("iscsi-second");
    assert_eq!(second.output().await, block.output().await);
    tokio::join!(writer.delete(), foreign.delete(), second.delete());
    until_in_use(api, &[format!("{SHARED}:1"), format!("{SHARED}:2")]).await;
    assert!(!files.is_removed() && !swap.is_removed());
    assert_eq!(sh(&format!("PATH=$PATH:/usr/sbin; blkid -p -o value -s TYPE /dev/{}", swap.name)), "swap");

    reader.delete().await;
    until_in_use(api, &[format!("{SHARED}:2")]).await;
    assert!(files.is_removed() && !raw.is_removed());
    assert_eq!(calls("--logout"), 0);
    // The kernel's part of the removal.
    sh(&format!("rm -r /sys/class/iscsi_session/*/device/*/*/block/{}", files.name));
    block.delete().await;
    until_in_use(api, &[]).await;
    assert_eq!([calls("--login"), calls("--logout")], [2, 1]);
    assert_eq!(sh("cat /sys/class/iscsi_session/*/targetname; ls /run/iscsi/ifaces"), FOREIGN);
    sh("umount -l /sys/class /sys/block /etc/hosts");
}

//! What teardown and reset remove, and what they keep.

use std::{fs::File, io::ErrorKind, path::Path, process::Child, time::Duration};

use kubelet::Options;
use tokio_util::sync::CancellationToken;

use crate::volumes::{Api, ROOT, exists, mode, mounts, options, sh, start_containerd, until};

const OLD_POD: &str = "11111111-2222-3333-4444-555555555555";
const BUSY_POD: &str = "11111111-2222-3333-4444-666666666666";

pub async fn removal_stops_at_mounts(_: &Api) {
    // The binds are of the same file system as the tree, so device numbers do not show them.
    sh("mkdir -p /run/removal; cd /run/removal; mkdir -p data a/in/bound a/other b c; echo precious >data/file
        touch a/file a/in/file a/other/file b/bound b/file
        mount --bind data a/in/bound; mount --bind data/file b/bound; mount --bind data c");
    for (tree, mount) in [("a", "a/in/bound"), ("b", "b/bound"), ("c", "c")] {
        let error = host::tree::remove_tree(&Path::new("/run/removal").join(tree)).unwrap_err();
        assert_eq!(error.to_string(), format!("/run/removal/{mount}: not removed: it is a mount point"));
        assert_eq!(error.kind(), ErrorKind::ResourceBusy);
    }
    assert_eq!(host::tree::empty_directory(Path::new("/run/removal/a")).unwrap_err().kind(), ErrorKind::ResourceBusy);
    assert_eq!(sh("cd /run/removal; find a b -type f | xargs; cat data/file"), "a/in/bound/file b/bound\nprecious");
    host::tree::empty_directory(Path::new("/run/removal/c")).unwrap();
    assert!(exists("/run/removal/c") && !exists("/run/removal/data/file"));
}

/// Open directories, and the mounts of a pod that is gone: a recursive bind, and one that was repeated on top of
/// itself.
pub fn leave_what_an_earlier_release_left() {
    sh(&format!(
        "mkdir -p /var/lib/rudder/volumes /var/log/pods/default_old_{OLD_POD} /run/data/old/inner /run/data/twice
        cd /run/data; mount -t tmpfs tmpfs old/inner; echo 1 >old/file; echo 2 >old/inner/file; echo 3 >twice/file
        mkdir -p {ROOT}/pods/{OLD_POD}/volumes/kubernetes.io~local-volume; cd {ROOT}/pods/{OLD_POD}/volumes/*
        mkdir old twice; mount --rbind /run/data/old old; mount --bind /run/data/twice twice; mount --bind /run/data/twice twice"
    ));
}

pub async fn an_earlier_release_is_taken_over(_: &Api) {
    until(|| "the old pod to go".into(), || (!exists(&format!("{ROOT}/pods/{OLD_POD}"))).then_some(())).await;
    assert_eq!(sh("cd /run/data; cat old/file old/inner/file twice/file"), "1\n2\n3");
    assert_eq!([mode(ROOT), mode(&format!("{ROOT}/pods")), mode("/var/log/pods")], ["750 0"; 3]);
    assert_eq!([mode("/var/lib/rudder/volumes"), mode("/var/log/containers")], ["700 0", "755 0"]);
}

/// A machine without systemd, on which an earlier release has left mounts in the kubelet's directory.
pub async fn a_private_directory_is_made_shared() {
    let volume = format!("kubelet/pods/{OLD_POD}/volumes/kubernetes.io~local-volume/old");
    sh(&format!(
        "mkdir /run/private; mount -t tmpfs tmpfs /run/private; mount --make-private /run/private; cd /run/private
        mkdir -p kubelet/plugins/x {volume}; mount -t tmpfs tmpfs {volume}; mount -t tmpfs tmpfs kubelet/plugins/x
        cd kubelet/plugins/x; mount --make-shared .; mkdir in; mount -t tmpfs tmpfs in; echo 1 >in/file"
    ));
    let root = Path::new("/run/private/kubelet");
    // The second start must change nothing.
    for _ in 0..2 {
        let api = Api::start();
        let stop = CancellationToken::new();
        let options = Options { root_dir: root.into(), cert_dir: root.join("pki"), ..options() };
        let running = tokio::spawn(kubelet::run(api.client(), options, kubelet::Embedding::default(), stop.clone()));
        let is_done = || api.get("nodes", "machine").is_some() && !root.join("pods").join(OLD_POD).exists();
        until(|| "the old pod to go".into(), || is_done().then_some(())).await;
        stop.cancel();
        running.await.unwrap().unwrap();
        let found = mounts("/run/private/kubelet");
        assert!(found.len() == 3 && found.iter().all(|line| line.contains(" shared:")), "{found:#?}");
        assert_eq!(sh("cat /run/private/kubelet/plugins/x/in/file"), "1");
    }
    println!("removal::a_private_directory_is_made_shared: ok");
}

/// Two mounts of a pod that is gone. One cannot be unmounted while the result is open.
pub fn leave_a_busy_orphan() -> File {
    let volumes = format!("{ROOT}/pods/{BUSY_POD}/volumes/kubernetes.io~empty-dir");
    sh(&format!(
        "mkdir -p {volumes}; cd {volumes}; for name in held idle; do mkdir $name; mount -t tmpfs tmpfs $name; done"
    ));
    File::open(format!("{volumes}/held")).unwrap()
}

pub async fn a_failed_clean_up_is_retried(busy: File) {
    until(|| "the first attempt".into(), || (mounts(BUSY_POD).len() == 1).then_some(())).await;
    drop(busy);
    until(|| "the orphan to go".into(), || (!exists(&format!("{ROOT}/pods/{BUSY_POD}"))).then_some(())).await;
    println!("removal::a_failed_clean_up_is_retried: ok");
}

pub async fn reset_removes_only_what_the_kubelet_made(containerd: &mut Child) {
    sh(&format!(
        "cd {ROOT}; mkdir -p pki plugins/x pods/notes /run/data/staged /var/log/pods/my_own_logs; echo 1 >/run/data/staged/file
        mount --bind /run/data/staged plugins/x; ln -s /var/log/mine.log /var/log/containers/mine.log
        touch config.json pki/kubelet-client-current.pem pki/mine.pem pods/notes/file /var/log/containers/plain.log"
    ));
    let busy = File::open(sh(&format!("echo {ROOT}/pods/*/volumes/kubernetes.io~local-volume/kept"))).unwrap();

    // The runtime starts only after the reset has begun.
    containerd.kill().unwrap();
    containerd.wait().unwrap();
    let options = options();
    let late = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        *containerd = start_containerd();
    };
    let error = tokio::join!(kubelet::remove_all(&options), late).0.unwrap_err().to_string();
    assert!(error.starts_with("cannot unmount") && error.contains("local-volume/kept"), "{error}");
    assert!(exists(&format!("{ROOT}/pki/kubelet-client-current.pem")));

    drop(busy);
    kubelet::remove_all(&options).await.unwrap();
    assert_eq!(mounts(&format!("{ROOT}/pods")), [""; 0]);
    assert_eq!(sh("ctr -n k8s.io containers list -q"), "");
    assert!(!sh("ctr -n k8s.io snapshots list").contains("image-volume"));
    let left = sh(&format!("cd {ROOT}; find . -type f | sort | xargs"));
    assert_eq!(left, "./config.json ./pki/mine.pem ./plugins/x/file ./pods/notes/file");
    assert_eq!(
        sh("cd /var/log; echo pods/* containers/*"),
        "pods/my_own_logs containers/mine.log containers/plain.log"
    );
    assert!(exists("/run/data/kept/own") && exists("/var/lib/rudder/volumes/pvc-1/own"));
    println!("removal::reset_removes_only_what_the_kubelet_made: ok");
}

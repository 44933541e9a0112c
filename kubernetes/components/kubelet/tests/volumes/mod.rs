//! Volumes with a real containerd and real mounts.
//!
//! The machine has what makes volumes hard: a kubelet directory that is a symbolic link, shared mounts as under
//! systemd, a strict umask, and what an earlier release has left.

mod backups;
pub mod certificates;
mod csi;
mod flex;
mod iscsi;
mod pods;
mod removal;
mod share;
mod stalls;

use std::{
    fs,
    os::unix::fs::MetadataExt,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use futures::{FutureExt, future::LocalBoxFuture};
use kubelet::{Embedding, LocalVolumes, Options};
use schema::{Object, ObjectExt};
use serde_json::json;
use testkit::image;
use testkit_api::Api;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The limit of every wait. It is generous because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The target of the link that is the kubelet's directory.
const ROOT: &str = "/run/disk/kubelet";

pub fn volumes_are_set_up_and_torn_down() {
    let path = format!("{}:{}", iscsi::BIN, std::env::var("PATH").unwrap_or_default());
    // SAFETY: the process has no other thread yet.
    unsafe { std::env::set_var("PATH", path) };
    tracing_subscriber::fmt().with_env_filter("kubelet=warn").with_writer(std::io::stderr).init();
    testkit::block_on(run());
}

async fn run() {
    sh(&format!("mkdir -p {ROOT} /run/out /run/data; ln -s {ROOT} /run/kubelet"));
    let mut containerd = start_containerd();
    image::import(&[image::NAME, image::SANDBOX]).expect("containerd runs");
    removal::a_private_directory_is_made_shared().await;
    removal::leave_what_an_earlier_release_left();
    let busy = removal::leave_a_busy_orphan();
    // SAFETY: the call cannot fail and touches no memory.
    unsafe { libc::umask(0o077) };

    let api = Api::start();
    api.merge("serviceaccounts", "default", json!({}));
    api.shorten_tokens(Duration::from_secs(4));
    let mut kubelet = Kubelet::start(&api);
    // It may take a minute, so it runs beside the other cases.
    let retried = tokio::spawn(removal::a_failed_clean_up_is_retried(busy));
    macro_rules! together {
        ($($case:path),+ $(,)?) => { together(vec![$((stringify!($case), $case(&api).boxed_local())),+]).await };
    }
    together!(
        removal::removal_stops_at_mounts,
        removal::an_earlier_release_is_taken_over,
        pods::a_local_volume_is_set_up_and_survives_its_pod,
        pods::a_local_volume_is_expanded,
        pods::a_deleted_claim_is_mounted_only_while_it_is_protected,
        pods::a_read_only_claim_cannot_be_written,
        pods::a_lost_directory_is_not_created_again,
        pods::a_failed_fs_group_is_retried,
        pods::fs_group_tolerates_a_server_that_refuses_it,
        pods::fs_group_spares_a_volume_in_use,
        pods::a_volume_is_mounted_when_a_container_uses_it,
        pods::a_sub_path_needs_its_variable,
        pods::a_restarted_container_sees_a_changed_config_map,
        pods::what_cannot_be_mounted_is_refused,
        stalls::a_container_does_not_restart_without_its_volume,
        stalls::an_update_does_not_access_a_local_volume,
        pods::images_are_mounted_and_released,
    );
    // Alone, since the removal of any pod wakes all workers.
    together!(pods::a_config_map_that_changes_during_the_start_is_updated);
    together!(pods::a_pod_outlasts_a_config_map_and_the_api_server);
    together!(
        csi::a_volume_is_attached_staged_shared_and_released,
        csi::a_late_csi_driver_object_ends_the_attachment,
        csi::inline_and_block_volumes_are_published,
        csi::a_faulty_driver_affects_only_its_own_pods,
    );
    together!(
        flex::a_driver_is_found_and_gets_upstreams_options,
        flex::a_faulty_driver_affects_only_its_own_pods,
        flex::what_a_driver_leaves_behind_is_not_deleted,
    );
    backups::a_pod_is_frozen_for_a_capture_and_always_thawed(&api, &kubelet).await;
    backups::hooks_surround_a_capture(&api, &kubelet).await;
    backups::a_held_volume_is_mounted_after_its_restore(&api, &kubelet).await;
    retried.await.unwrap();
    stalls::a_stalled_share_holds_up_only_its_own_pods(&api, &mut kubelet).await;
    stalls::a_shutdown_unmounts_before_it_stops_the_driver(&api, &mut kubelet).await;
    flex::a_restart_keeps_mounts_and_releases_orphans(&api, &mut kubelet).await;
    csi::a_restart_during_any_call_leaks_nothing(&api, &mut kubelet).await;
    iscsi::disks_are_connected_shared_and_released(&api, &mut kubelet).await;
    pods::a_pod_that_ran_before_a_reboot_keeps_its_volume(&api, &mut kubelet).await;
    pods::a_pod_waits_for_an_orphan_on_its_volume(&api, &mut kubelet).await;
    pods::a_restart_changes_no_ownership(&api, &mut kubelet).await;
    csi::selinux::the_first_pod_decides_the_context(&api, &mut kubelet).await;
    kubelet.stop().await;
    removal::reset_removes_only_what_the_kubelet_made(&mut containerd).await;
    containerd.kill().expect("it runs");
    containerd.wait().expect("it ends");
}

/// Runs the cases concurrently, each to its end, and then names those that failed.
async fn together(cases: Vec<(&str, LocalBoxFuture<'_, ()>)>) {
    let outcomes = cases.into_iter().map(|(name, case)| async move {
        let passed = std::panic::AssertUnwindSafe(case).catch_unwind().await.is_ok();
        println!("{name}: {}", if passed { "ok" } else { "FAILED" });
        passed
    });
    assert!(futures::future::join_all(outcomes).await.into_iter().all(|passed| passed));
}

fn start_containerd() -> Child {
    Command::new("containerd").stderr(Stdio::null()).spawn().expect("it is installed")
}

fn options() -> Options {
    let mut defaults = Options::default();
    defaults.document["volumePluginDir"] = flex::PLUGINS.into();
    Options {
        node_name: "machine".into(),
        node_ips: vec![testkit::ADDRESS.parse().unwrap()],
        root_dir: "/run/kubelet".into(),
        cert_dir: "/run/kubelet/pki".into(),
        port: 0,
        healthz_port: 0,
        ..defaults
    }
}

struct Kubelet {
    volumes: LocalVolumes,
    stop: CancellationToken,
    running: JoinHandle<Result<(), kubelet::Error>>,
}

impl Kubelet {
    fn start(api: &Api) -> Self {
        Self::with_options(api, options())
    }

    fn with_options(api: &Api, options: Options) -> Self {
        let volumes = LocalVolumes::default();
        let stop = CancellationToken::new();
        let embedding = Embedding { volumes: volumes.clone(), ..Embedding::default() };
        let kubelet = kubelet::run(api.client(), options, embedding, stop.clone());
        Self { volumes, running: tokio::spawn(kubelet), stop }
    }

    async fn stop(&mut self) {
        self.stop.cancel();
        (&mut self.running).await.unwrap().unwrap();
    }
}

#[track_caller]
fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", &format!("umask 022; {script}")]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Permission bits in octal, and the group.
fn mode(path: &str) -> String {
    let found = fs::metadata(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    format!("{:o} {}", found.mode() & 0o7777, found.gid())
}

fn exists(path: &str) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// The lines of the mount table that have this text in them.
fn mounts(text: &str) -> Vec<String> {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    table.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

async fn until<T>(what: impl Fn() -> String, poll: impl Fn() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {}", what());
        // A delay: the conditions are on files and mounts of other processes, which have no common event.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// A pod whose container runs a script, leaves the output in `/run/out/NAME`, and exits when that file is removed.
struct Pod {
    api: Api,
    object: Object,
}

impl Pod {
    /// Each volume is mounted at `/NAME`.
    fn new(api: &Api, name: &str, script: &str, mut volumes: Vec<Object>) -> Self {
        volumes.push(json!({"name": "out", "hostPath": {"path": "/run/out"}}));
        let mount =
            |volume: &Object| json!({"name": volume["name"], "mountPath": format!("/{}", volume.text("/name"))});
        let mounts: Vec<Object> = volumes.iter().map(mount).collect();
        let out = format!("/out/{name}");
        let script = format!("({script}) >{out}.new 2>&1; mv {out}.new {out}; while [ -e {out} ]; do sleep 1; done");
        let object = json!({
            "kind": "Pod",
            "apiVersion": "v1",
            "metadata": {"namespace": "default", "name": name, "uid": format!("{:032x}", rand::random::<u128>())},
            "spec": {
                "nodeName": "machine",
                "serviceAccountName": "default",
                "hostNetwork": true,
                "restartPolicy": "Always",
                "terminationGracePeriodSeconds": 1,
                "volumes": volumes,
                "containers": [{
                    "name": "c",
                    "image": image::NAME,
                    "imagePullPolicy": "Never",
                    "command": ["sh", "-c", script],
                    "terminationMessagePath": "/dev/termination-log",
                    "volumeMounts": mounts,
                }],
            },
        });
        Self { api: api.clone(), object }
    }

    fn spec(mut self, field: &str, value: Object) -> Self {
        self.object["spec"][field] = value;
        self
    }

    fn container(mut self, field: &str, value: Object) -> Self {
        self.object["spec"]["containers"][0][field] = value;
        self
    }

    fn mount(mut self, mount: Object) -> Self {
        self.object["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(mount);
        self
    }

    fn create(self) -> Self {
        self.api.put("pods", self.object.clone());
        self
    }

    fn directory(&self) -> String {
        format!("{ROOT}/pods/{}", self.object.uid())
    }

    fn describe(&self, what: &str) -> String {
        format!("{what} of pod {}: {:#?}", self.object.name(), self.api.events(self.object.name()))
    }

    async fn output(&self) -> String {
        let file = format!("/run/out/{}", self.object.name());
        until(|| self.describe("the output"), || fs::read_to_string(&file).ok()).await.trim().to_owned()
    }

    /// Waits for an event with this text, and checks that the container did not run instead.
    async fn is_held_up_by(&self, text: &str) {
        let ran = || exists(&format!("/run/out/{}", self.object.name()));
        let said = || self.api.events(self.object.name()).iter().any(|message| message.contains(text));
        until(|| self.describe(text), || (said() || ran()).then_some(())).await;
        assert!(!ran(), "{}", self.describe("the unexpected start"));
    }

    fn request_deletion(&mut self) {
        self.object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        self.object["metadata"]["deletionGracePeriodSeconds"] = 1.into();
        self.api.put("pods", self.object.clone());
    }

    /// Deletes the pod and waits until nothing of it is left.
    async fn delete(mut self) {
        self.request_deletion();
        let gone = || self.api.get("pods", self.object.name()).is_none() && !exists(&self.directory());
        until(|| self.describe("the removal"), || gone().then_some(())).await;
        assert_eq!(mounts(self.object.uid()), [""; 0]);
    }
}

/// Creates a PersistentVolume with a claim bound to it, and returns the pod's volume for it. All have this name.
fn claim(api: &Api, name: &str, annotations: Object, mut spec: Object) -> Object {
    spec["claimRef"] = json!({"namespace": "default", "name": name, "uid": name});
    api.put("persistentvolumes", json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec}));
    let metadata = json!({"namespace": "default", "name": name, "uid": name});
    let resources = json!({"requests": {"storage": "1Ki"}});
    let spec = json!({"volumeName": name, "accessModes": ["ReadWriteOnce"], "resources": resources});
    api.put("persistentvolumeclaims", json!({"metadata": metadata, "spec": spec, "status": {"phase": "Bound"}}));
    json!({"name": name, "persistentVolumeClaim": {"claimName": name}})
}

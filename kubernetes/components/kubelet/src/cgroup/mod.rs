//! The cgroups of pods and QoS classes: their limits and their usage.
//!
//! ```text
//! kubepods                        all pods, limited to the node's capacity less its reservations
//! ├── pod<uid>                    Guaranteed
//! ├── burstable/pod<uid>          the class has CPU shares for its pods' requests
//! └── besteffort/pod<uid>         the class has the minimum of CPU shares
//! ```
//! The systemd driver has the same tree with other names. The runtime creates the containers' cgroups below a pod's.

#![allow(clippy::disallowed_methods, reason = "procfs, sysfs and cgroupfs do not hang")]

pub mod activity;
mod dbus;
mod freezer;
mod huge_pages;
mod memory_qos;
mod orphans;
pub mod pressure;
mod reconcile;
mod systemd;
mod usage;

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Instant,
};

use api_types::{
    ApiObject,
    core::{Pod, PodQOSClass},
};
use host::tree::at;
use parking_lot::Mutex;

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::{
    hardware,
    metrics::operations::OPERATIONS,
    spec::{
        exclusive,
        memory_qos::MemoryQos,
        resources::{self, Limits},
    },
};
pub use reconcile::{kubepods_limits, reconcile};
use systemd::Systemd;
pub use usage::Usage;

const ROOT: &str = "/sys/fs/cgroup";
/// In cgroup v1, each of these controllers has its own hierarchy.
const CONTROLLERS: [&str; 7] = ["cpu", "cpuacct", "memory", "pids", "cpuset", "blkio", "systemd"];

#[derive(Clone, Debug)]
pub struct Cgroups {
    root: PathBuf,
    /// Whether the machine has cgroup v2, with one hierarchy for all controllers.
    unified: bool,
    /// Set if the cgroup driver is systemd.
    systemd: Option<Systemd>,
    cpu_quota: bool,
    /// Whether the static CPU manager is on.
    exclusive_cpus: bool,
    memory_qos: MemoryQos,
    /// The limits that were last applied to each path. The lock is held during a change, so that changes stay in order.
    applied: Arc<Mutex<HashMap<String, Limits>>>,
}

impl Cgroups {
    pub fn new(systemd: bool) -> Self {
        let root = PathBuf::from(ROOT);
        let unified = root.join("cgroup.controllers").exists();
        let systemd = systemd.then(Systemd::default);
        let memory_qos = MemoryQos::default();
        Self { root, unified, systemd, cpu_quota: true, exclusive_cpus: false, memory_qos, applied: Arc::default() }
    }

    /// Without it no memory limit is enforced. Raspberry Pi OS turns it off by default.
    pub(crate) fn has_memory_controller(&self) -> bool {
        if !self.unified {
            return self.root.join("memory").try_exists().unwrap_or(true);
        }
        // A failed read must not lift a container's limit.
        let Ok(controllers) = fs::read_to_string(self.root.join("cgroup.controllers")) else { return true };
        controllers.split_whitespace().any(|controller| controller == "memory")
    }

    /// With false, pods' CPU limits are not enforced.
    pub(crate) fn with_cpu_quota(self, cpu_quota: bool) -> Self {
        Self { cpu_quota, ..self }
    }

    /// With true, a pod that has CPUs of its own gets no quota, which could only throttle it.
    pub(crate) fn with_exclusive_cpus(self, exclusive_cpus: bool) -> Self {
        Self { exclusive_cpus, ..self }
    }

    fn without_needless_quota(&self, pod: &Pod, limits: Limits) -> Limits {
        let is_pinned = self.exclusive_cpus && pod.spec.all_containers().any(|one| exclusive::cpus(pod, one) > 0);
        if is_pinned { Limits { quota: Some(0), ..limits } } else { limits }
    }

    /// `classes` are the levels below `kubepods`: none, a QoS class, or a QoS class and a pod.
    fn path(&self, classes: &[&str]) -> String {
        let mut path = String::from("kubepods");
        if self.systemd.is_none() {
            classes.iter().for_each(|class| path.extend(["/", class]));
            return path;
        }
        let mut name = path.clone();
        path.push_str(".slice");
        for class in classes {
            name.extend(["-", &class.replace('-', "_")]);
            path.extend(["/", &name, ".slice"]);
        }
        path
    }

    /// The path of the pod's cgroup, relative to the root.
    pub fn pod_path(&self, pod: &Pod) -> String {
        let own = format!("pod{}", pod.uid());
        match class(pod) {
            "" => self.path(&[&own]),
            class => self.path(&[class, &own]),
        }
    }

    /// The pod's cgroup in the form that the runtime takes as `cgroup_parent`.
    pub(crate) fn cgroup_parent(&self, pod: &Pod) -> String {
        let path = self.pod_path(pod);
        if self.systemd.is_some() { path.rsplit('/').next().unwrap_or_default().to_owned() } else { format!("/{path}") }
    }

    /// Creates `kubepods` with these limits, and the cgroups of the QoS classes.
    pub fn prepare(&self, all: &Limits) -> io::Result<()> {
        self.set(&self.path(&[]), all)?;
        self.set(&self.path(&["besteffort"]), &Limits { shares: Some(resources::shares(0)), ..Limits::default() })?;
        self.set(&self.path(&["burstable"]), &Limits::default())
    }

    /// False after a failed [`Self::prepare`], and when something has removed those cgroups.
    fn is_prepared(&self) -> bool {
        let applied = self.applied.lock();
        let paths = [self.path(&[]), self.path(&["besteffort"]), self.path(&["burstable"])];
        paths.iter().all(|path| applied.contains_key(path) && self.exists(path))
    }

    fn exists(&self, path: &str) -> bool {
        if self.unified { self.root.join(path).exists() } else { self.root.join("memory").join(path).exists() }
    }

    /// Sets the limits of a pod whose cgroup an earlier kubelet created. It does so only once.
    fn adopt(&self, pod: &Pod, processes: Option<i64>) -> io::Result<()> {
        let path = self.pod_path(pod);
        let mut applied = self.applied.lock();
        if applied.contains_key(&path) || !self.exists(&path) {
            return Ok(());
        }
        let mut limits = self.without_needless_quota(pod, Limits { processes, ..self.pod_limits(pod) });
        // Throttling may be lifted from a pod that runs, but does not begin under it.
        limits.memory_high = limits.memory_high.filter(|high| *high == 0);
        self.apply(&mut applied, &path, &limits)
    }

    /// Gives the Burstable class the CPU shares for its pods' requests, which weighs it against the Guaranteed pods.
    /// It and `kubepods` also cover the memory protection of their pods, which has no effect otherwise.
    pub(crate) fn update_qos(&self, pods: &[Arc<Pod>]) -> io::Result<()> {
        let burstable = pods.iter().filter(|pod| !pod.is_terminal() && pod.qos_class() == PodQOSClass::Burstable);
        let burstable_cpu = burstable.map(|pod| resources::pod_request(pod, "cpu")).fold(0, i64::saturating_add);
        let shares = Some(resources::shares(burstable_cpu));
        let protected = self.protected_memory(pods);
        self.set(&self.path(&["burstable"]), &Limits { shares, memory_low: Some(protected.low), ..Limits::default() })?;
        self.protect_kubepods(protected)
    }

    pub(crate) fn set_pod(&self, pod: &Pod, processes: Option<i64>) -> io::Result<()> {
        self.set_limits(pod, &Limits { processes, ..self.pod_limits(pod) })?;
        self.limit_huge_pages(pod, &hardware::huge_pages::limited_sizes())
    }

    pub(crate) fn set_limits(&self, pod: &Pod, limits: &Limits) -> io::Result<()> {
        self.set(&self.pod_path(pod), &self.without_needless_quota(pod, *limits))
    }

    /// Creates the cgroup if it is missing, and sets the limits that differ.
    fn set(&self, path: &str, limits: &Limits) -> io::Result<()> {
        blocking(|| self.apply(&mut self.applied.lock(), path, limits))
    }

    fn apply(&self, applied: &mut HashMap<String, Limits>, path: &str, wanted: &Limits) -> io::Result<()> {
        if applied.get(path) == Some(wanted) && self.exists(path) {
            return Ok(());
        }
        let began = Instant::now();
        let operation = if applied.remove(path).is_some() { "update" } else { "create" };
        let mut limits = Limits { quota: wanted.quota.map(|quota| if self.cpu_quota { quota } else { 0 }), ..*wanted };
        self.skip_default_bounds(path, &mut limits);
        if let Some(systemd) = &self.systemd {
            limits.quota = limits.quota.map(systemd::round_quota);
            systemd.set(path, &limits, self.unified)?;
        }
        // The files are also written with the systemd driver, as runc does: systemd applies properties later, and only
        // logs what the kernel rejects.
        self.write(path, &limits)?;
        applied.insert(path.to_owned(), *wanted);
        OPERATIONS.cgroup(operation, began);
        Ok(())
    }

    fn write(&self, path: &str, limits: &Limits) -> io::Result<()> {
        if self.unified {
            let mut directory = self.root.clone();
            for part in Path::new(path) {
                // A controller that the machine lacks must not keep the others from being enabled.
                for controller in ["+cpu", "+memory", "+pids", "+cpuset", "+io"] {
                    let _ = fs::write(directory.join("cgroup.subtree_control"), controller);
                }
                directory.push(part);
                create(&directory)?;
            }
            let quota = limits.quota.map(|quota| match quota {
                0 => format!("max {}", resources::PERIOD),
                quota => format!("{quota} {}", resources::PERIOD),
            });
            write_file(&directory, "cpu.weight", limits.shares.map(|shares| weight(shares).to_string()))?;
            write_file(&directory, "cpu.max", quota)?;
            write_file(&directory, "memory.max", limits.memory.map(|memory| limit_text(memory, "max")))?;
            write_file(&directory, "memory.min", limits.memory_min.map(|min| min.to_string()))?;
            write_file(&directory, "memory.low", limits.memory_low.map(|low| low.to_string()))?;
            write_file(&directory, "memory.high", limits.memory_high.map(|high| limit_text(high, "max")))?;
            return write_file(&directory, "pids.max", limits.processes.map(|processes| processes.to_string()));
        }
        for controller in CONTROLLERS.map(|controller| self.root.join(controller)).iter().filter(|path| path.exists()) {
            let mut directory = controller.clone();
            for part in Path::new(path) {
                let parent = directory.clone();
                directory.push(part);
                if !directory.exists() {
                    create(&directory)?;
                    // A cpuset without CPUs and memory nodes accepts no process.
                    for file in ["cpuset.cpus", "cpuset.mems"].iter().filter(|file| parent.join(file).exists()) {
                        fs::write(directory.join(file), fs::read(parent.join(file))?)?;
                    }
                }
            }
        }
        let directory = |controller: &str| self.root.join(controller).join(path);
        write_file(&directory("cpu"), "cpu.shares", limits.shares.map(|shares| shares.to_string()))?;
        let period = limits.quota.map(|_| resources::PERIOD.to_string());
        write_file(&directory("cpu"), "cpu.cfs_period_us", period)?;
        write_file(&directory("cpu"), "cpu.cfs_quota_us", limits.quota.map(|quota| limit_text(quota, "-1")))?;
        write_file(
            &directory("memory"),
            "memory.limit_in_bytes",
            limits.memory.map(|memory| limit_text(memory, "-1")),
        )?;
        write_file(&directory("pids"), "pids.max", limits.processes.map(|processes| processes.to_string()))
    }

    /// Removes the pod's cgroup and those below it. There must be no process left in them.
    pub(crate) fn remove_pod(&self, pod: &Pod) -> io::Result<()> {
        let began = Instant::now();
        blocking(|| self.possible_paths(pod.uid()).iter().try_for_each(|path| self.remove(path)))?;
        OPERATIONS.cgroup("destroy", began);
        Ok(())
    }

    /// A pod's path in each QoS class, since its own may no longer be known.
    fn possible_paths(&self, uid: &str) -> [String; 3] {
        let own = format!("pod{uid}");
        [self.path(&[&own]), self.path(&["burstable", &own]), self.path(&["besteffort", &own])]
    }

    /// Removes the cgroups of all pods and those above them. There must be no process left in them.
    pub fn remove_all(&self) -> io::Result<()> {
        // systemd stops the slices below along with this one.
        blocking(|| self.remove(&self.path(&[])))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut applied = self.applied.lock();
        let is_known = applied.remove(path).is_some();
        if let Some(systemd) = self.systemd.as_ref().filter(|_| is_known || self.exists(path)) {
            if self.usage(path).is_ok_and(|usage| usage.processes > 0) {
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, format!("{path} still has processes")));
            }
            systemd.stop(path)?;
        }
        self.hierarchies().iter().try_for_each(|tree| remove(&tree.join(path)))
    }

    fn hierarchies(&self) -> Vec<PathBuf> {
        if self.unified {
            return vec![self.root.clone()];
        }
        let hierarchies = fs::read_dir(&self.root).into_iter().flatten().flatten();
        hierarchies.map(|tree| tree.path()).filter(|tree| tree.is_dir() && !tree.is_symlink()).collect()
    }
}

/// Lets the async runtime move its other tasks to another thread while systemd is awaited.
fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// The cgroup v2 weight for cgroup v1 shares.
fn weight(shares: i64) -> i64 {
    1 + (shares - 2) * 9999 / 262_142
}

fn class(pod: &Pod) -> &'static str {
    match pod.qos_class() {
        PodQOSClass::Guaranteed => "",
        PodQOSClass::Burstable => "burstable",
        _ => "besteffort",
    }
}

/// Zero means no limit.
fn limit_text(value: i64, unlimited: &str) -> String {
    if value == 0 { unlimited.to_owned() } else { value.to_string() }
}

fn create(directory: &Path) -> io::Result<()> {
    match fs::create_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other.map_err(at(directory)),
    }
}

fn write_file(directory: &Path, file: &str, value: Option<String>) -> io::Result<()> {
    let Some(value) = value else { return Ok(()) };
    let path = directory.join(file);
    match fs::read_to_string(&path) {
        Ok(old) if old.trim() == value => Ok(()),
        // The machine lacks this controller.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        _ => fs::write(&path, &value)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {value}: {error}", path.display()))),
    }
}

fn remove(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        }
    }
    match fs::remove_dir(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(directory)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    fn cgroups(root: &Path, unified: bool, systemd: bool) -> Cgroups {
        Cgroups { root: root.to_owned(), unified, ..Cgroups::new(systemd) }
    }

    #[test]
    fn each_driver_has_its_names() {
        let pod = Pod::from_json(&json!({"metadata": {"uid": "a-b"}, "status": {"qosClass": "BestEffort"}})).unwrap();
        let plain = cgroups(Path::new("/"), true, false);
        assert_eq!(plain.cgroup_parent(&pod), "/kubepods/besteffort/poda-b");
        let systemd = cgroups(Path::new("/"), true, true);
        assert_eq!(systemd.cgroup_parent(&pod), "kubepods-besteffort-poda_b.slice");
        let path = "kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-poda_b.slice";
        assert_eq!(systemd.pod_path(&pod), path);
    }

    #[test]
    fn limits_of_both_versions() {
        let directory = tempfile::tempdir().unwrap();
        let limits = Limits { shares: Some(1024), quota: Some(0), memory: Some(4096), ..Limits::default() };
        // The kernel would create these files with the cgroup.
        let with = |group: &str, files: &[&str]| {
            fs::create_dir_all(directory.path().join(group)).unwrap();
            files.iter().for_each(|file| fs::write(directory.path().join(group).join(file), "").unwrap());
        };
        let read = |path: &str| fs::read_to_string(directory.path().join(path)).unwrap();
        with("kubepods", &["cpu.weight", "cpu.max", "memory.max", "pids.max"]);
        cgroups(directory.path(), true, false).set("kubepods", &limits).unwrap();
        assert_eq!((read("kubepods/cpu.weight"), read("kubepods/cpu.max")), ("39".into(), "max 100000".into()));
        assert_eq!((read("kubepods/memory.max"), read("kubepods/pids.max")), ("4096".into(), String::new()));

        with("cpu/kubepods", &["cpu.shares", "cpu.cfs_quota_us"]);
        with("memory/kubepods", &["memory.limit_in_bytes"]);
        cgroups(directory.path(), false, false).set("kubepods", &limits).unwrap();
        assert_eq!(
            (read("cpu/kubepods/cpu.shares"), read("cpu/kubepods/cpu.cfs_quota_us")),
            ("1024".into(), "-1".into())
        );
        assert_eq!(read("memory/kubepods/memory.limit_in_bytes"), "4096");

        let limited = Limits { quota: Some(50_000), ..limits };
        for (enforced, quota) in [(true, "50000 100000"), (false, "max 100000")] {
            cgroups(directory.path(), true, false).with_cpu_quota(enforced).set("kubepods", &limited).unwrap();
            assert_eq!(read("kubepods/cpu.max"), quota);
        }
    }

    #[test]
    fn huge_requests_give_the_largest_weight() {
        let directory = tempfile::tempdir().unwrap();
        let weight = directory.path().join("kubepods/burstable/cpu.weight");
        fs::create_dir_all(weight.parent().unwrap()).unwrap();
        fs::write(&weight, "").unwrap();
        let pod = json!({"spec": {"containers": [{"resources": {"requests": {"cpu": "9e18"}}}]}});
        let pod = Arc::new(Pod::from_json(&pod).unwrap());
        cgroups(directory.path(), true, false).update_qos(&[pod.clone(), pod]).unwrap();
        assert_eq!(fs::read_to_string(weight).unwrap(), "10000");
    }

    #[test]
    fn a_missing_memory_controller_is_noticed() {
        let root = tempfile::tempdir().unwrap();
        let has_it = || [true, false].map(|unified| cgroups(root.path(), unified, false).has_memory_controller());
        fs::write(root.path().join("cgroup.controllers"), "cpuset cpu io pids\n").unwrap();
        assert_eq!(has_it(), [false, false]);
        fs::write(root.path().join("cgroup.controllers"), "cpu memory\n").unwrap();
        fs::create_dir(root.path().join("memory")).unwrap();
        assert_eq!(has_it(), [true, true]);
    }
}

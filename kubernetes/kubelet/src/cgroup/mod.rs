//! Control groups: what the kernel gives to all containers of a pod together, and what it counts of their use.
//!
//! ```text
//! kubepods                        all pods, what the node can spare for them
//! ├── pod<uid>                    Guaranteed
//! ├── burstable/pod<uid>          together as many shares as they ask for
//! └── besteffort/pod<uid>         together next to nothing
//! ```
//! systemd has the same tree with other names. The runtime makes the groups of containers below a pod's.

mod dbus;
mod systemd;
mod upkeep;
mod usage;

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::pod::resources::{self, Qos};
use systemd::Systemd;
pub use upkeep::{keep, of_all_pods};
pub use usage::Usage;

const ROOT: &str = "/sys/fs/cgroup";
/// Of version 1, each has a tree of its own.
const CONTROLLERS: [&str; 7] = ["cpu", "cpuacct", "memory", "pids", "cpuset", "blkio", "systemd"];

/// Unlimited and default where nothing is said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub shares: Option<i64>,
    /// Microseconds a [`resources::PERIOD`].
    pub quota: Option<i64>,
    pub memory: Option<i64>,
    pub processes: Option<i64>,
}

#[derive(Clone, Debug)]
pub struct Cgroups {
    root: PathBuf,
    /// Version 2: one tree for all controllers.
    unified: bool,
    /// With the systemd driver.
    systemd: Option<Systemd>,
    cpu_quota: bool,
    /// What was last set for each path. Locked during a change, so that changes of one cgroup do not overtake each other.
    applied: Arc<Mutex<HashMap<String, Limits>>>,
}

impl Cgroups {
    pub fn new(systemd: bool) -> Self {
        let root = PathBuf::from(ROOT);
        let (unified, systemd) = (root.join("cgroup.controllers").exists(), systemd.then(Systemd::default));
        Self { root, unified, systemd, cpu_quota: true, applied: Arc::default() }
    }

    /// False: pods' CPU limits are not enforced.
    pub fn with_cpu_quota(self, cpu_quota: bool) -> Self {
        Self { cpu_quota, ..self }
    }

    /// `classes` lead from all pods to the group: none, `burstable`, `burstable` and a pod's.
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

    /// Where the pod's group is, below the root.
    pub fn of_pod(&self, pod: &Object) -> String {
        let own = format!("pod{}", pod.uid());
        match class(pod) {
            "" => self.path(&[&own]),
            class => self.path(&[class, &own]),
        }
    }

    /// The pod's group as the runtime is told it.
    pub fn name(&self, pod: &Object) -> String {
        let path = self.of_pod(pod);
        if self.systemd.is_some() { path.rsplit('/').next().unwrap_or_default().to_owned() } else { format!("/{path}") }
    }

    /// The groups above those of pods.
    pub fn prepare(&self, all: &Limits) -> io::Result<()> {
        self.set(&self.path(&[]), all)?;
        self.set(&self.path(&["besteffort"]), &Limits { shares: Some(resources::shares(0)), ..Limits::default() })?;
        self.set(&self.path(&["burstable"]), &Limits::default())
    }

    /// False after a failed [`Self::prepare`], and when something has removed those groups.
    fn is_prepared(&self) -> bool {
        let applied = self.applied.lock();
        let paths = [self.path(&[]), self.path(&["besteffort"]), self.path(&["burstable"])];
        paths.iter().all(|path| applied.contains_key(path) && self.exists(path))
    }

    fn exists(&self, path: &str) -> bool {
        if self.unified { self.root.join(path).exists() } else { self.root.join("memory").join(path).exists() }
    }

    /// Sets the limits of a pod whose group an earlier kubelet has made, once.
    fn adopt(&self, pod: &Object, processes: Option<i64>) -> io::Result<()> {
        let (path, mut applied) = (self.of_pod(pod), self.applied.lock());
        if applied.contains_key(&path) || !self.exists(&path) {
            return Ok(());
        }
        self.apply(&mut applied, &path, &Limits { processes, ..resources::of_pod(pod) })
    }

    /// What the burstable pods ask for together counts against the Guaranteed.
    pub fn share(&self, burstable_cpu: i64) -> io::Result<()> {
        let shares = Some(resources::shares(burstable_cpu));
        self.set(&self.path(&["burstable"]), &Limits { shares, ..Limits::default() })
    }

    pub fn set_pod(&self, pod: &Object, processes: Option<i64>) -> io::Result<()> {
        self.set_limits(pod, &Limits { processes, ..resources::of_pod(pod) })
    }

    pub fn set_limits(&self, pod: &Object, limits: &Limits) -> io::Result<()> {
        self.set(&self.of_pod(pod), limits)
    }

    /// Makes the group if it is not there, and sets its limits where they differ.
    fn set(&self, path: &str, limits: &Limits) -> io::Result<()> {
        blocking(|| self.apply(&mut self.applied.lock(), path, limits))
    }

    fn apply(&self, applied: &mut HashMap<String, Limits>, path: &str, wanted: &Limits) -> io::Result<()> {
        if applied.get(path) == Some(wanted) && self.exists(path) {
            return Ok(());
        }
        applied.remove(path);
        let mut limits = Limits { quota: wanted.quota.map(|quota| if self.cpu_quota { quota } else { 0 }), ..*wanted };
        if let Some(systemd) = &self.systemd {
            limits.quota = limits.quota.map(systemd::round_quota);
            systemd.set(path, &limits, self.unified)?;
        }
        // Also with systemd, as runc does: it applies properties later, and only logs what the kernel refuses.
        self.write(path, &limits)?;
        applied.insert(path.to_owned(), *wanted);
        Ok(())
    }

    fn write(&self, path: &str, limits: &Limits) -> io::Result<()> {
        if self.unified {
            let mut folder = self.root.clone();
            for part in Path::new(path) {
                // A controller that the machine lacks is no reason to do without the others.
                for controller in ["+cpu", "+memory", "+pids", "+cpuset", "+io"] {
                    let _ = fs::write(folder.join("cgroup.subtree_control"), controller);
                }
                folder.push(part);
                make(&folder)?;
            }
            let quota = limits.quota.map(|quota| match quota {
                0 => format!("max {}", resources::PERIOD),
                quota => format!("{quota} {}", resources::PERIOD),
            });
            put(&folder, "cpu.weight", limits.shares.map(|shares| weight(shares).to_string()))?;
            put(&folder, "cpu.max", quota)?;
            put(&folder, "memory.max", limits.memory.map(|memory| most(memory, "max")))?;
            return put(&folder, "pids.max", limits.processes.map(|processes| processes.to_string()));
        }
        for controller in CONTROLLERS.map(|controller| self.root.join(controller)).iter().filter(|path| path.exists()) {
            let mut folder = controller.clone();
            for part in Path::new(path) {
                let parent = folder.clone();
                folder.push(part);
                if !folder.exists() {
                    make(&folder)?;
                    // A group without processors and memory nodes takes no process.
                    for file in ["cpuset.cpus", "cpuset.mems"].iter().filter(|file| parent.join(file).exists()) {
                        fs::write(folder.join(file), fs::read(parent.join(file))?)?;
                    }
                }
            }
        }
        let folder = |controller: &str| self.root.join(controller).join(path);
        put(&folder("cpu"), "cpu.shares", limits.shares.map(|shares| shares.to_string()))?;
        let period = limits.quota.map(|_| resources::PERIOD.to_string());
        put(&folder("cpu"), "cpu.cfs_period_us", period)?;
        put(&folder("cpu"), "cpu.cfs_quota_us", limits.quota.map(|quota| most(quota, "-1")))?;
        put(&folder("memory"), "memory.limit_in_bytes", limits.memory.map(|memory| most(memory, "-1")))?;
        put(&folder("pids"), "pids.max", limits.processes.map(|processes| processes.to_string()))
    }

    /// Removes the pod's group and those below it. There must be no process left in it.
    pub fn remove_pod(&self, pod: &Object) -> io::Result<()> {
        // Its class may not be known any more.
        let own = format!("pod{}", pod.uid());
        let paths = [self.path(&[&own]), self.path(&["burstable", &own]), self.path(&["besteffort", &own])];
        blocking(|| paths.iter().try_for_each(|path| self.remove(path)))
    }

    /// Removes the groups of all pods and those above them. There must be no process left in them.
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
        self.trees().iter().try_for_each(|tree| remove(&tree.join(path)))
    }

    fn trees(&self) -> Vec<PathBuf> {
        if self.unified {
            return vec![self.root.clone()];
        }
        let trees = fs::read_dir(&self.root).into_iter().flatten().flatten();
        trees.map(|tree| tree.path()).filter(|tree| tree.is_dir() && !tree.is_symlink()).collect()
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

fn class(pod: &Object) -> &'static str {
    match Qos::of(pod) {
        Qos::Guaranteed => "",
        Qos::Burstable => "burstable",
        Qos::BestEffort => "besteffort",
    }
}

/// Zero is no limit.
fn most(value: i64, unlimited: &str) -> String {
    if value == 0 { unlimited.to_owned() } else { value.to_string() }
}

fn make(folder: &Path) -> io::Result<()> {
    match fs::create_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

fn put(folder: &Path, file: &str, value: Option<String>) -> io::Result<()> {
    let Some(value) = value else { return Ok(()) };
    let path = folder.join(file);
    match fs::read_to_string(&path) {
        Ok(old) if old.trim() == value => Ok(()),
        // The machine does without this controller.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        _ => fs::write(&path, &value)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {value}: {error}", path.display()))),
    }
}

fn remove(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        }
    }
    match fs::remove_dir(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cgroups(root: &Path, unified: bool, systemd: bool) -> Cgroups {
        Cgroups { root: root.to_owned(), unified, ..Cgroups::new(systemd) }
    }

    #[test]
    fn names() {
        let pod = json!({"metadata": {"uid": "a-b"}, "status": {"qosClass": "BestEffort"}});
        let plain = cgroups(Path::new("/"), true, false);
        assert_eq!(plain.name(&pod), "/kubepods/besteffort/poda-b");
        let systemd = cgroups(Path::new("/"), true, true);
        assert_eq!(systemd.name(&pod), "kubepods-besteffort-poda_b.slice");
        let path = "kubepods.slice/kubepods-besteffort.slice/kubepods-besteffort-poda_b.slice";
        assert_eq!(systemd.of_pod(&pod), path);
    }

    #[test]
    fn limits_of_both_versions() {
        let folder = tempfile::tempdir().unwrap();
        let limits = Limits { shares: Some(1024), quota: Some(0), memory: Some(4096), processes: None };
        // As the kernel would, the files are there with the group.
        let with = |group: &str, files: &[&str]| {
            fs::create_dir_all(folder.path().join(group)).unwrap();
            files.iter().for_each(|file| fs::write(folder.path().join(group).join(file), "").unwrap());
        };
        let read = |path: &str| fs::read_to_string(folder.path().join(path)).unwrap();
        with("kubepods", &["cpu.weight", "cpu.max", "memory.max", "pids.max"]);
        cgroups(folder.path(), true, false).set("kubepods", &limits).unwrap();
        assert_eq!((read("kubepods/cpu.weight"), read("kubepods/cpu.max")), ("39".into(), "max 100000".into()));
        assert_eq!((read("kubepods/memory.max"), read("kubepods/pids.max")), ("4096".into(), String::new()));

        with("cpu/kubepods", &["cpu.shares", "cpu.cfs_quota_us"]);
        with("memory/kubepods", &["memory.limit_in_bytes"]);
        cgroups(folder.path(), false, false).set("kubepods", &limits).unwrap();
        assert_eq!(
            (read("cpu/kubepods/cpu.shares"), read("cpu/kubepods/cpu.cfs_quota_us")),
            ("1024".into(), "-1".into())
        );
        assert_eq!(read("memory/kubepods/memory.limit_in_bytes"), "4096");

        let limited = Limits { quota: Some(50_000), ..limits };
        for (enforced, quota) in [(true, "50000 100000"), (false, "max 100000")] {
            cgroups(folder.path(), true, false).with_cpu_quota(enforced).set("kubepods", &limited).unwrap();
            assert_eq!(read("kubepods/cpu.max"), quota);
        }
    }
}

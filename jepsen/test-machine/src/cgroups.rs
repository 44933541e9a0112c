//! The cgroups of a machine, in version 1 or 2.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{self, Command},
    thread,
    time::{Duration, Instant},
};

use crate::namespaces;

const ROOT: &str = "/sys/fs/cgroup";
/// In cgroup v2, only a cgroup without processes can delegate its controllers. A machine's processes are in this child.
const LEAF: &str = "init";
/// How long processes that have been killed may keep their cgroup busy.
const REMOVAL_LIMIT: Duration = Duration::from_secs(10);

/// One cgroup in each hierarchy. They stay until [`Self::remove`] is called.
#[derive(Clone)]
pub struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    pub fn create(name: &str) -> io::Result<Self> {
        let mut cgroups = Self(Vec::new());
        match parents()?.iter().try_for_each(|parent| cgroups.add(parent, name)) {
            Ok(()) => Ok(cgroups),
            Err(error) => cgroups.remove().and(Err(error)),
        }
    }

    fn add(&mut self, parent: &Path, name: &str) -> io::Result<()> {
        let cgroup = parent.join(name);
        fs::create_dir(&cgroup).map_err(|error| with_path(&cgroup, &error))?;
        self.0.push(cgroup.clone());
        if Self::is_v2() {
            fs::create_dir(cgroup.join(LEAF))?;
        }
        // In cgroup v1, a cpuset without CPUs and memory nodes accepts no processes.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if let Ok(value) = fs::read_to_string(parent.join(file))
                && !value.trim().is_empty()
            {
                fs::write(cgroup.join(file), value)?;
            }
        }
        Ok(())
    }

    /// Creates `PREFIX-PID-NAME`, and removes the cgroups with this prefix that a killed process has left behind.
    pub fn create_for_process(prefix: &str, name: &str) -> io::Result<Self> {
        for parent in parents()? {
            for entry in fs::read_dir(parent)? {
                let entry = entry?;
                let other = entry.file_name().to_string_lossy().into_owned();
                if let Some((pid, _)) = other.strip_prefix(&format!("{prefix}-")).and_then(|rest| rest.split_once('-'))
                    && !Path::new("/proc").join(pid).exists()
                {
                    Self(vec![entry.path()]).remove()?;
                }
            }
        }
        Self::create(&format!("{prefix}-{}-{name}", process::id()))
    }

    /// The cgroups that have these [`Self::directories`].
    pub fn open(directories: Vec<PathBuf>) -> Self {
        Self(directories)
    }

    pub fn directories(&self) -> &[PathBuf] {
        &self.0
    }

    pub fn is_v2() -> bool {
        Path::new(ROOT).join("cgroup.controllers").exists()
    }

    /// Whether new cgroups will have this controller.
    pub fn offers(controller: &str) -> io::Result<bool> {
        Ok(Self(parents()?).directory(controller)?.is_some())
    }

    /// The directory with the files of a controller, such as `cpu`, `memory` or `freezer`.
    pub fn directory(&self, controller: &str) -> io::Result<Option<&Path>> {
        let mut directories = self.0.iter().map(PathBuf::as_path);
        if !Self::is_v2() {
            return Ok(directories.find(|directory| is_in_hierarchy(directory, controller)));
        }
        let Some(directory) = directories.next() else { return Ok(None) };
        let controllers = fs::read_to_string(directory.join("cgroup.controllers"))?;
        // Version 2 freezes without a controller.
        Ok(controllers.split_whitespace().chain(["freezer"]).any(|name| name == controller).then_some(directory))
    }

    /// Returns a function that moves the calling process into the cgroups. It may run between fork and exec.
    pub fn enter(&self) -> io::Result<impl Fn() -> io::Result<()> + Send + Sync + use<>> {
        mover(self.0.iter().map(|cgroup| if Self::is_v2() { cgroup.join(LEAF) } else { cgroup.clone() }).collect())
    }

    /// Removes the cgroups and those below them. Their processes must have been killed.
    pub fn remove(&self) -> io::Result<()> {
        let deadline = Instant::now() + REMOVAL_LIMIT;
        let results: Vec<_> = self.0.iter().map(|cgroup| remove(cgroup, deadline)).collect();
        results.into_iter().collect()
    }

    /// Makes `command` start in a new cgroup namespace that has these cgroups as its root.
    ///
    /// `unshare --cgroup --fork` would itself stay in that root, and could not be moved from the new PID namespace.
    pub(crate) fn unshare(&self, command: &mut Command) -> io::Result<()> {
        let enter_root = mover(self.0.clone())?;
        let enter_leaf = self.enter()?;
        // SAFETY: between fork and exec, the closure only writes to files that are already open, and makes a system
        // call that takes no pointer.
        unsafe {
            command.pre_exec(move || {
                enter_root()?;
                namespaces::unshare(libc::CLONE_NEWCGROUP)?;
                enter_leaf()
            })
        };
        Ok(())
    }
}

/// Returns a function that moves the calling process into `cgroups`.
fn mover(cgroups: Vec<PathBuf>) -> io::Result<impl Fn() -> io::Result<()> + Send + Sync> {
    let files = cgroups.iter().map(|cgroup| File::options().write(true).open(cgroup.join("cgroup.procs")));
    let files = files.collect::<io::Result<Vec<_>>>()?;
    Ok(move || files.iter().try_for_each(|mut file| file.write_all(b"0")))
}

/// In version 1, the mount point of a hierarchy is named after its controllers.
fn is_in_hierarchy(cgroup: &Path, controller: &str) -> bool {
    let hierarchy = cgroup.strip_prefix(ROOT).ok().and_then(|path| path.iter().next()?.to_str());
    hierarchy.is_some_and(|hierarchy| hierarchy.split(',').any(|name| name == controller))
}

fn remove(cgroup: &Path, deadline: Instant) -> io::Result<()> {
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove(&entry.path(), deadline)?;
        }
    }
    loop {
        match fs::remove_dir(cgroup) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline => {
                thread::sleep(Duration::from_millis(5));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(with_path(cgroup, &error)),
            _ => return Ok(()),
        }
    }
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// The parents for new cgroups. In v1 they are this process's own cgroups, so that its limits still apply. In v2 it is
/// the root, because other cgroups with processes cannot delegate controllers.
fn parents() -> io::Result<Vec<PathBuf>> {
    let root = Path::new(ROOT);
    if Cgroups::is_v2() {
        // The kernel's own root has no type, and is the only cgroup that may have both processes and controllers.
        let is_namespace_root = root.join("cgroup.type").exists();
        if is_namespace_root && !fs::read_to_string(root.join("cgroup.procs"))?.is_empty() {
            return Err(io::Error::other(format!(
                "{ROOT} is the root of a cgroup namespace and has processes, so it cannot delegate controllers: \
                 start the container with `docker run --privileged --cgroupns=host`"
            )));
        }
        for controller in fs::read_to_string(root.join("cgroup.controllers"))?.split_whitespace() {
            // A controller that cannot be enabled only affects the tests that need it.
            let _ = fs::write(root.join("cgroup.subtree_control"), format!("+{controller}"));
        }
        return Ok(vec![root.to_owned()]);
    }
    let own = fs::read_to_string("/proc/self/cgroup")?;
    let of = |line: &str| {
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next()?.trim_start_matches("name=");
        let cgroup = fields.next()?;
        let hierarchy = root.join(controllers);
        // The mount may expose only a subtree of the hierarchy.
        let own = Some(hierarchy.join(cgroup.trim_start_matches('/'))).filter(|own| own.is_dir());
        (!controllers.is_empty() && hierarchy.is_dir()).then(|| own.unwrap_or(hierarchy))
    };
    Ok(own.lines().filter_map(of).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_of_version_1_is_found_by_its_whole_name_in_the_mount_point() {
        assert!(is_in_hierarchy(Path::new("/sys/fs/cgroup/cpu,cpuacct/n1"), "cpu"));
        assert!(!is_in_hierarchy(Path::new("/sys/fs/cgroup/cpuset/n1"), "cpu"));
        assert!(!is_in_hierarchy(Path::new("/sys/fs/cgroup/pids/memory"), "memory"));
    }
}

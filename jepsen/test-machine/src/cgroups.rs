//! The cgroups of a test machine, which are removed with it.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
};

const ROOT: &str = "/sys/fs/cgroup";
/// In cgroup v2, only a cgroup without processes can delegate its controllers. A machine's processes are in this child.
const LEAF: &str = "init";

/// One cgroup in each hierarchy.
pub struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    pub fn new() -> io::Result<Self> {
        Self::named(&format!("test-machine-{}", std::process::id()))
    }

    pub fn named(name: &str) -> io::Result<Self> {
        let mut cgroups = Self(Vec::new());
        for parent in parents()? {
            let cgroup = parent.join(name);
            fs::create_dir(&cgroup)?;
            cgroups.0.push(cgroup.clone());
            if is_v2() {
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
        }
        Ok(cgroups)
    }

    /// Returns a function that moves the calling process into the machine's cgroups.
    pub fn enter(&self) -> io::Result<impl FnMut() -> io::Result<()> + Send + Sync + 'static> {
        mover(self.0.iter().map(|cgroup| if is_v2() { cgroup.join(LEAF) } else { cgroup.clone() }).collect())
    }

    /// Makes `command` start in a new cgroup namespace that has these cgroups as its root.
    ///
    /// `unshare --cgroup --fork` would itself stay in that root, and could not be moved from the new PID namespace.
    pub fn unshare(&self, command: &mut Command) -> io::Result<()> {
        let mut enter_root = mover(self.0.clone())?;
        let mut enter_leaf = self.enter()?;
        // SAFETY: between fork and exec, the closure only writes to files that are already open, and makes a system
        // call that takes no pointer.
        unsafe {
            command.pre_exec(move || {
                enter_root()?;
                if libc::unshare(libc::CLONE_NEWCGROUP) != 0 {
                    return Err(io::Error::last_os_error());
                }
                enter_leaf()
            })
        };
        Ok(())
    }
}

/// Returns a function that moves the calling process into `cgroups`.
fn mover(cgroups: Vec<PathBuf>) -> io::Result<impl FnMut() -> io::Result<()> + Send + Sync + 'static> {
    let files = cgroups.iter().map(|cgroup| File::options().write(true).open(cgroup.join("cgroup.procs")));
    let mut files = files.collect::<io::Result<Vec<_>>>()?;
    Ok(move || files.iter_mut().try_for_each(|file| file.write_all(b"0")))
}

fn is_v2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        self.0.iter().for_each(|cgroup| remove(cgroup));
    }
}

fn remove(cgroup: &Path) {
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove(&entry.path());
        }
    }
    if let Err(error) = fs::remove_dir(cgroup) {
        eprintln!("{}: {error}", cgroup.display());
    }
}

/// The parents for new cgroups. In v1 they are this process's own cgroups, so that its limits still apply. In v2 it is
/// the root, because other cgroups with processes cannot delegate controllers.
fn parents() -> io::Result<Vec<PathBuf>> {
    let root = Path::new(ROOT);
    if is_v2() {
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

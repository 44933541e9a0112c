//! `subPath` and `subPathExpr`: one file or directory of a volume as the source of a mount.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    os::fd::OwnedFd,
    path::{Component, Path, PathBuf},
};

use api_types::{
    ApiObject,
    core::{Pod, VolumeMount},
};
use host::tree::{open_beneath, open_child, open_directory, proc_path, remove_tree};
use rustix::{
    fs::{FileType, Mode},
    io::Errno,
};

use super::{Error, Mounted, directories, manager, memory, mounter, plugin::propagates_to_host};
use crate::{
    Options, blocking,
    paths::pod_directory,
    spec::expansion::{Budget, expand},
};

/// The path that a volume mount selects, which is empty for the whole volume. A variable without a value is an error,
/// because omitting it would show the container more of the volume than intended.
pub fn resolve(mount: &VolumeMount, variables: &BTreeMap<String, String>) -> Result<String, Error> {
    let missing = RefCell::new(BTreeSet::new());
    let value = |name: &str| {
        let value = variables.get(name).map(String::as_str).filter(|value| !value.is_empty());
        if value.is_none() {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    };
    let path = match mount.sub_path_expr.as_str() {
        "" => mount.sub_path.to_string(),
        expression => expand(expression, value, &mut Budget::new("subPathExpr", 64 << 10))?,
    };
    let missing: Vec<String> = missing.into_inner().into_iter().collect();
    if !missing.is_empty() {
        return Err(Error::SubPathVariables(missing));
    }
    if Path::new(&path).is_absolute() {
        return Err(Error::SubPathAbsolute(path));
    }
    if Path::new(&path).components().any(|part| part == Component::ParentDir) {
        return Err(Error::SubPathBackstep(path));
    }
    Ok(path)
}

/// Bind-mounts `path` of the volume in the pod's directory, where no pod can replace it with a link. Returns the mount
/// point.
pub async fn mount(
    options: &Options,
    pod: &Pod,
    container: &str,
    index: usize,
    volume: (&str, &Mounted),
    path: &str,
) -> Result<PathBuf, Error> {
    let (name, volume) = volume;
    // Upstream's kubelet unmounts a claim's subPaths by the name of its PersistentVolume.
    let directory = volume.persistent.as_deref().unwrap_or(name);
    let parent = pod_directory(options, pod.uid()).join("volume-subpaths").join(directory).join(container);
    let target = parent.join(index.to_string());
    let failed = |action: &'static str| {
        move |source: io::Error| {
            tracing::warn!(error = %source, path, volume = name, container, "failed to {action}");
            Error::SubPathMount { action, volume: name.to_owned(), container: container.to_owned(), source }
        }
    };
    // The directories of the path may have to be created in a tmpfs.
    let bytes = memory::BIND_MOUNT + Path::new(path).iter().count() as u64 * memory::DIRECTORY;
    let usage = memory::Usage::of(pod, bytes);
    let own_target = target.clone();
    let charge = move || -> Result<(), Error> {
        directories::create(&parent, directories::PRIVATE)?;
        // The mount of the container's last run is only replaced. It may hang, so it is not accessed.
        let held = if directories::names(&parent)?.contains(&index.to_string()) { bytes } else { 0 };
        memory::LEDGER.charge(&own_target, usage.clone(), held)
    };
    manager::for_pod(pod.uid(), "volume-subpaths", charge).await?;
    let root = volume.path.clone();
    let relative = PathBuf::from(path);
    let open = move || open_or_create(&root, &relative);
    // If the volume hangs, it does so in this first call, for which the pod's teardown does not wait.
    let first = open.clone();
    let created = blocking::on_path(&volume.path.join(path), move || first().map(drop)).await;
    created.map_err(failed("create subPath directory"))?;
    let point = target.clone();
    let to_host = propagates_to_host(pod);
    #[allow(clippy::disallowed_methods, reason = "runs on a thread of the volume manager")]
    let bind = move || {
        let source = open()?;
        // The container's last run may have found a file where there is now a directory.
        mounter::unmount_below(&point)?;
        remove_tree(&point)?;
        if FileType::from_raw_mode(rustix::fs::fstat(&source)?.st_mode) == FileType::Directory {
            directories::create(&point, directories::PRIVATE)?;
        } else {
            File::create_new(&point)?;
        }
        mounter::bind(&proc_path(&source), &point, to_host)
    };
    manager::for_pod(pod.uid(), "volume-subpaths", bind).await.map_err(failed("prepare subPath"))?;
    Ok(target)
}

/// Opens `path` in the volume. Missing directories are created with the mode of the volume's root.
fn open_or_create(volume: &Path, path: &Path) -> io::Result<OwnedFd> {
    let root = open_directory(volume)?;
    let mode = Mode::from_raw_mode(rustix::fs::fstat(&root)?.st_mode);
    let mut current = root.try_clone()?;
    let mut reached = PathBuf::new();
    for part in path {
        reached.push(part);
        current = match open_beneath(&root, &reached) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => match rustix::fs::mkdirat(&current, part, mode) {
                // Another pod has created it in the meantime.
                Err(Errno::EXIST) => open_beneath(&root, &reached)?,
                made => {
                    made?;
                    // The umask has reduced the mode. It is set through a descriptor, since the name may be a link by
                    // now.
                    let directory = open_child(&current, part)?;
                    rustix::fs::chmod(proc_path(&directory), mode)?;
                    directory
                }
            },
            found => found?,
        };
    }
    Ok(current)
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, Permissions},
        os::unix::fs::{PermissionsExt, symlink},
        sync::atomic::{AtomicBool, Ordering},
    };

    use rustix::fs::{CWD, RenameFlags};

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn an_expression_needs_all_its_variables() {
        let variables = BTreeMap::from(
            [("A", "a"), ("EMPTY", ""), ("UP", ".."), ("ROOT", "/")]
                .map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        let path = |expression: &str| {
            let mount = VolumeMount { sub_path_expr: expression.into(), ..VolumeMount::default() };
            resolve(&mount, &variables).map_err(|error| error.to_string())
        };
        assert_eq!(path("x/$(A)/$$(B)").unwrap(), "x/a/$(B)");
        assert_eq!(path("$(EMPTY)").unwrap_err(), "missing value for EMPTY");
        assert_eq!(path("$(A)/$(X)/$(EMPTY)/$(X)").unwrap_err(), "missing value for EMPTY, X");
        assert!(path("a/$(UP)").unwrap_err().ends_with("must not contain '..'"));
        assert!(path("$(ROOT)a").unwrap_err().ends_with("must not be an absolute path"));
    }

    #[test]
    fn directories_are_created_only_inside_the_volume() {
        let temporary = tempfile::tempdir().unwrap();
        let volume = temporary.path().join("volume");
        let outside = temporary.path().join("outside");
        directories::create(&volume, 0o2777).unwrap();
        fs::create_dir(&outside).unwrap();
        symlink(&outside, volume.join("absolute")).unwrap();
        symlink("../outside", volume.join("relative")).unwrap();
        symlink("../outside/missing", volume.join("dangling")).unwrap();
        symlink("a", volume.join("inner")).unwrap();
        for path in ["absolute", "absolute/new", "relative/new", "dangling", "dangling/new"] {
            assert!(open_or_create(&volume, Path::new(path)).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
        open_or_create(&volume, Path::new("./a/b")).unwrap();
        open_or_create(&volume, Path::new("inner/c")).unwrap();
        assert_eq!((mode(&volume.join("a/b")), mode(&volume.join("a/c"))), (0o2777, 0o2777));
    }

    #[test]
    fn a_new_directory_exchanged_for_a_link_changes_no_mode_outside() {
        let temporary = tempfile::tempdir().unwrap();
        let volume = temporary.path().join("volume");
        let outside = temporary.path().join("outside");
        directories::create(&volume, 0o777).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::set_permissions(&outside, Permissions::from_mode(0o700)).unwrap();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let link = volume.join("link");
                let new = volume.join("new");
                while !done.load(Ordering::Relaxed) {
                    let _ = symlink(&outside, &link);
                    if rustix::fs::renameat_with(CWD, &link, CWD, &new, RenameFlags::EXCHANGE).is_ok() {
                        std::thread::yield_now();
                        let _ = (fs::remove_dir(&link), fs::remove_file(&new));
                    }
                }
            });
            for _ in 0..2000 {
                let _ = open_or_create(&volume, Path::new("new"));
                let _ = fs::remove_dir(volume.join("new"));
            }
            done.store(true, Ordering::Relaxed);
        });
        assert_eq!(mode(&outside), 0o700);
    }
}

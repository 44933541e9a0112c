//! The kubelet's own directories and their modes. Volumes are open to every user, because containers run as any user.
//! Only the restricted directories above them keep the machine's users away from Secrets and data.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    collections::HashSet,
    fs::{self, DirBuilder, DirEntry, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

use host::tree::at;
use tracing::warn;

use super::{mounter, ownership::set_access, trash};
use crate::{Options, paths::pod_directory};

pub const PRIVATE: u32 = 0o750;
pub const PUBLIC: u32 = 0o755;
/// What the kubelet creates in its root directory.
const OWN_ENTRIES: &[&str] = &["pod-resources", "pods", "pods-api", "plugins", "plugins_registry", trash::ROOTS_FILE];

/// Creates the kubelet's directories, and restricts those that an earlier release left open.
pub fn prepare(options: &Options) -> io::Result<()> {
    let pods = options.root_dir.join("pods");
    for directory in [&options.root_dir, &pods, &options.pod_logs_dir] {
        directory.parent().map_or(Ok(false), |parent| create(parent, PUBLIC))?;
        create(directory, PRIVATE)?;
    }
    create(&options.container_logs_dir, PUBLIC)?;
    // The mounts that a CSI driver makes in its container must reach the node and the other pods.
    if let Err(error) = mounter::make_shared(&options.root_dir) {
        warn!(%error, "cannot make the kubelet's directory a shared mount, which CSI drivers need");
    }

    // A configured directory may be shared with other programs, which must keep their access.
    let defaults = Options::default();
    let is_own = |entry: &DirEntry| {
        OWN_ENTRIES.iter().any(|name| entry.file_name() == *name) || entry.path() == options.cert_dir
    };
    if options.root_dir == defaults.root_dir || holds_only(&options.root_dir, is_own) {
        restrict(&options.root_dir, PRIVATE)?;
    }
    if options.pod_logs_dir == defaults.pod_logs_dir || holds_only(&options.pod_logs_dir, is_pod_log_directory) {
        restrict(&options.pod_logs_dir, PRIVATE)?;
    }
    restrict(&pods, PRIVATE)?;
    for entry in
        entries(&pods).filter(is_pod_directory).chain(entries(&options.pod_logs_dir).filter(is_pod_log_directory))
    {
        restrict(&entry.path(), PRIVATE)?;
    }
    Ok(())
}

/// Creates a directory and its missing parents with exactly this mode, regardless of the umask. Returns false if it
/// already existed.
pub fn create(path: &Path, mode: u32) -> io::Result<bool> {
    let missing: Vec<&Path> = path.ancestors().take_while(|path| *path != Path::new("") && !path.exists()).collect();
    for directory in missing.iter().rev() {
        match DirBuilder::new().mode(mode).create(directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && directory.is_dir() => continue,
            created => created.map_err(at(directory))?,
        }
        // The parent may be a hostPath in which a pod has replaced the new directory with a link.
        let flags = rustix::fs::OFlags::DIRECTORY | rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::CLOEXEC;
        let opened = rustix::fs::open(*directory, flags, rustix::fs::Mode::empty()).map_err(at(directory))?;
        fs::File::from(opened).set_permissions(Permissions::from_mode(mode)).map_err(at(directory))?;
    }
    Ok(!missing.is_empty())
}

/// Opens a volume to all users, since containers run as any user. The pod's directory keeps the machine's users out.
pub(super) fn open_to_containers(path: &Path, group: Option<u32>) -> io::Result<()> {
    let setgid = if group.is_some() { 0o2000 } else { 0 };
    // As upstream, the root of a tmpfs keeps its sticky bit.
    let sticky = fs::metadata(path).map_err(at(path))?.permissions().mode() & 0o1000;
    set_access(path, group, 0o777 | setgid | sticky).map_err(at(path))
}

/// Removes the permissions that `mode` does not have.
pub fn restrict(path: &Path, mode: u32) -> io::Result<()> {
    let present = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(at(path))?.permissions().mode() & 0o7777,
    };
    let wanted = present & (mode | 0o7000);
    if wanted == present { Ok(()) } else { fs::set_permissions(path, Permissions::from_mode(wanted)).map_err(at(path)) }
}

/// The entries of a directory, or nothing if it cannot be read.
pub fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// The names in a directory, which need not exist. Unlike [`entries`], it does not take an error for emptiness.
pub fn names(directory: &Path) -> io::Result<Vec<String>> {
    let name = |entry: io::Result<DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    match fs::read_dir(directory).and_then(|entries| entries.map(name).collect()) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        listed => listed.map_err(at(directory)),
    }
}

/// Removes a file, a link or an empty directory, if it exists.
pub fn remove_entry(path: &Path) -> io::Result<()> {
    let removed = match fs::remove_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => fs::remove_file(path),
        removed => removed,
    };
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(at(path)(error)) })
}

/// Whether all entries pass the test, apart from the `lost+found` of a file system that is mounted there.
pub fn holds_only(directory: &Path, test: impl Fn(&DirEntry) -> bool) -> bool {
    entries(directory).all(|entry| entry.file_name() == "lost+found" || test(&entry))
}

/// Whether a container of the pod has been created, by this kubelet or an earlier one. Its volumes were complete then.
pub fn has_started(options: &Options, uid: &str) -> bool {
    let pod = pod_directory(options, uid);
    ["containers", "etc-hosts"].iter().any(|name| pod.join(name).exists())
}

/// The uids of the pods that have a directory on the node.
pub fn pod_uids_on_disk(options: &Options) -> HashSet<String> {
    let pods = entries(&options.root_dir.join("pods")).filter(is_pod_directory);
    pods.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// A static pod may set its own uid, so a directory is also recognized by its contents.
fn is_pod_directory(entry: &DirEntry) -> bool {
    let named = entry.file_name().to_str().is_some_and(is_uid);
    is_directory(entry) && (named || entry.path().join("etc-hosts").is_file() || has_volumes(&entry.path()))
}

fn has_volumes(pod: &Path) -> bool {
    entries(&pod.join("volumes")).any(|plugin| plugin.file_name().to_string_lossy().starts_with("kubernetes.io~"))
}

/// Whether the entry is a directory named `<namespace>_<name>_<uid>`.
pub fn is_pod_log_directory(entry: &DirEntry) -> bool {
    log_directory_uid(entry).is_some_and(|uid| is_uid(&uid))
}

/// The last part of a directory name that has the form `<namespace>_<name>_<uid>`.
pub fn log_directory_uid(entry: &DirEntry) -> Option<String> {
    let name = entry.file_name().into_string().ok().filter(|_| is_directory(entry))?;
    name.splitn(3, '_').nth(2).map(str::to_owned)
}

fn is_directory(entry: &DirEntry) -> bool {
    entry.file_type().is_ok_and(|kind| kind.is_dir())
}

/// Whether the text is a UUID or the hash of a static pod.
fn is_uid(text: &str) -> bool {
    matches!(text.len(), 32 | 36) && text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}

//! Mount system calls and the mount table.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    ffi::{CString, OsString},
    fs, io,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

use host::tree::{at, mount_id, open_directory, proc_path};
use rustix::{
    fs::{AtFlags, CWD, StatVfsMountFlags, StatxAttributes, StatxFlags},
    mount::{MountFlags, MountPropagationFlags, UnmountFlags},
};
use tracing::warn;

use super::Error;

pub fn mount(source: &Path, target: &Path, fs_type: &str, flags: MountFlags, data: &str) -> io::Result<()> {
    let data = CString::new(data).map_err(at(target))?;
    rustix::mount::mount(source, target, fs_type, flags, data.as_c_str()).map_err(at(target))
}

/// Runs one of the node's programs. An error has its output.
pub fn run(command: &mut Command) -> io::Result<()> {
    let program = PathBuf::from(command.get_program());
    let output = command.output().map_err(at(&program))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{} failed: {}\nOutput: {}", program.display(), output.status, text.trim())))
}

fn set_propagation(target: &Path, flags: MountPropagationFlags) -> io::Result<()> {
    rustix::mount::mount_change(target, flags).map_err(at(target))
}

/// Mounts a tmpfs of at most `size` bytes. It is kept out of swap where the kernel supports that (since Linux 6.4).
pub fn mount_tmpfs(target: &Path, size: Option<i64>) -> io::Result<()> {
    // The result is remembered because the kernel logs each unknown option.
    static HAS_NOSWAP: AtomicBool = AtomicBool::new(true);
    let tmpfs = |options: &[Option<String>]| {
        let options: Vec<&str> = options.iter().flatten().map(String::as_str).collect();
        mount(Path::new("tmpfs"), target, "tmpfs", MountFlags::empty(), &options.join(","))
    };
    let size = size.map(|size| format!("size={size}"));
    if HAS_NOSWAP.load(Ordering::Relaxed) {
        match tmpfs(&[size.clone(), Some("noswap".into())]) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            mounted => return mounted,
        }
    }
    tmpfs(&[size]).inspect(|()| HAS_NOSWAP.store(false, Ordering::Relaxed))
}

/// Bind-mounts `source` without the mounts below it. Mounts that the host makes there later propagate to `target`.
/// Mounts and unmounts at `target` propagate to the host only with `to_host`.
pub fn bind(source: &Path, target: &Path, to_host: bool) -> io::Result<()> {
    rustix::mount::mount_bind(source, target).map_err(at(target))?;
    if to_host {
        return Ok(());
    }
    set_propagation(target, MountPropagationFlags::DOWNSTREAM)?;
    // Runtimes refuse HostToContainer propagation from a private mount.
    set_propagation(target, MountPropagationFlags::SHARED)
}

/// Puts a directory on a shared mount, unless it is on one (upstream's `MakeRShared`). The mounts below it stay.
pub fn make_shared(directory: &Path) -> io::Result<()> {
    let directory = &fs::canonicalize(directory).map_err(at(directory))?;
    let covered = open_directory(directory)?;
    let table = mount_table()?;
    let id = format!("{} ", mount_id(&covered)?);
    let own = table.split(|byte| *byte == b'\n').find(|line| line.starts_with(id.as_bytes())).unwrap_or_default();
    let mut tags = own.split(|byte| *byte == b' ').skip(6).take_while(|field| *field != b"-");
    if tags.any(|tag| tag.starts_with(b"shared:")) {
        return Ok(());
    }
    if mount_point(own).as_ref() != Some(directory) {
        let mut below = mounts_below(directory)?;
        below.sort();
        rustix::mount::mount_bind_recursive(directory, directory).map_err(at(directory))?;
        // The originals of the copied mounts are covered now, and would keep their mount points from being removed.
        // The descriptor still leads to them. An inner one has gone with its outer one, and fails.
        for point in below.iter().filter_map(|point| point.strip_prefix(directory).ok()) {
            let original = proc_path(&covered).join(point);
            let _ = set_propagation(&original, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
                .and_then(|()| unmount(&original, UnmountFlags::DETACH));
        }
    }
    set_propagation(directory, MountPropagationFlags::SHARED | MountPropagationFlags::REC)
}

/// The flag of a generic mount option, or `None` for any other option. Options that name the default set no flag.
pub fn flag_of(option: &str) -> Option<MountFlags> {
    Some(match option {
        "ro" => MountFlags::RDONLY,
        "noexec" => MountFlags::NOEXEC,
        "nosuid" => MountFlags::NOSUID,
        "nodev" => MountFlags::NODEV,
        "noatime" => MountFlags::NOATIME,
        "nodiratime" => MountFlags::NODIRATIME,
        "relatime" => MountFlags::RELATIME,
        "strictatime" => MountFlags::STRICTATIME,
        "rw" | "exec" | "suid" | "dev" | "defaults" | "bind" => MountFlags::empty(),
        _ => return None,
    })
}

/// Adds mount options to a bind mount, keeping the restrictions that it inherits from its source. Unknown options are
/// rejected only on `first_use`: a pod that an earlier release ran with them has to come back after a reboot.
pub fn apply_bind_options(target: &Path, options: &[&str], first_use: bool) -> Result<(), Error> {
    let mut flags = MountFlags::empty();
    for option in options.iter().flat_map(|option| option.split(',')) {
        match flag_of(option) {
            Some(flag) => flags |= flag,
            None if first_use => {
                return Err(Error::Unsupported(format!("file system options such as \"{option}\" on local volumes")));
            }
            None => {
                warn!(option, volume = %target.display(), "skipping a mount option that local volumes do not support")
            }
        }
    }
    if flags.is_empty() {
        return Ok(());
    }
    let present = rustix::fs::statvfs(target).map_err(at(target))?.f_flag;
    let restrictions = [
        (StatVfsMountFlags::RDONLY, MountFlags::RDONLY),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
    ];
    let kept = restrictions.into_iter().filter(|(reported, _)| present.contains(*reported));
    let flags = kept.fold(flags, |flags, (_, flag)| flags | flag);
    Ok(rustix::mount::mount_remount(target, MountFlags::BIND | flags, "").map_err(at(target))?)
}

pub fn is_read_only(path: &Path) -> io::Result<bool> {
    Ok(rustix::fs::statvfs(path).map_err(at(path))?.f_flag.contains(StatVfsMountFlags::RDONLY))
}

pub fn is_mounted(path: &Path) -> io::Result<bool> {
    let Some(path) = resolved(path)? else { return Ok(false) };
    Ok(mounts_below(&path)?.contains(&path))
}

/// Like [`is_mounted`], without reading the mount table, which grows with every pod. It accesses the path, so it is not
/// for network file systems.
pub fn is_local_mount(path: &Path) -> io::Result<bool> {
    match rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty()) {
        Ok(stat) if stat.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
            Ok(stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
        }
        // Linux reports that attribute since 5.8.
        _ => is_mounted(path),
    }
}

/// Unmounts everything at or below `path`. An error names a mount that remains.
pub fn unmount_below(path: &Path) -> io::Result<()> {
    let Some(path) = resolved(path)? else { return Ok(()) };
    let mut mounts = mounts_below(&path)?;
    while !mounts.is_empty() {
        let is_inside = |inner: &Path, outer: &Path| inner != outer && inner.starts_with(outer);
        let mut points = mounts.clone();
        points.sort();
        points.dedup();
        let mut failure = None;
        // A point is listed once for each mount that is stacked on it.
        for point in mounts.iter().filter(|point| !points.iter().any(|outer| is_inside(point, outer))) {
            let unmounted = if points.iter().any(|inner| is_inside(inner, point)) {
                // Inner mounts may be copies of the host's, and unmounting a copy propagates to the original. Their
                // paths also lead through the volume, which another pod may change. So the subtree is made private
                // and detached as a whole.
                set_propagation(point, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
                    .and_then(|()| unmount(point, UnmountFlags::DETACH))
            } else {
                unmount(point, UnmountFlags::empty())
            };
            failure = failure.or(unmounted.err());
        }
        let left = mounts_below(&path)?;
        if left.len() >= mounts.len() {
            let cause = failure.unwrap_or_else(|| at(&left[0])(io::Error::other("it is still mounted")));
            return Err(io::Error::new(cause.kind(), format!("cannot unmount {cause}")));
        }
        mounts = left;
    }
    Ok(())
}

fn unmount(target: &Path, flags: UnmountFlags) -> io::Result<()> {
    rustix::mount::unmount(target, UnmountFlags::NOFOLLOW | flags).map_err(at(target))
}

/// The path without links, as in the mount table, or `None` if its parent is missing. The path itself is not accessed,
/// because it may be the mount of a server that is down.
fn resolved(path: &Path) -> io::Result<Option<PathBuf>> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };
    match fs::canonicalize(parent) {
        Ok(parent) => Ok(Some(parent.join(name))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(parent)(error)),
    }
}

/// The mount points at and below a resolved path. The `procfs` crate is not used here: it fails on a table with a path
/// that is not UTF-8, and leaves escapes in place.
fn mounts_below(path: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(mount_table()?
        .split(|byte| *byte == b'\n')
        .filter_map(mount_point)
        .filter(|point| point.starts_with(path))
        .collect())
}

/// Whether `path` is the mount point of a file system whose files have SELinux labels of their own.
pub fn has_selinux_labels(path: &Path) -> io::Result<bool> {
    Ok(has_option(path, "seclabel")? && selinux_context(path)?.is_none())
}

/// The `context` option of the file system that is mounted at `path`.
pub fn selinux_context(path: &Path) -> io::Result<Option<String>> {
    let path = resolved(path)?;
    let table = mount_table()?;
    let line = table.split(|byte| *byte == b'\n').rfind(|line| mount_point(line) == path);
    Ok(context_option(&String::from_utf8_lossy(line.unwrap_or_default())).map(str::to_owned))
}

/// The kernel quotes a context that has a comma.
fn context_option(line: &str) -> Option<&str> {
    let (_, rest) = line.rsplit(' ').next()?.split_once(",context=")?;
    match rest.strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => rest.split(',').next(),
    }
}

/// Whether `path` is a mount point with this option. The path itself is not accessed.
pub fn has_option(path: &Path, wanted: &str) -> io::Result<bool> {
    let path = resolved(path)?;
    let table = mount_table()?;
    let line = table.split(|byte| *byte == b'\n').rfind(|line| mount_point(line) == path);
    let fields = line.unwrap_or_default().split(|byte| *byte == b' ');
    // These are the options of the mount and those of its file system.
    let lists = fields.clone().nth(5).into_iter().chain(fields.clone().next_back());
    Ok(lists.flat_map(|list| list.split(|byte| *byte == b',')).any(|option| option == wanted.as_bytes()))
}

fn mount_table() -> io::Result<Vec<u8>> {
    let table = Path::new("/proc/self/mountinfo");
    fs::read(table).map_err(at(table))
}

fn mount_point(line: &[u8]) -> Option<PathBuf> {
    line.split(|byte| *byte == b' ').nth(4).map(unescaped)
}

/// The kernel writes spaces and the like as `\040`. The rest need not be UTF-8.
fn unescaped(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut plain = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let code = part.get(..3).and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        plain.push(code.unwrap_or(b'\\'));
        plain.extend(if code.is_some() { &part[3..] } else { part });
    }
    OsString::from_vec(plain).into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn a_local_mount_is_what_the_mount_table_lists() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        let missing = directory.path().join("missing");
        std::os::unix::fs::symlink("/proc", &link).unwrap();
        for (path, expected) in
            [(Path::new("/proc"), true), (directory.path(), false), (&link, false), (&missing, false)]
        {
            assert_eq!((is_local_mount(path).unwrap(), is_mounted(path).unwrap()), (expected, expected), "{path:?}");
        }
    }

    #[test]
    fn a_context_is_read_with_its_commas() {
        for (options, expected) in [
            ("rw,seclabel,rootcontext=u:r:t:s0", None),
            ("rw,context=u:r:t:s0,data=ordered", Some("u:r:t:s0")),
            ("rw,context=\"u:r:t:s0:c1,c2\",data=ordered", Some("u:r:t:s0:c1,c2")),
        ] {
            let line = format!("36 35 98:0 / /a,context=b rw - ext4 /dev/sda {options}");
            assert_eq!(context_option(&line), expected);
        }
    }

    #[test]
    fn mount_points_are_unescaped() {
        assert_eq!(unescaped(b"/a\\040b\\134\xff").as_os_str().as_bytes(), b"/a b\\\xff");
    }
}

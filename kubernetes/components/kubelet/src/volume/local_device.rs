//! local PersistentVolumes on a block device: raw, or with a file system that is created if the device is blank.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs::{self, File},
    io::{self, Seek, SeekFrom},
    os::unix::fs::FileExt,
    path::Path,
    process::Command,
};

use api_types::{ApiObject, core::LocalVolumeSource};
use block_device::{ext4, system_command};
use host::tree::at;

use super::{
    Error, Mounted, Request,
    block::{DeviceMap, is_block_device},
    directories::{self, names, remove_entry},
    in_use, mounter,
    plugin::plugin_directory,
};
use crate::{Options, paths::pod_directory};

const POD_DEVICES: &str = "volumeDevices/kubernetes.io~local-volume";
const DEVICES: &str = "plugins/kubernetes.io~local-volume/volumeDevices";
/// Where upstream's kubelet mounts a device before it binds it into the pods.
const UPSTREAM_MOUNTS: &str = "plugins/kubernetes.io/local-volume/mounts";
const DEFAULT_FS_TYPE: &str = "ext4";
const SIGNATURE_AREA: u64 = 1 << 20;
/// blkid's exit code for a device without any signature.
const NOTHING_FOUND: i32 = 2;

fn device_map(options: &Options, uid: &str, name: &str) -> DeviceMap {
    let link = pod_directory(options, uid).join(POD_DEVICES).join(name);
    DeviceMap { link, global: options.root_dir.join(DEVICES).join(name).join(uid) }
}

/// Sets up a volume with `volumeMode: Block`.
pub fn map(request: &Request, device: &Path) -> Result<Mounted, Error> {
    let device = fs::canonicalize(device).map_err(at(device))?;
    let map = device_map(request.options, request.pod.uid(), request.name());
    // A reboot may have given the disk another name.
    if fs::read_link(&map.link).is_ok_and(|old| old != device) && !mounter::is_mounted(&map.global)? {
        remove_entry(&map.link)?;
    }
    map.link_to(&device)?;
    map.bind(&device)?;
    Ok(Mounted { path: map.link, ..Mounted::default() })
}

/// Mounts the device's file system. The pods' mounts of one device share it in the kernel.
pub fn mount(request: &Request, source: &LocalVolumeSource, target: &Path) -> Result<(), Error> {
    let Some(persistent) = request.persistent else { return Err(Error::NoSource) };
    let is_read_only = persistent.never_written || persistent.mount_options.iter().any(|option| option == "ro");
    // After a reboot, the path may lead to another disk than the one that the pod has used.
    let may_format = request.first_use && !is_read_only;
    format_and_mount(Path::new(source.path.as_str()), fs_type(source), &persistent.mount_options, may_format, target)
}

/// Mounts a device. With `may_format`, a blank one gets a file system first.
pub fn format_and_mount(
    device: &Path,
    fs_type: &str,
    options: &[String],
    may_format: bool,
    target: &Path,
) -> Result<(), Error> {
    let fs_type = if fs_type.is_empty() { DEFAULT_FS_TYPE } else { fs_type };
    if !fs_type.chars().all(|letter| letter.is_ascii_alphanumeric()) {
        return Err(Error::Unsupported(format!("file systems of type {fs_type:?}")));
    }
    // An absolute path cannot be mistaken for an option.
    let device = fs::canonicalize(device).map_err(at(device))?;
    let lock = in_use::lock_of(&device.to_string_lossy());
    let _held = lock.lock();
    if is_blank(&device)? {
        if !may_format {
            return Err(Error::NotFormatted(device));
        }
        let options: &[&str] = if fs_type.starts_with("ext") { &["-F", "-m0"] } else { &[] };
        mounter::run(system_command(&format!("mkfs.{fs_type}")).args(options).arg(&device))?;
    }
    let options = ["defaults"].into_iter().chain(options.iter().map(String::as_str));
    let options = options.collect::<Vec<_>>().join(",");
    Ok(mounter::run(Command::new("mount").args(["-t", fs_type, "-o", &options]).arg(&device).arg(target))?)
}

/// Grows the file system that is mounted at `target` to the size of its device. A directory has no size of its own.
pub fn grow(source: &LocalVolumeSource, target: &Path) -> Result<(), Error> {
    let device = Path::new(source.path.as_str());
    if !is_block_device(device)? {
        return Ok(());
    }
    let device = fs::canonicalize(device).map_err(at(device))?;
    // The open directory keeps the pod's teardown from unmounting the file system meanwhile.
    let _busy = File::open(target).map_err(at(target))?;
    if !mounter::is_mounted(target)? {
        return Err(at(target)(io::Error::other("not mounted")).into());
    }
    match fs_type(source) {
        "ext3" | "ext4" => ext4::grow(&device)?,
        "xfs" => mounter::run(system_command("xfs_growfs").arg("-d").arg(target))?,
        "btrfs" => mounter::run(system_command("btrfs").args(["filesystem", "resize", "max"]).arg(target))?,
        other => return Err(Error::Unsupported(format!("expansions of file systems of type {other:?}"))),
    }
    Ok(())
}

fn fs_type(source: &LocalVolumeSource) -> &str {
    source.fs_type.as_deref().filter(|fs_type| !fs_type.is_empty()).unwrap_or(DEFAULT_FS_TYPE)
}

/// Whether the device has neither a file system, nor a partition table, nor any other signature that blkid knows.
fn is_blank(device: &Path) -> io::Result<bool> {
    // blkid also finds nothing on a device that it cannot read, or that has no size yet. So both ends, where signatures
    // are, are read first. The open file keeps them in the page cache, in case a network disk fails in between.
    let mut file = File::open(device).map_err(at(device))?;
    let size = file.seek(SeekFrom::End(0)).map_err(at(device))?;
    if size < SIGNATURE_AREA {
        return Ok(false);
    }
    for start in [0, size - SIGNATURE_AREA] {
        file.read_exact_at(&mut vec![0; SIGNATURE_AREA as usize], start).map_err(at(device))?;
    }
    let output = system_command("blkid").arg("-p").arg(device).output().map_err(at(Path::new("blkid")))?;
    Ok(output.status.code() == Some(NOTHING_FOUND) && output.stdout.is_empty() && output.stderr.is_empty())
}

/// Releases a pod's raw devices, and the mounts that upstream's kubelet made for this pod alone.
pub fn release(options: &Options, uid: &str) -> io::Result<()> {
    for name in names(&pod_directory(options, uid).join(POD_DEVICES))? {
        let map = device_map(options, uid, &name);
        map.unbind()?;
        remove_entry(&map.link)?;
        let _ = fs::remove_dir(options.root_dir.join(DEVICES).join(name));
    }
    let volumes = |uid: &str| names(&plugin_directory(options, uid, "local-volume"));
    let mounts = names(&options.root_dir.join(UPSTREAM_MOUNTS))?;
    for name in volumes(uid)?.into_iter().filter(|name| mounts.contains(name)) {
        let mut others = directories::pod_uids_on_disk(options).into_iter().filter(|other| other != uid);
        if !others.any(|other| volumes(&other).is_ok_and(|used| used.contains(&name))) {
            let mount = options.root_dir.join(UPSTREAM_MOUNTS).join(name);
            mounter::unmount_below(&mount)?;
            remove_entry(&mount)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_readable_device_without_a_signature_is_blank() {
        let directory = tempfile::tempdir().unwrap();
        let device = directory.path().join("device");
        let mut bytes = vec![0; 4 << 20];
        assert!(is_blank(&device).is_err());
        fs::write(&device, []).unwrap();
        assert!(!is_blank(&device).unwrap());
        fs::write(&device, &bytes).unwrap();
        assert!(is_blank(&device).unwrap());
        // A DOS partition table with one Linux partition.
        bytes[446..462].copy_from_slice(&[0, 0, 2, 0, 0x83, 0, 0, 0, 1, 0, 0, 0, 0, 16, 0, 0]);
        bytes[510..512].copy_from_slice(&[0x55, 0xaa]);
        fs::write(&device, &bytes).unwrap();
        assert!(!is_blank(&device).unwrap());
    }
}

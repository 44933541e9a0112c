//! A pod's volumes: made before its containers start, kept up to date, and taken away after they have ended.

pub mod atomic;
pub mod claim;
pub mod files;
pub mod subpath;
mod system;

use std::{
    collections::{HashMap, HashSet},
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use schema::{Object, ObjectExt};

use crate::{
    Options,
    pod::{config::pod_directory, resources},
};
use files::Content;

/// A volume that containers can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    pub path: PathBuf,
    pub read_only: bool,
}

/// By the volume's name in the pod.
pub type Volumes = HashMap<String, Mounted>;

fn folder(options: &Options, pod: &Object, plugin: &str, name: &str) -> PathBuf {
    pod_directory(options, pod.uid()).join("volumes").join(format!("kubernetes.io~{plugin}")).join(name)
}

fn group(pod: &Object) -> Option<u32> {
    pod.int("/spec/securityContext/fsGroup").and_then(|group| u32::try_from(group).ok())
}

/// Makes one volume, or brings it up to date. `volume` has its source in place, also if the pod only names a claim.
pub fn mount(options: &Options, pod: &Object, volume: &Object, content: &Content) -> Result<Mounted, String> {
    let writable = |path: PathBuf| Mounted { path, read_only: false };
    // What a claim leads to has the name of its volume.
    let name = match volume.text("/volumeName") {
        "" => volume.text("/name"),
        name => name,
    };
    let text = |error: io::Error| error.to_string();
    if let Some(files) = files::of_volume(pod, volume, content) {
        let files = files?;
        let plugin = ["configMap", "secret", "downwardAPI"].into_iter().find(|kind| volume.get(*kind).is_some());
        let plugin = match plugin {
            Some("configMap") => "configmap",
            Some("secret") => "secret",
            Some(_) => "downward-api",
            None => "projected",
        };
        let path = folder(options, pod, plugin, name);
        fs::create_dir_all(&path).map_err(text)?;
        if plugin != "configmap" && !system::is_mounted(&path).map_err(text)? {
            system::mount_memory(&path, None).map_err(text)?;
        }
        open_folder(&path, 0o777, group(pod)).map_err(text)?;
        atomic::write(&path, &files, group(pod)).map_err(text)?;
        return Ok(Mounted { path, read_only: true });
    }
    if let Some(source) = volume.get("emptyDir") {
        let path = folder(options, pod, "empty-dir", name);
        return empty_dir(&path, source, group(pod)).map(|()| writable(path));
    }
    if let Some(source) = volume.get("hostPath") {
        let path = PathBuf::from(source.text("/path"));
        // Who claims a volume need not be root.
        let mode = if volume.text("/volumeName").is_empty() { 0o755 } else { 0o777 };
        host_path(&path, source.text("/type"), mode)?;
        return Ok(writable(path));
    }
    if let Some(source) = volume.get("local") {
        let path = folder(options, pod, "local-volume", name);
        fs::create_dir_all(&path).map_err(text)?;
        if !system::is_mounted(&path).map_err(text)? {
            system::bind(Path::new(source.text("/path")), &path).map_err(text)?;
            own(&path, pod).map_err(text)?;
        }
        return Ok(writable(path));
    }
    if let Some(source) = volume.get("nfs") {
        let path = folder(options, pod, "nfs", name);
        nfs(&path, source, volume.items("/mountOptions"))?;
        return Ok(Mounted { path, read_only: source.flag("/readOnly") });
    }
    let known = volume
        .as_object()
        .and_then(|volume| volume.keys().find(|key| !matches!(key.as_str(), "name" | "volumeName" | "mountOptions")));
    Err(format!("volumes of type {} are not supported", known.map_or("", String::as_str)))
}

fn open_folder(path: &Path, mode: u32, group: Option<u32>) -> io::Result<()> {
    let special = if group.is_some() { 0o2000 } else { 0 };
    chown(path, None, group)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode | special))
}

fn empty_dir(path: &Path, source: &Object, group: Option<u32>) -> Result<(), String> {
    let text = |error: io::Error| error.to_string();
    if path.exists() && !matches!(source.text("/medium"), "Memory") {
        return Ok(());
    }
    fs::create_dir_all(path).map_err(text)?;
    match source.text("/medium") {
        "" => {}
        "Memory" if system::is_mounted(path).map_err(text)? => return Ok(()),
        "Memory" => {
            let size = resources::parse("memory", source.text("/sizeLimit")).filter(|size| *size > 0);
            system::mount_memory(path, size).map_err(text)?;
        }
        medium => return Err(format!("unknown storage medium \"{medium}\"")),
    }
    open_folder(path, 0o777, group).map_err(text)
}

fn host_path(path: &Path, kind: &str, mode: u32) -> Result<(), String> {
    let text = |error: io::Error| error.to_string();
    match kind {
        "DirectoryOrCreate" if !path.exists() => {
            fs::create_dir_all(path).map_err(text)?;
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(text)?;
        }
        "FileOrCreate" if !path.exists() => {
            fs::File::create_new(path).map_err(text)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o644)).map_err(text)?;
        }
        _ => {}
    }
    let is = |check: fn(&fs::FileType) -> bool| fs::metadata(path).is_ok_and(|found| check(&found.file_type()));
    let (fits, what) = match kind {
        "Directory" | "DirectoryOrCreate" => (is(fs::FileType::is_dir), "a directory"),
        "File" | "FileOrCreate" => (is(fs::FileType::is_file), "a file"),
        "Socket" => (is(FileTypeExt::is_socket), "a socket file"),
        "CharDevice" => (is(FileTypeExt::is_char_device), "a character device"),
        "BlockDevice" => (is(FileTypeExt::is_block_device), "a block device"),
        _ => (true, ""),
    };
    let path = path.display();
    if fits { Ok(()) } else { Err(format!("hostPath type check failed: {path} is not {what}")) }
}

fn nfs(path: &Path, source: &Object, options: &[Object]) -> Result<(), String> {
    let text = |error: io::Error| error.to_string();
    fs::create_dir_all(path).map_err(text)?;
    if system::is_mounted(path).map_err(text)? {
        return Ok(());
    }
    let mut options: Vec<&str> = options.iter().filter_map(Object::as_str).collect();
    if source.flag("/readOnly") {
        options.push("ro");
    }
    let server = source.text("/server");
    let server = if server.contains(':') { format!("[{server}]") } else { server.to_owned() };
    let mut mount = std::process::Command::new("mount");
    mount.args(["-t", "nfs"]);
    if !options.is_empty() {
        mount.args(["-o", &options.join(",")]);
    }
    let output = mount.arg(format!("{server}:{}", source.text("/path"))).arg(path).output().map_err(text)?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("mount failed: {}\nOutput: {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
}

/// Gives a volume's files to the pod's group, as `fsGroup` asks.
fn own(path: &Path, pod: &Object) -> io::Result<()> {
    let Some(group) = group(pod) else { return Ok(()) };
    let only_if_needed = pod.text("/spec/securityContext/fsGroupChangePolicy") == "OnRootMismatch";
    let root = fs::metadata(path)?;
    let fits = std::os::unix::fs::MetadataExt::gid(&root) == group && root.permissions().mode() & 0o2070 == 0o2070;
    if only_if_needed && fits { Ok(()) } else { own_all(path, group) }
}

fn own_all(path: &Path, group: u32) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    std::os::unix::fs::lchown(path, None, Some(group))?;
    if found.is_symlink() {
        return Ok(());
    }
    let more = if found.is_dir() { 0o2770 } else { 0o660 };
    fs::set_permissions(path, fs::Permissions::from_mode(found.permissions().mode() | more))?;
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            own_all(&entry?.path(), group)?;
        }
    }
    Ok(())
}

/// Takes the pod's volumes away, with what stood in its own. Deletes nothing while anything is still mounted there.
pub fn unmount_all(options: &Options, uid: &str) -> io::Result<()> {
    let folder = pod_directory(options, uid);
    let mut failed = None;
    for place in system::mounts_below(&folder)? {
        if let Err(error) = system::unmount(&place) {
            failed = Some(io::Error::other(format!("{}: {error}", place.display())));
        }
    }
    if let Some(error) = failed {
        return Err(error);
    }
    if let Some(left) = system::mounts_below(&folder)?.first() {
        return Err(io::Error::other(format!("{} is still mounted", left.display())));
    }
    crate::remove_tree(&folder.join("volumes"))?;
    crate::remove_tree(&folder.join("volume-subpaths"))
}

/// Removes the last traces of a pod.
pub fn forget(options: &Options, uid: &str) -> io::Result<()> {
    unmount_all(options, uid)?;
    crate::remove_tree(&pod_directory(options, uid))
}

/// Pods that have left something on the node.
pub fn left_behind(options: &Options) -> HashSet<String> {
    let folders = fs::read_dir(options.root_dir.join("pods")).into_iter().flatten().flatten();
    folders.filter_map(|folder| folder.file_name().into_string().ok()).collect()
}

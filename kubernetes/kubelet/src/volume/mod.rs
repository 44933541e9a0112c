//! A pod's volumes: made before its containers start, kept up to date, and taken away after they have ended.

pub mod atomic;
pub mod claim;
pub mod directories;
pub mod files;
mod host_path;
pub mod image;
mod ownership;
pub mod subpath;
mod system;
mod users;

use std::{
    collections::HashMap,
    fs, io,
    net::Ipv6Addr,
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
};

use schema::{Object, ObjectExt};

use crate::{
    Options,
    pod::{config::pod_directory, resources, spec},
    runtime::{Runtime, cri},
    tree::{at, remove_tree},
};
use claim::Persistent;
pub use directories::left_behind;
use files::Content;

/// The sources that a pod's volume may have.
const SOURCES: [&str; 10] = [
    "configMap",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "hostPath",
    "image",
    "nfs",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0} are not supported")]
    Unsupported(String),
    #[error("hostPath type check failed: {} is not {expected}", path.display())]
    HostPathType { path: PathBuf, expected: &'static str },
    #[error("mount failed: {status}\nOutput: {output}")]
    MountCommand { status: ExitStatus, output: String },
    #[error("applying fsGroup failed: {0}")]
    Ownership(io::Error),
    #[error("container runtime: {}", .0.message())]
    Runtime(#[from] tonic::Status),
    /// The volume, or an object that it refers to, cannot be used as it is.
    #[error("{0}")]
    Invalid(String),
}

/// A volume that containers can use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mounted {
    /// Empty for an image that the runtime mounts.
    pub path: PathBuf,
    pub read_only: bool,
    /// Whether the runtime gives the files the container's SELinux label.
    pub relabel: bool,
    /// A supplemental group for the pod's containers.
    pub group: Option<i64>,
    /// An image that the runtime mounts itself.
    pub image: Option<image::Image>,
}

impl Mounted {
    /// Adds to a container's mount what depends on the volume. The runtime resolves `sub_path` of an image that it mounts.
    pub fn complete(&self, mut mount: cri::Mount, sub_path: String) -> cri::Mount {
        mount.selinux_relabel = self.relabel;
        if let Some(image::Image { id, reference }) = self.image.clone() {
            mount.image = Some(cri::ImageSpec { image: id, user_specified_image: reference, ..Default::default() });
            mount.image_sub_path = sub_path;
        }
        mount
    }
}

/// By the volume's name in the pod.
pub type Volumes = HashMap<String, Mounted>;

/// One volume to mount.
pub struct Request<'a> {
    pub options: &'a Options,
    pub pod: &'a Object,
    /// The entry of `spec.volumes`.
    pub volume: &'a Object,
    /// What the entry's claim is bound to.
    pub persistent: Option<&'a Persistent>,
    pub content: &'a Content<'a>,
    /// True until the volume has been set up for this pod. Ownership and mount options are applied only then, and never
    /// under containers that are already running.
    pub first_use: bool,
}

impl Request<'_> {
    fn source(&self, kind: &str) -> Option<&Object> {
        self.persistent.map_or(self.volume, |persistent| &persistent.spec).get(kind)
    }

    /// Behind a claim, the name of the PersistentVolume.
    fn name(&self) -> &str {
        self.persistent.map_or(self.volume.text("/name"), |persistent| &persistent.name)
    }

    fn directory(&self, plugin: &str) -> Result<PathBuf, Error> {
        directory(self.options, self.pod.uid(), plugin, self.name())
    }

    fn fs_group(&self) -> Option<u32> {
        self.pod.int("/spec/securityContext/fsGroup").and_then(|group| u32::try_from(group).ok())
    }

    fn mount_options(&self) -> Vec<&str> {
        let Some(persistent) = self.persistent else { return Vec::new() };
        let listed = persistent.mount_options.iter().map(String::as_str);
        listed.chain(persistent.never_written.then_some("ro")).collect()
    }

    fn apply_fs_group(&self, path: &Path) -> Result<(), Error> {
        let Some(group) = self.fs_group() else { return Ok(()) };
        let on_root_mismatch = self.pod.text("/spec/securityContext/fsGroupChangePolicy") == "OnRootMismatch";
        ownership::apply(path, group, on_root_mismatch).map_err(Error::Ownership)
    }
}

fn plugin_directory(options: &Options, uid: &str, plugin: &str) -> PathBuf {
    pod_directory(options, uid).join("volumes").join(format!("kubernetes.io~{plugin}"))
}

fn directory(options: &Options, uid: &str, plugin: &str, name: &str) -> Result<PathBuf, Error> {
    if Path::new(name).file_name().is_none_or(|last| last != name) {
        return Err(Error::Invalid(format!("{name:?} is not a valid volume name")));
    }
    Ok(plugin_directory(options, uid, plugin).join(name))
}

/// Refuses an entry of `spec.volumes` whose source the kubelet cannot mount.
pub fn check_source(volume: &Object) -> Result<(), Error> {
    let mut fields = volume.as_object().into_iter().flatten().map(|(field, _)| field.as_str());
    match fields.find(|field| *field != "name" && !SOURCES.contains(field)) {
        Some(source) => Err(Error::Unsupported(format!("volumes of type {source}"))),
        None => Ok(()),
    }
}

/// Makes one volume, or brings it up to date. Image volumes are mounted when a container needs them ([`image`]).
pub fn mount(request: &Request) -> Result<Mounted, Error> {
    let mut mounted = if let Some(files) = files::of_volume(request.pod, request.volume, request.content) {
        projected(request, &files.map_err(Error::Invalid)?)?
    } else if let Some(source) = request.source("emptyDir") {
        empty_dir(request, source)?
    } else if let Some(source) = request.source("hostPath") {
        host_path::mount(request, source)?
    } else if let Some(source) = request.source("local") {
        local(request, source)?
    } else if let Some(source) = request.source("nfs") {
        nfs(request, source)?
    } else {
        return Err(Error::Invalid("the volume has no source".into()));
    };
    if let Some(persistent) = request.persistent {
        mounted.read_only |= persistent.read_only;
        mounted.relabel &= !mounted.read_only;
        mounted.group = persistent.group;
    }
    Ok(mounted)
}

/// A configMap, secret, downwardAPI or projected volume.
fn projected(request: &Request, files: &atomic::Files) -> Result<Mounted, Error> {
    let plugins = [("configMap", "configmap"), ("secret", "secret"), ("downwardAPI", "downward-api")];
    let plugin = plugins.into_iter().find(|(kind, _)| request.source(kind).is_some());
    let plugin = plugin.map_or("projected", |(_, plugin)| plugin);
    let path = request.directory(plugin)?;
    directories::create(&path, directories::PRIVATE)?;
    if plugin != "configmap" && !system::is_mounted(&path)? {
        system::mount_memory(&path, None)?;
    }
    open_to_containers(&path, request.fs_group())?;
    atomic::write(&path, files, request.fs_group()).map_err(at(&path))?;
    Ok(Mounted { path, read_only: true, relabel: true, ..Mounted::default() })
}

/// Containers run as any user. The closed pod directory above keeps the machine's users out.
fn open_to_containers(path: &Path, group: Option<u32>) -> io::Result<()> {
    let setgid = if group.is_some() { 0o2000 } else { 0 };
    chown(path, None, group).map_err(at(path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o777 | setgid)).map_err(at(path))
}

fn empty_dir(request: &Request, source: &Object) -> Result<Mounted, Error> {
    let in_memory = match source.text("/medium") {
        "" => false,
        "Memory" => true,
        medium => return Err(Error::Unsupported(format!("emptyDir volumes with the medium \"{medium}\""))),
    };
    let path = request.directory("empty-dir")?;
    let mut is_new = directories::create(&path, directories::PRIVATE)?;
    if in_memory && !system::is_mounted(&path)? {
        let limits = [
            resources::parse("memory", source.text("/sizeLimit")),
            resources::of_pod(request.pod).memory,
            Some(request.content.facts.allocatable.memory),
        ];
        system::mount_memory(&path, limits.into_iter().flatten().filter(|limit| *limit > 0).min())?;
        is_new = true;
    }
    if is_new || request.first_use {
        open_to_containers(&path, request.fs_group())?;
    }
    Ok(Mounted { path, relabel: true, ..Mounted::default() })
}

fn local(request: &Request, source: &Object) -> Result<Mounted, Error> {
    let path = request.directory("local-volume")?;
    directories::create(&path, directories::PRIVATE)?;
    let is_new = !system::is_mounted(&path)?;
    if is_new {
        let source = Path::new(source.text("/path"));
        if !fs::metadata(source).map_err(at(source))?.is_dir() {
            let what = format!("{} is not a directory: local volumes on a block device or file", source.display());
            return Err(Error::Unsupported(what));
        }
        system::bind(source, &path, propagates_to_host(request.pod))?;
    }
    if is_new || request.first_use {
        let set_up = system::apply_bind_options(&path, &request.mount_options(), request.first_use)
            .and_then(|()| users::join(request, &path, !system::is_read_only(&path)?));
        if set_up.is_err() && is_new {
            // The next attempt must not take the mount for a finished one.
            system::unmount_below(&path)?;
        }
        set_up?;
    } else {
        users::join(request, &path, false)?;
    }
    // The runtime's bind mount would be writable again if it were not told.
    let read_only = system::is_read_only(&path)?;
    Ok(Mounted { path, read_only, relabel: true, ..Mounted::default() })
}

/// Whether a container's own mounts are meant to appear on the host.
fn propagates_to_host(pod: &Object) -> bool {
    let mut mounts = spec::containers(pod).flat_map(|(_, container)| container.items("/volumeMounts"));
    mounts.any(|mount| mount["mountPropagation"] == "Bidirectional")
}

fn nfs(request: &Request, source: &Object) -> Result<Mounted, Error> {
    let path = request.directory("nfs")?;
    let read_only = source.flag("/readOnly");
    // Asked first, because anything else would wait for a server that is down.
    if !system::is_mounted(&path)? {
        let export = nfs_export(source)?;
        directories::create(&path, directories::PRIVATE)?;
        let mut options = request.mount_options();
        options.extend(read_only.then_some("ro"));
        let mut mount = Command::new("mount");
        mount.args(["-t", "nfs"]);
        if !options.is_empty() {
            mount.args(["-o", &options.join(",")]);
        }
        let output = mount.arg(export).arg(&path).output().map_err(at(Path::new("mount")))?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            return Err(Error::MountCommand { status: output.status, output: text });
        }
    }
    Ok(Mounted { path, read_only, ..Mounted::default() })
}

/// `server:path`, as an argument that `mount` cannot take for an option or a local path.
fn nfs_export(source: &Object) -> Result<String, Error> {
    let (server, path) = (source.text("/server"), source.text("/path"));
    if server.parse::<Ipv6Addr>().is_ok() {
        return Ok(format!("[{server}]:{path}"));
    }
    let allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._[]:%".contains(letter);
    if server.is_empty() || server.starts_with('-') || !server.chars().all(allowed) {
        return Err(Error::Invalid(format!("the NFS server {server:?} is neither a host name nor an address")));
    }
    Ok(format!("{server}:{path}"))
}

/// Unmounts the pod's volumes and removes those that live and die with it. Nothing is deleted while a mount is left.
pub async fn tear_down(options: &Options, runtime: &Runtime, uid: &str) -> Result<(), Error> {
    let pod = pod_directory(options, uid);
    let unmounted = pod.clone();
    blocking(move || system::unmount_below(&unmounted)).await?;
    image::release(options, runtime, uid).await?;
    let remove =
        move || [users::MARKERS, "volume-subpaths", "volumes"].iter().try_for_each(|name| remove_tree(&pod.join(name)));
    Ok(blocking(remove).await?)
}

async fn blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Removes the pod's directory, after [`tear_down`].
pub fn forget(options: &Options, uid: &str) -> io::Result<()> {
    let pod = pod_directory(options, uid);
    system::unmount_below(&pod)?;
    remove_tree(&pod)
}

#[cfg(test)]
mod tests;

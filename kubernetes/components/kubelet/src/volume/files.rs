//! The code that configMap, secret, downwardAPI and projected volumes share: building the payload and writing it.

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
};

use api_types::{Str, core::KeyToPath};
use host::tree::{Kind, at, open_directory, walk};
use rustix::fs::{AtFlags, FileType};

use super::{
    Error, Mounted, Request,
    atomic_writer::{self, File, Payload},
    certificates::Certificates,
    directories, memory, mounter, nested,
    plugin::volume_directory,
};
use crate::{
    Options,
    spec::{downward_api::Context, expansion::Budget, references::Sources},
};

const DEFAULT_MODE: i32 = 0o644;
const PAYLOAD_BYTES_MAX: usize = 32 << 20;

/// The inputs of a payload, apart from the pod itself.
pub struct Content<'a> {
    pub sources: &'a Sources,
    /// Service account tokens by the index of their source in a projected volume.
    pub tokens: &'a HashMap<usize, String>,
    pub certificates: &'a Certificates,
    pub context: &'a Context,
    /// The user that all containers run as, if they share one.
    pub user: Option<u32>,
    /// Whether the pod has an `fsGroup`.
    pub has_group: bool,
}

/// Where a volume's files are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Medium {
    Disk,
    Memory,
}

/// Makes the volume's directory hold exactly this payload.
pub(super) fn write(request: &Request, plugin: &str, medium: Medium, payload: &Payload) -> Result<Mounted, Error> {
    let path = request.directory(plugin)?;
    directories::create(&path, directories::PRIVATE)?;
    let points = nested::directory_count(request.pod, &request.volume.name);
    let size = |unit, directory| memory::size(payload, unit, directory) + points * directory;
    if medium == Medium::Disk {
        let held = disk_bytes(&path).map_err(at(&path))?;
        memory::DISK_LEDGER.charge(&path, memory::Usage::of(request.pod, size(memory::BLOCK, memory::BLOCK)), held)?;
    } else {
        let is_mounted = mounter::is_local_mount(&path)?;
        let held = if is_mounted { memory::TMPFS + tmpfs_bytes(&path).map_err(at(&path))? } else { 0 };
        let usage = memory::Usage::of(request.pod, memory::TMPFS + size(memory::page(), memory::DIRECTORY));
        memory::LEDGER.charge(&path, usage, held)?;
        if !is_mounted {
            mounter::mount_tmpfs(&path, None)?;
        }
    }
    directories::open_to_containers(&path, request.fs_group())?;
    atomic_writer::write(&path, payload, request.fs_group()).map_err(at(&path))?;
    nested::create_mount_points(&path, request.pod, &request.volume.name, request.fs_group()).map_err(at(&path))?;
    Ok(mounted(path))
}

fn mounted(path: PathBuf) -> Mounted {
    Mounted { path, read_only: true, relabel: true, ..Mounted::default() }
}

/// The volume as an earlier process has left it, if it has files.
pub fn existing(options: &Options, uid: &str, name: &str) -> Option<Mounted> {
    let plugins = ["configmap", "secret", "downward-api", "projected"].into_iter();
    let mut paths = plugins.filter_map(|plugin| volume_directory(options, uid, plugin, name).ok());
    paths.find(|path| atomic_writer::is_written(path)).map(mounted)
}

#[allow(clippy::disallowed_methods, reason = "runs on a thread of the volume manager")]
fn tmpfs_bytes(path: &Path) -> io::Result<u64> {
    let tmpfs = rustix::fs::statvfs(path)?;
    let inodes = tmpfs.f_files.saturating_sub(tmpfs.f_ffree);
    Ok(tmpfs.f_blocks.saturating_sub(tmpfs.f_bfree) * tmpfs.f_frsize + inodes * memory::DIRECTORY)
}

/// What a volume on the disk holds, counted like a payload.
#[allow(clippy::disallowed_methods, reason = "runs on a thread of the volume manager")]
fn disk_bytes(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    walk(open_directory(path)?, path, |parent, name, kind| {
        if kind == Kind::Other {
            let file = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
            if FileType::from_raw_mode(file.st_mode) == FileType::RegularFile {
                bytes += file.st_size.unsigned_abs().max(1).next_multiple_of(memory::BLOCK);
            }
        }
        Ok(())
    })?;
    Ok(bytes)
}

/// Items and projections can name the same value any number of times, so a small pod has no other bound.
pub(super) fn budget() -> Budget {
    Budget::new("the volume's files", PAYLOAD_BYTES_MAX)
}

/// A file that root owns. Only the permission bits of `mode` are used.
pub(super) fn file(data: &[u8], mode: Option<i32>) -> File {
    File { data: data.to_vec(), mode: (mode.unwrap_or(DEFAULT_MODE) & 0o777).unsigned_abs(), owner: None }
}

/// The part of a ConfigMap or Secret that a volume source selects.
pub(super) struct KeySelection<'a> {
    pub name: &'a Str,
    /// An empty list selects all keys.
    pub items: &'a [KeyToPath],
    pub optional: bool,
    pub default_mode: Option<i32>,
}

impl KeySelection<'_> {
    /// The payload when the object does not exist.
    pub fn without_object(&self, kind: &'static str) -> Result<Payload, Error> {
        if self.optional { Ok(Payload::new()) } else { Err(Error::ObjectNotFound { kind, name: self.name.clone() }) }
    }

    pub fn payload(&self, data: &HashMap<&str, &[u8]>, missing_key: fn(Str) -> Error) -> Result<Payload, Error> {
        if self.items.is_empty() {
            return Ok(data.iter().map(|(key, value)| ((*key).to_owned(), file(value, self.default_mode))).collect());
        }
        let mut payload = Payload::new();
        let mut budget = budget();
        for item in self.items {
            match data.get(item.key.as_str()) {
                Some(value) => {
                    budget.spend(value.len())?;
                    payload.insert(item.path.to_string(), file(value, item.mode.or(self.default_mode)));
                }
                None if self.optional => {}
                None => return Err(missing_key(item.key.clone())),
            }
        }
        Ok(payload)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn a_config_map_volume_beyond_the_limit_keeps_its_files() {
        let root = tempfile::tempdir().unwrap();
        let options = crate::Options { root_dir: root.path().to_owned(), ..Default::default() };
        let pod = fixture(json!({"metadata": {"namespace": "on-disk", "uid": "u"}}));
        let volume = fixture(json!({"name": "v", "configMap": {}}));
        let (sources, tokens, context) = Default::default();
        let content = &Content {
            sources: &sources,
            tokens: &tokens,
            certificates: &Default::default(),
            context: &context,
            user: None,
            has_group: false,
        };
        let request =
            Request { options: &options, pod: &pod, volume: &volume, persistent: None, content, first_use: true };
        let write = |payload: &Payload| write(&request, "configmap", Medium::Disk, payload);

        // 140,000 empty files take as many inodes, and count as 547 MiB.
        let many: Payload = (0..140_000).map(|name: u32| (name.to_string(), file(b"", None))).collect();
        let refusal = "the namespace's configMap volumes on this node would take more than 512 MiB";
        assert_eq!(write(&many).unwrap_err().to_string(), refusal);
        assert_eq!(existing(&options, "u", "v"), None);
        let small = Payload::from([("a".to_owned(), file(&[1; 5000], None))]);
        let mounted = write(&small).unwrap();
        assert_eq!(disk_bytes(&mounted.path).unwrap(), memory::size(&small, memory::BLOCK, memory::BLOCK));
        assert_eq!(write(&many).unwrap_err().to_string(), refusal);
        assert_eq!(std::fs::read(mounted.path.join("a")).unwrap(), [1; 5000]);
        assert_eq!(existing(&options, "u", "v"), Some(mounted));
    }

    #[test]
    fn an_unchanged_volume_wakes_no_watcher() {
        use inotify::{Inotify, WatchMask};

        let root = tempfile::tempdir().unwrap();
        let options = crate::Options { root_dir: root.path().to_owned(), ..Default::default() };
        let mounts = json!([{"name": "v", "mountPath": "/v"}, {"name": "inner", "mountPath": "/v/inner"}]);
        let security = json!({"fsGroup": rustix::process::getegid().as_raw()});
        let spec = json!({"securityContext": security, "containers": [{"volumeMounts": mounts}]});
        let pod = fixture(json!({"metadata": {"namespace": "watched", "uid": "w"}, "spec": spec}));
        let volume = fixture(json!({"name": "v", "configMap": {}}));
        let (sources, tokens, context) = Default::default();
        let content = &Content {
            sources: &sources,
            tokens: &tokens,
            certificates: &Default::default(),
            context: &context,
            user: None,
            has_group: true,
        };
        let request =
            Request { options: &options, pod: &pod, volume: &volume, persistent: None, content, first_use: true };
        let write =
            |data| write(&request, "configmap", Medium::Disk, &[("a".into(), file(data, None))].into()).unwrap();

        let mut watcher = Inotify::init().unwrap();
        let changes = WatchMask::ALL_EVENTS - WatchMask::ACCESS - WatchMask::OPEN - WatchMask::CLOSE_NOWRITE;
        watcher.watches().add(write(b"1").path, changes).unwrap();
        for (data, wakes) in [(b"1", false), (b"2", true)] {
            write(data);
            assert_eq!(watcher.read_events(&mut [0; 4096]).is_ok(), wakes);
        }
    }
}

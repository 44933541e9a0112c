//! User namespaces. A pod with `hostUsers: false` gets its own range of uids and gids, which have no privileges on the
//! node. The range is stored in the pod's directory, in upstream's format.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{collections::BTreeSet, fs, io, path::Path};

use api_types::{ApiObject, core::Pod};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Error;
use crate::{
    blocking,
    options::Options,
    paths::pod_directory,
    runtime::cri::{IdMapping, NamespaceMode, UserNamespace},
};

/// The number of ids for one pod.
const LENGTH: u32 = 65_536;
const FILE: &str = "userns";

/// Serializes the allocation of ranges.
static ALLOCATING: Mutex<()> = Mutex::new(());

fn namespace(first: u32) -> UserNamespace {
    let mapping = IdMapping { host_id: first, container_id: 0, length: LENGTH };
    UserNamespace { mode: NamespaceMode::Pod.into(), uids: vec![mapping], gids: vec![mapping] }
}

/// The first host id of the range that is stored in a pod's directory.
fn read(directory: &Path) -> Option<u32> {
    let stored: Value = serde_json::from_slice(&fs::read(directory.join(FILE)).ok()?).ok()?;
    u32::try_from(stored.pointer("/uidMappings/0/hostId")?.as_u64()?).ok()
}

/// Allocates the pod's range off the async runtime, so that [`of_pod`] does not wait for the disk to sync.
pub async fn allocate(options: &Options, pod: &Pod) -> Result<(), Error> {
    if pod.spec.host_users != Some(false) {
        return Ok(());
    }
    let root_dir = options.root_dir.clone();
    let directory = pod_directory(options, pod.uid());
    let path = directory.join(FILE);
    let allocated = blocking::on_path(&path, move || io::Result::Ok(first_id(&root_dir, &directory))).await;
    allocated.map_err(|source| Error::UserNamespaceFile { path, source })?.map(drop)
}

/// The pod's user namespace, which the first call allocates. Returns `None` for a pod in the host's user namespace.
pub fn of_pod(options: &Options, pod: &Pod) -> Result<Option<UserNamespace>, Error> {
    if pod.spec.host_users != Some(false) {
        return Ok(None);
    }
    let directory = pod_directory(options, pod.uid());
    // Reading needs no lock, which another pod may hold while its file is synced.
    let first = read(&directory).map_or_else(|| first_id(&options.root_dir, &directory), Ok)?;
    Ok(Some(namespace(first)))
}

/// The first host id of the pod's range. A pod that has none gets the lowest free one.
fn first_id(root_dir: &Path, directory: &Path) -> Result<u32, Error> {
    let _allocating = ALLOCATING.lock();
    if let Some(first) = read(directory) {
        return Ok(first);
    }
    let others = fs::read_dir(root_dir.join("pods")).into_iter().flatten().flatten();
    let used: BTreeSet<u32> = others.filter_map(|other| read(&other.path())).collect();
    let first = (1..u32::MAX / LENGTH).map(|index| index * LENGTH).find(|first| !used.contains(first));
    let first = first.ok_or(Error::UserNamespacesExhausted)?;
    let mapping = json!([{"hostId": first, "containerId": 0, "length": LENGTH}]);
    let text = json!({"uidMappings": mapping, "gidMappings": mapping}).to_string();
    // The write is atomic, because an unreadable file would let another pod get the same range.
    let path = directory.join(FILE);
    fs::create_dir_all(directory)
        .and_then(|()| atomic_file::replace(&path, text, 0o644))
        .map_err(|source| Error::UserNamespaceFile { path, source })?;
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pod_gets_its_own_range() {
        let root = tempfile::tempdir().unwrap();
        let options = Options { root_dir: root.path().to_owned(), ..Options::default() };
        let first = |uid: &str, host_users: bool| {
            let pod = json!({"metadata": {"uid": uid}, "spec": {"hostUsers": host_users}});
            of_pod(&options, &crate::spec::fixture(pod)).unwrap().map(|users| users.uids[0].host_id)
        };
        assert_eq!((first("a", false), first("b", false)), (Some(65_536), Some(131_072)));
        assert_eq!((first("a", false), first("c", true)), (Some(65_536), None));
        host::tree::remove_tree(&root.path().join("pods/a")).unwrap();
        assert_eq!(first("d", false), Some(65_536));
    }
}

//! User namespaces. A pod with `hostUsers: false` gets its own range of uids and gids, which have no privileges on the
//! node. The range is stored in the pod's directory, in upstream's format.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{collections::BTreeSet, fs, path::Path};

use api_types::{ApiObject, core::Pod};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Error;
use crate::{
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

/// The pod's user namespace, which the first call allocates. Returns `None` for a pod in the host's user namespace.
pub fn of_pod(options: &Options, pod: &Pod) -> Result<Option<UserNamespace>, Error> {
    if pod.spec.host_users != Some(false) {
        return Ok(None);
    }
    let directory = pod_directory(options, pod.uid());
    let _allocating = ALLOCATING.lock();
    if let Some(first) = read(&directory) {
        return Ok(Some(namespace(first)));
    }
    let others = fs::read_dir(options.root_dir.join("pods")).into_iter().flatten().flatten();
    let used: BTreeSet<u32> = others.filter_map(|other| read(&other.path())).collect();
    let first = (1..u32::MAX / LENGTH).map(|index| index * LENGTH).find(|first| !used.contains(first));
    let first = first.ok_or(Error::UserNamespacesExhausted)?;
    let mapping = json!([{"hostId": first, "containerId": 0, "length": LENGTH}]);
    let text = json!({"uidMappings": mapping, "gidMappings": mapping}).to_string();
    // The write is atomic, because an unreadable file would let another pod get the same range.
    let (temporary, path) = (directory.join(".userns"), directory.join(FILE));
    fs::create_dir_all(&directory)
        .and_then(|()| fs::write(&temporary, text))
        .and_then(|()| fs::rename(&temporary, &path))
        .map_err(|source| Error::UserNamespaceFile { path, source })?;
    Ok(Some(namespace(first)))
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
        crate::remove_tree(&root.path().join("pods/a")).unwrap();
        assert_eq!(first("d", false), Some(65_536));
    }
}

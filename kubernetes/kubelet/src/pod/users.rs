//! User namespaces: a pod with `hostUsers: false` has users of its own, who are nobody on the node.
//!
//! Which numbers of the node stand for them is kept in the pod's folder, in the stock kubelet's form.

use std::{collections::BTreeSet, fs, path::Path};

use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use serde_json::json;

use super::config::pod_directory;
use crate::{
    Options,
    runtime::cri::{IdMapping, NamespaceMode, UserNamespace},
};

/// Users of one pod.
const LENGTH: u32 = 65_536;
const FILE: &str = "userns";

/// One pod after the other gets its numbers.
static CHOOSING: Mutex<()> = Mutex::new(());

fn namespace(first: u32) -> UserNamespace {
    let mapping = IdMapping { host_id: first, container_id: 0, length: LENGTH };
    UserNamespace { mode: NamespaceMode::Pod.into(), uids: vec![mapping], gids: vec![mapping] }
}

fn read(folder: &Path) -> Option<u32> {
    let known: Object = serde_json::from_slice(&fs::read(folder.join(FILE)).ok()?).ok()?;
    u32::try_from(known.pointer("/uidMappings/0/hostId")?.as_u64()?).ok()
}

/// The pod's own users, the same each time. None: those of the node.
pub fn of_pod(options: &Options, pod: &Object) -> Result<Option<UserNamespace>, String> {
    if pod.pointer("/spec/hostUsers").is_none_or(|of_node| of_node != false) {
        return Ok(None);
    }
    let own = pod_directory(options, pod.uid());
    let _choosing = CHOOSING.lock();
    if let Some(first) = read(&own) {
        return Ok(Some(namespace(first)));
    }
    let others = fs::read_dir(options.root_dir.join("pods")).into_iter().flatten().flatten();
    let taken: BTreeSet<u32> = others.filter_map(|other| read(&other.path())).collect();
    let first = (1..u32::MAX / LENGTH).map(|index| index * LENGTH).find(|first| !taken.contains(first));
    let first = first.ok_or("create user namespace: no users are left on this node")?;
    let mapping = json!([{"hostId": first, "containerId": 0, "length": LENGTH}]);
    let text = json!({"uidMappings": mapping, "gidMappings": mapping}).to_string();
    // Complete or not there at all: two pods must never share users.
    let (next, file) = (own.join(".userns"), own.join(FILE));
    let written = fs::create_dir_all(&own).and_then(|()| fs::write(&next, text)).and_then(|()| fs::rename(next, file));
    written.map_err(|error| format!("create user namespace: {error}"))?;
    Ok(Some(namespace(first)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pod_has_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let options = Options { root_dir: folder.path().to_owned(), ..Options::default() };
        let first = |uid: &str, of_node: bool| {
            let pod = json!({"metadata": {"uid": uid}, "spec": {"hostUsers": of_node}});
            of_pod(&options, &pod).unwrap().map(|users| users.uids[0].host_id)
        };
        assert_eq!((first("a", false), first("b", false)), (Some(65_536), Some(131_072)));
        assert_eq!((first("a", false), first("c", true)), (Some(65_536), None));
        crate::remove_tree(&folder.path().join("pods/a")).unwrap();
        assert_eq!(first("d", false), Some(65_536));
    }
}

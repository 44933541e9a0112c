//! Keeps a restored cluster from deleting the data of volumes.
//!
//! A deletion that was under way at the restored moment would go on. The volume may have been rescued since, and hold
//! newer data than anyone meant to delete. So each volume that such a deletion would reach gets the policy `Retain`.
//! A local-path volume may have been deleted, moved or restored since, so no pod gets it until its nodes have confirmed it.

use std::collections::{HashMap, HashSet};

use backup::{collection::each_key, stored};
use credentials::encryption::Decryptor;
use lifecycle::lineage::Lineage;
use local_volume::state::{self, Check, Grace, token};
use proto::{
    command::command::Op,
    etcdserverpb::{DeleteRangeRequest, PutRequest},
};
use schema::{Object, ObjectExt as _};
use storage::Store;
use tokio::runtime::Handle;

use super::recovery::{Finding, Recovery};
use crate::history::volumes::{self, REMOVERS, has_delete_policy, is_local_path, is_remover};

#[derive(Debug, Default)]
pub struct Report {
    /// The names of the volumes that got the policy `Retain`, each with its claim.
    retained: Vec<String>,
    /// The names of the volumes that the keys of the backup do not decrypt.
    unreadable: Vec<String>,
    pub copies: Vec<Finding>,
}

impl Report {
    pub fn print(&self) {
        if !self.retained.is_empty() {
            println!(
                "These volumes were being deleted at that moment, and may have been rescued since. They get the \
                 reclaim policy Retain:\n  {}\nTo delete one with its data after all: \
                 kubectl patch pv NAME -p '{{\"spec\": {{\"persistentVolumeReclaimPolicy\": \"Delete\"}}}}'",
                self.retained.join("\n  ")
            );
        }
        if !self.unreadable.is_empty() {
            println!(
                "WARNING: these volumes cannot be read. If one was being deleted at that moment, the restored cluster \
                 deletes its data: {}",
                self.unreadable.join(", ")
            );
        }
    }
}

/// What decides whether the cluster deletes an object by itself.
struct Lifetime {
    is_deleted: bool,
    /// The uids of its owners.
    owners: Vec<String>,
    /// The names of its namespace and its CustomResourceDefinition, as in [`Objects::deleted_containers`].
    containers: [String; 2],
}

#[derive(Default)]
struct Objects {
    by_uid: HashMap<String, Lifetime>,
    /// `NAME/` for each namespace that is being deleted, and `GROUP/KIND` for each such definition.
    deleted_containers: HashSet<String>,
}

impl Objects {
    fn add(&mut self, object: &Object) {
        if object.is_deleted() {
            self.deleted_containers.extend(match stored::built_in(object).map(|info| info.kind) {
                Some("Namespace") => Some(format!("{}/", object.name())),
                Some("CustomResourceDefinition") => {
                    Some(format!("{}/{}", object.text("/spec/group"), object.text("/spec/names/kind")))
                }
                _ => None,
            });
        }
        let owners = object.items("/metadata/ownerReferences").iter().map(|owner| owner.text("/uid").to_owned());
        let kind = format!("{}/{}", stored::group_version(object).0, object.text("/kind"));
        let containers = [format!("{}/", object.namespace()), kind];
        let lifetime = Lifetime { is_deleted: object.is_deleted(), owners: owners.collect(), containers };
        self.by_uid.insert(object.uid().to_owned(), lifetime);
    }

    /// Whether the object, or any of its direct and indirect owners, is gone or on its way. In doubt it is: an object
    /// may outlive one of several owners, but a needless `Retain` loses nothing.
    fn is_going(&self, uid: &str) -> bool {
        let mut open = vec![uid];
        let mut seen = HashSet::from([uid]);
        while let Some(uid) = open.pop() {
            let Some(found) = self.by_uid.get(uid) else { return true };
            if found.is_deleted || found.containers.iter().any(|name| self.deleted_containers.contains(name)) {
                return true;
            }
            open.extend(found.owners.iter().map(String::as_str).filter(|owner| seen.insert(*owner)));
        }
        false
    }

    fn would_erase(&self, volume: &Object) -> bool {
        let claim = volume.text("/spec/claimRef/uid");
        has_delete_policy(volume)
            && (self.is_going(volume.uid())
                || ["Released", "Failed"].contains(&volume.text("/status/phase"))
                || (!claim.is_empty() && self.is_going(claim)))
    }
}

/// What a store has of volumes.
#[derive(Default)]
pub struct Volumes {
    /// The keys of the pods that remove data.
    removers: Vec<Vec<u8>>,
    /// The key and the value of each volume that may need a change, and its check.
    affected: Vec<(Vec<u8>, Object, Check)>,
    objects: Objects,
    report: Report,
}

/// Without `recovery` no volume gets a copy. It blocks.
pub fn read(store: &Store, decryptor: &Decryptor, recovery: Option<&Recovery>) -> anyhow::Result<Volumes> {
    let read = |key: &[u8], value: &[u8]| stored::decode(&Handle::current().block_on(decryptor.decrypt(key, value))?);
    let mut found = Volumes::default();
    each_key(store, REMOVERS, |key, value| {
        // A pod that cannot be read counts as one: the controller makes a remover again if it is needed.
        if read(key, value).ok().is_none_or(|pod| is_remover(&pod)) {
            found.removers.push(key.to_vec());
        }
        Ok(())
    })?;
    each_key(store, volumes::PREFIX, |key, value| {
        match read(key, value) {
            Ok(volume) => {
                let is_affected = has_delete_policy(&volume) || is_local_path(&volume);
                found
                    .affected
                    .extend(is_affected.then(|| (key.to_vec(), volume, Check { id: token(), ..Check::default() })));
            }
            Err(_) => found.report.unreadable.push(String::from_utf8_lossy(&key[volumes::PREFIX.len()..]).into_owned()),
        }
        Ok(())
    })?;
    if found.affected.is_empty() {
        return Ok(found);
    }
    each_key(store, "/registry/", |key, value| {
        // An object that cannot be read counts as gone.
        if !key.starts_with(b"/registry/events/")
            && let Ok(object) = read(key, value)
        {
            found.objects.add(&object);
        }
        Ok(())
    })?;
    for (_, stored, check) in &mut found.affected {
        let finding = state::edit(&mut stored.clone(), |volume| recovery?.find_copy(volume, check, store, &read));
        found.report.copies.extend(finding.flatten());
    }
    Ok(found)
}

impl Volumes {
    /// Returns the writes that stop all removals of data, and that have the servers check each local-path volume.
    /// `restored` has the lineage of a restored cluster, and how long it waits for nodes.
    pub fn protect(self, restored: Option<(&Lineage, Grace)>) -> anyhow::Result<(Vec<Op>, Report)> {
        let Self { removers, affected, objects, mut report } = self;
        let delete = |key: Vec<u8>| Op::DeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() });
        let mut writes: Vec<Op> = removers.into_iter().map(delete).collect();
        for (key, stored, mut check) in affected {
            let mut volume = stored.clone();
            state::edit(&mut volume, |volume| {
                if let Some((lineage, grace)) = restored {
                    volume.origin.restores.retain(|id| !lineage.restores.contains(id));
                    volume.origin.restores.extend(&lineage.restores);
                    volume.origin.is_trial = lineage.branch().is_some();
                    check.grace = grace;
                }
                // The state may be from before the first pod's start, and the copy from after it.
                volume.has_directory |= check.fallback.is_some();
                volume.rewind(check);
            });
            if objects.would_erase(&stored) {
                let claim = &stored["spec"]["claimRef"];
                report.retained.push(format!(
                    "{} ({}/{})",
                    stored.name(),
                    claim.text("/namespace"),
                    claim.text("/name")
                ));
                volume["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
            }
            if volume == stored {
                continue;
            }
            let value = serde_json::to_vec(&volume)?.into();
            writes.push(Op::Put(PutRequest { key: key.into(), value, ..Default::default() }));
        }
        Ok((writes, report))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A volume, its claim, the claim's owners up to a custom resource, its definition, and their namespace.
    fn chain() -> Vec<Object> {
        let object = |api_version: &str, kind: &str, namespace: &str, uid: &str, owner: Option<&str>| {
            let owners: Vec<Object> = owner.iter().map(|uid| json!({"uid": uid})).collect();
            let metadata = json!({"name": uid, "namespace": namespace, "uid": uid, "ownerReferences": owners});
            json!({"apiVersion": api_version, "kind": kind, "metadata": metadata})
        };
        let mut all = vec![
            object("v1", "PersistentVolume", "", "volume", None),
            object("v1", "PersistentVolumeClaim", "shop", "claim", Some("set")),
            object("apps/v1", "StatefulSet", "shop", "set", Some("database")),
            // Owners may form a cycle.
            object("example.com/v1", "Database", "shop", "database", Some("set")),
            object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "", "definition", None),
            object("v1", "Namespace", "", "shop", None),
        ];
        all[0]["spec"] = json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"uid": "claim"}});
        all[4]["spec"] = json!({"group": "example.com", "names": {"kind": "Database"}});
        all
    }

    fn is_erased(all: &[Object]) -> bool {
        let mut objects = Objects::default();
        all.iter().for_each(|object| objects.add(object));
        objects.would_erase(&all[0])
    }

    #[test]
    fn a_deletion_anywhere_above_a_volume_would_erase_it() {
        assert!(!is_erased(&chain()));
        for index in 0..chain().len() {
            let mut all = chain();
            all[index]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            assert!(is_erased(&all), "{} is being deleted", all[index].name());
        }
        for index in 1..=3 {
            let mut all = chain();
            let gone = all.remove(index);
            assert!(is_erased(&all), "{} is gone", gone.name());
        }
    }

    #[test]
    fn an_unbound_volume_and_another_namespaces_deletion_change_nothing() {
        let mut all = chain();
        let metadata = json!({"name": "other", "uid": "other", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        all.push(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
        assert!(!is_erased(&all));
        all[0]["spec"]["claimRef"] = Object::Null;
        assert!(!is_erased(&all[..1]));
    }
}

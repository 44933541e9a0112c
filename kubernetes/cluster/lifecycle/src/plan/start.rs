//! A server's start: [`start`] before its store runs, and [`open_store`] before anything is written to it.

use super::check_owner;
use crate::{
    disk::{Disk, Record, Role, Stage, StoreKind},
    refusal::{Cure, Refusal},
};

#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    /// Creates an embedded store, for a new cluster.
    Found,
    Open,
}

/// `given` is the kind of store that the settings ask for.
pub fn start(disk: &Disk, given: StoreKind) -> Result<Start, Refusal> {
    let record = match &disk.role {
        Role::Worker => {
            return Err(Refusal::new("this machine is a worker of another cluster", &[Cure::RunWorker, Cure::Reset]));
        }
        _ if disk.is_restoring => return Err(interrupted_restore()),
        Role::Unused if given == StoreKind::External || disk.store.is_some() => return Ok(Start::Open),
        Role::Unused => return check_may_found(disk).map(|()| Start::Found),
        Role::Server(record) => record,
    };
    if let Stage::Removed(reason) = &record.stage {
        return Err(Refusal::new(reason, &[Cure::Join, Cure::Reset]));
    }
    check_owner(disk)?;
    match record.stage {
        Stage::Copying => {
            return Err(Refusal::new("the join of this server was interrupted", &[Cure::Join, Cure::Reset]));
        }
        Stage::Recovering => return Err(Refusal::new("`rudder member recover` was interrupted", &[Cure::Repeat])),
        Stage::Joining | Stage::Member | Stage::Removed(_) => {}
    }
    if record.store.is_some_and(|recorded| recorded != given) {
        let cause = match given {
            StoreKind::Embedded => "--etcd-servers is missing, but this cluster has an external store",
            StoreKind::External => "--etcd-servers is given, but this cluster's servers use the embedded store",
        };
        return Err(Refusal::new(cause, &[Cure::CorrectEtcdServers, Cure::Reset]));
    }
    if given == StoreKind::Embedded && record.stage == Stage::Member {
        if disk.store.is_none() {
            let cause = format!("this machine is a server, but its store in {}/store is gone", disk.path);
            return Err(lost_store(cause, record, given, false));
        }
        if disk.has_other_store() {
            return Err(lost_store(format!("{}/store is not this server's store", disk.path), record, given, true));
        }
    }
    Ok(Start::Open)
}

/// What a running store holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stored {
    Nothing,
    /// A cluster of an earlier release, or one whose store had no room for the id.
    ClusterWithoutId,
    Cluster(String),
}

/// Checks that the store is the record's. The caller then stores an id if there is none, and records it.
pub fn open_store(disk: &Disk, kind: StoreKind, stored: &Stored) -> Result<(), Refusal> {
    let Some(record) = disk.record() else {
        return if *stored == Stored::Nothing { check_may_found(disk) } else { Ok(()) };
    };
    let store = if kind == StoreKind::External { "--etcd-servers".into() } else { format!("{}/store", disk.path) };
    match (stored, &record.cluster) {
        (Stored::Nothing, _) => Err(lost_store(
            format!("{store} holds no cluster, but this machine is a server of one"),
            record,
            kind,
            false,
        )),
        (Stored::Cluster(found), Some(own)) if found != own => {
            Err(lost_store(format!("{store} holds another cluster than this server's"), record, kind, true))
        }
        _ => Ok(()),
    }
}

/// The node of a new cluster would end the pods that are there, and delete their emptyDirs.
fn check_may_found(disk: &Disk) -> Result<(), Refusal> {
    if disk.has_pod_network { Err(missing_data(disk, Cure::Restore)) } else { Ok(()) }
}

pub(super) fn missing_data(disk: &Disk, if_lost: Cure) -> Refusal {
    let cause = format!("this machine has the pod network of a cluster, but {} holds none", disk.path);
    Refusal::new(cause, &[Cure::MountDisk, if_lost, Cure::Reset])
}

fn lost_store(cause: String, record: &Record, kind: StoreKind, has_another: bool) -> Refusal {
    let is_embedded = kind == StoreKind::Embedded;
    let cures = [
        (true, if is_embedded { Cure::MountDisk } else { Cure::CorrectEtcdServers }),
        (has_another && !record.has_others, Cure::AdoptStore),
        (is_embedded && record.has_others, Cure::Join),
        (is_embedded, Cure::Restore),
        (true, Cure::Reset),
    ];
    Refusal { cause, cures: cures.into_iter().filter_map(|(applies, cure)| applies.then_some(cure)).collect() }
}

pub(super) fn interrupted_restore() -> Refusal {
    Refusal::new("`rudder restore` was interrupted", &[Cure::Repeat])
}

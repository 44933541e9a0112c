//! One function for each decision. Those that concern only the machine are in this file.

mod founding;
mod join;
mod meeting;
mod rebuild;
mod start;
mod succession;

pub use self::{
    founding::{Founding, founding},
    join::{Join, Reply, Token, has_new_token, join_server, join_worker, keeps_store},
    meeting::{Meeting, Standing},
    rebuild::{Answer, recover, restore},
    start::{Start, Stored, open_store, start},
    succession::{
        Activity, Intent, Purpose, Stated, Succession, promotion, replace, replaced_branches, restore_ids, succession,
    },
};
use crate::{
    disk::{Disk, Role, Stage},
    machine::Owner,
    refusal::{Cure, Refusal},
};

/// Keeps a copy of a data directory from acting as the original's member or node.
fn check_owner(disk: &Disk) -> Result<(), Refusal> {
    let path = &disk.path;
    match &disk.owner {
        Owner::ThisMachine => Ok(()),
        Owner::Another(traits) => Err(Refusal::new(
            format!("{path} belongs to another machine (its {} differ)", traits.join(", ")),
            &[Cure::AdoptMachine, Cure::Reset],
        )),
        Owner::Unreadable(error) => Err(Refusal::new(error, &[Cure::AdoptMachine, Cure::Reset])),
        Owner::RunsAt(address) => {
            Err(Refusal::new(format!("{path} is a copy: its node runs at {address}"), &[Cure::Reset]))
        }
    }
}

/// What `rudder reset` does about the other servers.
#[derive(Debug, PartialEq, Eq)]
pub enum Reset {
    /// No other server counts on this one.
    Alone,
    LeaveFirst,
    /// The member is another machine's, and stays.
    Copy,
}

pub fn reset(disk: &Disk) -> Reset {
    match disk.record().filter(|record| record.has_others && matches!(record.stage, Stage::Member | Stage::Joining)) {
        None => Reset::Alone,
        Some(_) if disk.owner != Owner::ThisMachine => Reset::Copy,
        Some(_) => Reset::LeaveFirst,
    }
}

/// `rudder leave`
pub fn leave(disk: &Disk) -> Result<(), Refusal> {
    if matches!(disk.role, Role::Worker) {
        return Err(Refusal::new("this machine is a worker, whose node is drained and deleted first", &[Cure::Reset]));
    }
    check_owner(disk)
}

/// What `rudder adopt` accepts as the record's.
#[derive(Debug, PartialEq, Eq)]
pub enum Adoption {
    Machine,
    /// The store that is there in the place of the recorded one.
    Store {
        cluster: Option<String>,
        member: Option<u64>,
    },
}

pub fn adopt(disk: &Disk) -> Result<Adoption, Refusal> {
    if matches!(disk.owner, Owner::RunsAt(_)) {
        check_owner(disk)?;
    }
    match &disk.role {
        Role::Unused => Err(Refusal::new(format!("{} holds no cluster", disk.path), &[Cure::MountDisk])),
        // One run accepts one change: a disk that has moved must not take a wrong store with it.
        Role::Server(record) if !record.has_others && disk.owner == Owner::ThisMachine => {
            let cluster = disk.store_cluster.clone().or(record.refused_cluster.clone());
            let is_other = disk.has_other_store() || cluster.is_some() && cluster == record.refused_cluster;
            let member = disk.store.and_then(|store| store.member);
            Ok(if is_other { Adoption::Store { cluster, member } } else { Adoption::Machine })
        }
        Role::Server(_) | Role::Worker => Ok(Adoption::Machine),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Record;

    #[test]
    fn only_a_store_that_is_known_to_differ_is_adopted() {
        let id = |id: &str| (!id.is_empty()).then(|| id.to_owned());
        let other = Adoption::Store { cluster: id("other"), member: None };
        for (noted, refused, expected) in [
            ("", "", &Adoption::Machine),
            ("ours", "", &Adoption::Machine),
            ("ours", "other", &Adoption::Machine),
            ("other", "", &other),
            ("", "other", &other),
        ] {
            let role = Role::Server(Record { cluster: id("ours"), refused_cluster: id(refused), ..Record::default() });
            assert_eq!(adopt(&Disk { role, store_cluster: id(noted), ..Disk::default() }).as_ref(), Ok(expected));
        }
    }
}

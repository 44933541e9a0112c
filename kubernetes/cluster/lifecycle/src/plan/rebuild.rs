//! `rudder member recover` and `rudder restore`. Both make this machine the only server, so both must be sure that the
//! cluster serves nowhere else.

use super::{check_owner, start::interrupted_restore};
use crate::{
    disk::{Disk, Role, Stage, StoreKind},
    refusal::{Cure, Refusal},
};

/// What is found at the address of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// No connection can be opened.
    Silent,
    NoMajority,
    Majority,
    /// It was recovered or restored after this machine last ran.
    Recovered,
    /// Something listens, and the question fails with this error. A server with newer keys looks like that.
    Unclear(String),
}

/// `answers` has the URLs of the servers. `is_forced` overrides only unclear answers.
pub fn recover(disk: &Disk, answers: &[(String, Answer)], is_forced: bool) -> Result<(), Refusal> {
    let Some(record) = disk.record() else { return Err(Refusal::new("this machine is not a server", &[])) };
    if disk.is_restoring {
        return Err(interrupted_restore());
    }
    check_owner(disk)?;
    if record.store == Some(StoreKind::External) {
        return Err(Refusal::new("this cluster's store is external: recover it with its own tools", &[]));
    }
    let elsewhere = |cause: &str| Err(Refusal::new(cause, &[Cure::RecoverElsewhere, Cure::Restore]));
    match &record.stage {
        Stage::Removed(reason) => return elsewhere(&format!("{reason}, so its data is out of date")),
        Stage::Copying | Stage::Joining => return elsewhere("this server has not finished joining"),
        Stage::Member if disk.store.is_none() || disk.has_other_store() => {
            let cause = format!("{}/store does not hold this server's store", disk.path);
            return Err(Refusal::new(cause, &[Cure::MountDisk, Cure::RecoverElsewhere, Cure::Restore]));
        }
        Stage::Member if !record.has_peer_port => {
            return Err(Refusal::new("this machine is the cluster's only server already", &[]));
        }
        Stage::Member | Stage::Recovering => {}
    }
    for (url, answer) in answers {
        match answer {
            Answer::Majority => {
                let cause = format!("the server at {url} has a majority, so nothing needs to be recovered");
                let cure = if record.stage == Stage::Recovering { Cure::Join } else { Cure::RemoveDeadServer };
                return Err(Refusal::new(cause, &[cure]));
            }
            Answer::Recovered => {
                return Err(Refusal::new(
                    format!("the cluster was recovered at {url} already"),
                    &[Cure::Join, Cure::Reset],
                ));
            }
            Answer::Unclear(error) if !is_forced => {
                return Err(Refusal::new(unclear(url, error), &[Cure::Join, Cure::StopOthers, Cure::Force]));
            }
            Answer::Unclear(_) | Answer::Silent | Answer::NoMajority => {}
        }
    }
    Ok(())
}

/// A restore replaces the record, so it is allowed on any machine but a worker. `is_forced` asks for a separate copy.
pub fn restore(disk: &Disk, answers: &[(String, Answer)], is_forced: bool) -> Result<(), Refusal> {
    if matches!(disk.role, Role::Worker) {
        return Err(Refusal::new("this machine is a worker", &[Cure::Reset]));
    }
    for (url, answer) in answers.iter().filter(|_| !is_forced) {
        let cause = match answer {
            Answer::Majority | Answer::Recovered => format!("the cluster still runs at {url}"),
            Answer::Unclear(error) => unclear(url, error),
            Answer::Silent | Answer::NoMajority => continue,
        };
        return Err(Refusal::new(cause, &[Cure::StopOthers, Cure::Force]));
    }
    Ok(())
}

fn unclear(url: &str, error: &str) -> String {
    format!("the cluster may still run at {url}, with other keys ({error})")
}

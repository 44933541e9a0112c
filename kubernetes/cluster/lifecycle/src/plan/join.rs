//! `rudder join`, which is also how a machine that has joined is started.

use super::{
    check_owner,
    start::{interrupted_restore, missing_data},
};
use crate::{
    disk::{Disk, Role, Stage, StoreKind},
    refusal::{Cure, Refusal},
};

#[derive(Debug, PartialEq, Eq)]
pub enum Join {
    /// Leaves the rest to the start, which may refuse.
    Start,
    /// Goes on with the keys and the store of an interrupted attempt. That may be a voter already, without which the
    /// cluster cannot check a token.
    Resume,
    /// Fetches the keys, and joins as a new member.
    Fetch,
}

/// What the server that the token is for says about a machine that has a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// It was not asked, did not answer, did not take the token, or has missed this server's recovery or restore.
    Unknown,
    OtherCluster,
    IsMember,
    IsNoMember,
    /// It lists this server, which has missed a rotation.
    RejectsKeys,
}

#[derive(Debug, Clone)]
pub struct Token {
    pub id: String,
    /// Whether the command is known not to be the machine's service, which runs at each boot.
    pub is_typed: bool,
}

/// Whether the token is a request to join. The one that a server was a member with may just be left in its settings,
/// and must undo neither a removal nor a refusal.
pub fn has_new_token(disk: &Disk, token: Option<&Token>) -> bool {
    let used = disk.record().and_then(|record| record.token.as_ref());
    token.is_some_and(|token| token.is_typed || used != Some(&token.id))
}

/// `is_boot` is whether the command is known to be the machine's service, which repeats its settings unattended.
pub fn join_server(disk: &Disk, token: Option<&Token>, reply: Reply, is_boot: bool) -> Result<Join, Refusal> {
    let record = match &disk.role {
        Role::Worker => return Err(Refusal::new("this machine is a worker, to be drained first", &[Cure::Reset])),
        _ if disk.is_restoring => return Err(interrupted_restore()),
        Role::Unused if disk.store.is_some() => return Err(own_cluster()),
        // A new member would displace the one on a disk that is only not mounted.
        Role::Unused if is_boot && disk.has_pod_network => return Err(missing_data(disk, Cure::Join)),
        Role::Unused if token.is_none() => return Err(Refusal::new("--token is missing", &[Cure::GiveToken])),
        Role::Unused => return Ok(Join::Fetch),
        Role::Server(record) => record,
    };
    check_owner(disk)?;
    if reply == Reply::OtherCluster && !record.is_abandoned {
        if is_boot && record.stage == Stage::Member {
            return Ok(Join::Start);
        }
        let cause = "--token is for another cluster than the one whose keys this machine has";
        return Err(Refusal::new(cause, &[Cure::Reset]));
    }
    let has_lost_store = record.store != Some(StoreKind::External) && (disk.store.is_none() || disk.has_other_store());
    // The command would report a join that has not happened.
    let is_only_server = record.stage == Stage::Member && !record.has_others && !has_lost_store;
    if is_only_server && reply == Reply::Unknown && token.is_some_and(|token| token.is_typed) {
        return Err(own_cluster());
    }
    let is_left_behind = matches!(reply, Reply::IsNoMember | Reply::RejectsKeys);
    let fetches = match record.stage {
        Stage::Joining if disk.store.is_some() && !is_left_behind => return Ok(Join::Resume),
        // A typed command has fetched the keys, and the service may find a useless token in its settings.
        Stage::Joining if is_boot && reply == Reply::Unknown && has_new_token(disk, token) => false,
        Stage::Copying | Stage::Joining => token.is_some(),
        // An only server has nobody to get its store from, unless one answers.
        Stage::Member if is_boot && !record.has_others && reply == Reply::Unknown => false,
        Stage::Member => has_new_token(disk, token) && (has_lost_store || is_left_behind),
        Stage::Recovering | Stage::Removed(_) => has_new_token(disk, token),
    };
    Ok(if fetches { Join::Fetch } else { Join::Start })
}

pub fn join_worker(disk: &Disk) -> Result<(), Refusal> {
    match disk.role {
        Role::Unused => Ok(()),
        Role::Worker => check_owner(disk),
        Role::Server(_) => Err(own_cluster()),
    }
}

/// Whether the store that a new member replaces is kept. It may have writes that the cluster lost in a recovery, unless
/// it is the copy of an unfinished join. Keeping those too would let a join that fails again and again fill the disk.
pub fn keeps_store(disk: &Disk) -> bool {
    let joining = disk.record().filter(|record| record.stage == Stage::Joining).and_then(|record| record.member);
    joining.is_none() || joining != disk.store.and_then(|store| store.member)
}

fn own_cluster() -> Refusal {
    Refusal::new("this machine has a cluster of its own", &[Cure::RunServer, Cure::Reset])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Record, StoreFiles};

    #[test]
    fn an_only_server_boots_with_any_settings_for_joining() {
        let store = Some(StoreFiles { member: None });
        let disk = Disk { role: Role::Server(Record::default()), store, ..Disk::default() };
        let [stored, typed] = [false, true].map(|is_typed| Token { id: "new".into(), is_typed });
        for reply in [Reply::Unknown, Reply::OtherCluster] {
            assert_eq!(join_server(&disk, Some(&stored), reply, true), Ok(Join::Start));
            assert!(join_server(&disk, Some(&typed), reply, false).is_err());
        }
        assert_eq!(join_server(&disk, None, Reply::Unknown, true), Ok(Join::Start));
    }

    #[test]
    fn the_service_goes_on_with_a_typed_join_whatever_unknown_token_it_has() {
        let join = |stage, id: &str, reply, is_boot: bool| {
            let record = Record { stage, token: Some("fresh".into()), ..Record::default() };
            let disk = Disk { role: Role::Server(record), ..Disk::default() };
            join_server(&disk, Some(&Token { id: id.into(), is_typed: !is_boot }), reply, is_boot)
        };
        assert_eq!(join(Stage::Joining, "stale", Reply::Unknown, true), Ok(Join::Start));
        assert_eq!(join(Stage::Joining, "fresh", Reply::Unknown, true), Ok(Join::Fetch));
        assert_eq!(join(Stage::Joining, "valid", Reply::IsNoMember, true), Ok(Join::Fetch));
        assert_eq!(join(Stage::Joining, "stale", Reply::Unknown, false), Ok(Join::Fetch));
        assert_eq!(join(Stage::Copying, "stale", Reply::Unknown, true), Ok(Join::Fetch));
    }
}

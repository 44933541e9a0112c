//! A machine's part in creating a cluster, if all servers have the same list of servers and a chosen token.

use super::start::{Start, start};
use crate::disk::{Disk, Role, StoreKind};

/// Whatever its part, a machine joins the cluster as soon as it finds one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Founding {
    /// Creates the cluster if all other listed machines confirm that they have none.
    Creates,
    Confirms,
    /// It is not in the list.
    Waits,
}

/// `place` is the machine's index in the list. A machine with a trace of a cluster has no part, and its join decides.
pub fn founding(disk: &Disk, place: Option<usize>) -> Option<Founding> {
    if !matches!(disk.role, Role::Unused) {
        return None;
    }
    match (start(disk, StoreKind::Embedded).ok()?, place) {
        // A store without a record is what an interrupted creation leaves behind.
        (_, Some(0)) => Some(Founding::Creates),
        (Start::Open, _) => None,
        (Start::Found, Some(_)) => Some(Founding::Confirms),
        (Start::Found, None) => Some(Founding::Waits),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Record, Stage, StoreFiles};

    #[test]
    fn no_machine_with_a_trace_of_a_cluster_helps_to_create_another() {
        let stages = [Stage::Copying, Stage::Joining, Stage::Member, Stage::Recovering, Stage::Removed(String::new())];
        let servers = stages.map(|stage| Role::Server(Record { stage, ..Record::default() }));
        for role in [Role::Unused, Role::Worker].into_iter().chain(servers) {
            for traces in 0..8 {
                let [has_store, is_restoring, has_pod_network] = [1, 2, 4].map(|bit| traces & bit != 0);
                let store = has_store.then_some(StoreFiles { member: None });
                let disk = Disk { role: role.clone(), store, is_restoring, has_pod_network, ..Disk::default() };
                let expected = match role {
                    Role::Unused if traces == 0 => [Founding::Creates, Founding::Confirms, Founding::Waits].map(Some),
                    Role::Unused if has_store && !is_restoring => [Some(Founding::Creates), None, None],
                    _ => [None; 3],
                };
                assert_eq!([Some(0), Some(1), None].map(|place| founding(&disk, place)), expected, "{disk:?}");
            }
        }
    }
}

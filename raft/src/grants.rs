//! Keeps a lease's grant from coming between the leader's decision about that id and the entry with the decision.
//!
//! An expiry or a checkpoint names its lease by id. The leader decides on what it has applied, but the entry goes to the
//! end of the log:
//!
//! ```text
//! applied: 7 is due │ revoke 7   grant 7   expire 7      the expiry would remove the new lease
//! ```
//!
//! Every command enters the log at the leader, which therefore knows the grants of its term that are not applied yet. It
//! lets no further one in, waits for those of the ids concerned, and only then makes the entry. Entries are applied as
//! ever, so the other members need to know nothing of this.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prost::Message;
use proto::{LeaseId, etcdserverpb::LeaseGrantRequest};
use tokio::sync::{Mutex, MutexGuard, watch};

/// The one field of `command::Command` that matters here. Decoding skips the others without reading them.
#[derive(Clone, PartialEq, Message)]
struct GrantCommand {
    #[prost(message, optional, tag = "5")]
    lease_grant: Option<LeaseGrantRequest>,
}

/// The lease that an encoded command grants.
pub fn granted_by(command: &Bytes) -> Option<LeaseId> {
    Some(LeaseId(GrantCommand::decode(command.as_ref()).ok()?.lease_grant?.id))
}

/// The grants that this member has let into its log and not applied yet.
#[derive(Default)]
pub struct Grants {
    /// Fair, so that clients that keep asking for an id cannot put off its expiry.
    admission: Mutex<()>,
    /// How many there are of each id.
    pending: watch::Sender<BTreeMap<LeaseId, usize>>,
}

/// Grants that count as pending until this is dropped.
pub struct Admitted {
    grants: Arc<Grants>,
    ids: Vec<LeaseId>,
}

impl Grants {
    /// To be called before these grants are handed to Raft.
    pub async fn admit(self: &Arc<Self>, ids: Vec<LeaseId>) -> Admitted {
        let _admission = self.admission.lock().await;
        self.pending.send_modify(|pending| ids.iter().for_each(|id| *pending.entry(*id).or_default() += 1));
        Admitted { grants: self.clone(), ids }
    }

    /// Waits until no grant of these ids is pending. No grant is admitted from the call until the guard is dropped.
    pub async fn exclude(&self, ids: &[LeaseId]) -> MutexGuard<'_, ()> {
        let admission = self.admission.lock().await;
        let mut pending = self.pending.subscribe();
        // This cannot fail: `self` has the sender.
        let _ = pending.wait_for(|pending| !ids.iter().any(|id| pending.contains_key(id))).await;
        admission
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.grants.pending.send_modify(|pending| {
            for id in &self.ids {
                if let Some(count @ 2..) = pending.remove(id) {
                    pending.insert(*id, count - 1);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::{FutureExt as _, poll};
    use proto::{
        command::{AuthInfo, Command, command::Op},
        etcdserverpb::{LeaseRevokeRequest, PutRequest},
    };

    use super::*;

    #[test]
    fn a_grant_is_told_from_other_commands() {
        let granted = |op| {
            let command = Command { op: Some(op), auth: Some(AuthInfo::default()) };
            granted_by(&command.encode_to_vec().into())
        };
        assert_eq!(granted(Op::LeaseGrant(LeaseGrantRequest { id: -7, ttl: 5 })), Some(LeaseId(-7)));
        assert_eq!(granted(Op::LeaseRevoke(LeaseRevokeRequest { id: 7 })), None);
        assert_eq!(granted(Op::Put(PutRequest { lease: 7, ..Default::default() })), None);
        assert_eq!(granted_by(&Bytes::from_static(b"\xff")), None);
    }

    #[tokio::test]
    async fn a_decision_waits_for_the_grants_of_its_ids_and_later_grants_wait_for_it() {
        let grants = Arc::new(Grants::default());
        let seven = [LeaseId(7)];
        let first = grants.admit(vec![LeaseId(7), LeaseId(7)]).await;
        let second = grants.admit(vec![LeaseId(7), LeaseId(8)]).await;
        assert!(grants.exclude(&[LeaseId(9)]).now_or_never().is_some());

        let mut decision = pin!(grants.exclude(&seven));
        assert!(poll!(&mut decision).is_pending());
        let mut later = pin!(grants.admit(vec![LeaseId(7)]));
        assert!(poll!(&mut later).is_pending());
        drop(first);
        assert!(poll!(&mut decision).is_pending());
        drop(second);
        let guard = decision.await;
        assert!(poll!(&mut later).is_pending());
        drop(guard);
        drop(later.await);
        assert!(grants.pending.borrow().is_empty());
    }
}

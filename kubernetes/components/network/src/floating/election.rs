//! Decides which node holds an address, on the link itself: neither the store nor a port of ours is involved.
//!
//! Each node that could hold the address asks for it by ARP or neighbour discovery, and takes it when several questions
//! in a row get no answer. The holder's kernel answers, so the address stays while its `rudder` restarts. A holder that
//! hears another machine claim the address gives it up. So an address that is in use is never taken, and after a
//! partition the node that announces first keeps it.

use std::time::Duration;

use super::Mac;

/// The shortest time between two steps.
const STEP: Duration = Duration::from_millis(200);
/// The number of unanswered questions after which the first candidate takes the address. That outlasts a link that is
/// down for 2 s, since a move breaks all connections to the address.
pub const PATIENT: usize = 15;
/// The same when the holder is likely to have released the address.
pub const IMPATIENT: usize = 5;
/// This many candidates ask at every step, and each waits one step longer than the one before. The others ask rarely.
const WATCHERS: usize = 4;
const RARELY: usize = 10;
/// An announcement may be lost, so the first few steps repeat it, and later every twentieth.
const FIRST_ANNOUNCEMENTS: usize = 3;
const ANNOUNCE_EVERY: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Standby {
        /// The machine that answered the last question.
        holder: Option<Mac>,
        unanswered: usize,
        /// The number of steps since the last question.
        rested: usize,
    },
    Holder {
        steps: usize,
    },
}

/// A claim to the address that was heard since the last step.
#[derive(Clone, Copy, Debug)]
pub enum Claim {
    By(Mac),
    /// A node that is not Ready may have lost the API server, and then serves from old endpoints.
    ByUnreadyNode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Wait,
    Ask(Option<Mac>),
    /// Adds or renews the address, and announces it.
    Hold,
    Release,
}

/// Waits for the next step. With the jitter, two nodes that took an address at the same instant do not do so again.
pub async fn pause() {
    tokio::time::sleep(STEP.mul_f64(rand::random_range(1.0..1.2))).await;
}

impl Role {
    pub const STANDBY: Self = Self::Standby { holder: None, unanswered: 0, rested: RARELY };
    pub const HOLDER: Self = Self::Holder { steps: 0 };

    pub fn is_holder(self) -> bool {
        matches!(self, Self::Holder { .. })
    }

    /// `rank` is the number of candidates that come before this node.
    pub fn step(self, rank: usize, patience: usize, claim: Option<Claim>) -> (Self, Action) {
        match (self, claim) {
            (Self::Holder { .. }, Some(Claim::By(_))) => (Self::STANDBY, Action::Release),
            (Self::Holder { .. }, Some(Claim::ByUnreadyNode)) => Self::HOLDER.step(rank, patience, None),
            (Self::Holder { steps }, None) => {
                let is_due = steps < FIRST_ANNOUNCEMENTS || steps.is_multiple_of(ANNOUNCE_EVERY);
                (Self::Holder { steps: steps.wrapping_add(1) }, if is_due { Action::Hold } else { Action::Wait })
            }
            (Self::Standby { rested, .. }, Some(Claim::By(holder))) => {
                Self::Standby { holder: Some(holder), unanswered: 0, rested }.step(rank, patience, None)
            }
            (Self::Standby { unanswered, .. }, _) if unanswered >= patience + rank.min(WATCHERS) => {
                Self::HOLDER.step(rank, patience, None)
            }
            (Self::Standby { holder, unanswered: 0, rested }, _) if rank >= WATCHERS && rested < RARELY => {
                (Self::Standby { holder, unanswered: 0, rested: rested + 1 }, Action::Wait)
            }
            (Self::Standby { holder, unanswered, .. }, _) => {
                (Self::Standby { holder: None, unanswered: unanswered + 1, rested: 0 }, Action::Ask(holder))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: Mac = [2; 6];

    fn actions(mut role: Role, rank: usize, claims: impl IntoIterator<Item = Option<Claim>>) -> Vec<Action> {
        let step = |claim| {
            let action;
            (role, action) = role.step(rank, IMPATIENT, claim);
            action
        };
        claims.into_iter().map(step).collect()
    }

    #[test]
    fn candidates_take_a_silent_address_in_their_order() {
        let taken_at =
            |rank, claim| actions(Role::STANDBY, rank, [claim; 99]).iter().position(|it| *it == Action::Hold);
        assert_eq!([0, 1, 4, 70].map(|rank| taken_at(rank, None)), [5, 6, 9, 9].map(Some));
        assert_eq!(taken_at(0, Some(Claim::ByUnreadyNode)), Some(5));
        assert_eq!(taken_at(0, Some(Claim::By(OTHER))), None);
    }

    #[test]
    fn only_a_question_after_an_unanswered_one_is_broadcast() {
        let answer = Some(Claim::By(OTHER));
        let asked = actions(Role::STANDBY, 0, [None, answer, None, answer]);
        assert_eq!(asked, [None, Some(OTHER), None, Some(OTHER)].map(Action::Ask));
        let of_last = actions(Role::STANDBY, WATCHERS, [answer; 22]);
        assert_eq!(of_last.iter().filter(|action| **action != Action::Wait).count(), 2);
    }

    #[test]
    fn a_holder_gives_way_except_to_an_unready_node() {
        let settled = Role::Holder { steps: 7 };
        let claims = [None, Some(Claim::ByUnreadyNode), Some(Claim::By(OTHER)), None];
        assert_eq!(actions(settled, 0, claims), [Action::Wait, Action::Hold, Action::Release, Action::Ask(None)]);
    }
}

//! Finds members that have got each other's addresses, as from DHCP after a power cut.
//!
//! Correcting their URLs needs a leader. If only a member that has not moved can be elected, it must reach them first.
//! A member that refuses a call for another names itself, which tells the caller where it is.

use std::collections::BTreeMap;

use tonic::Status;

use super::OTHER_MEMBER;

#[derive(Default)]
pub struct Swaps {
    /// The log index of the membership that `found` corrects. A later one may have newer URLs.
    membership: Option<u64>,
    found: BTreeMap<u64, Vec<String>>,
}

impl Swaps {
    /// Takes the error of a call to `urls`.
    pub fn note(&mut self, urls: &[String], error: &Status) {
        let named = error.message().strip_prefix(OTHER_MEMBER).and_then(|rest| rest.split(',').next());
        if let Some(member) = named.and_then(|id| u64::from_str_radix(id, 16).ok()) {
            self.found.retain(|_, found| found.as_slice() != urls);
            self.found.insert(member, urls.to_vec());
        }
    }

    /// Where to call a member: at its `recorded` URLs, unless another has answered there and it has answered elsewhere.
    pub fn urls(&mut self, membership: Option<u64>, member: u64, recorded: &[String]) -> Vec<String> {
        if std::mem::replace(&mut self.membership, membership) != membership {
            self.found.clear();
        }
        let is_taken = self.found.values().any(|found| found.as_slice() == recorded);
        self.found.get(&member).filter(|_| is_taken).map_or(recorded, Vec::as_slice).to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swap_is_followed_until_the_membership_changes() {
        let mut swaps = Swaps::default();
        let b = ["b".to_owned()];
        let c = ["c".to_owned()];
        swaps.note(&c, &Status::failed_precondition("member ID mismatch: this is b, the call is for c"));
        swaps.note(&b, &Status::unavailable("connection refused"));
        assert_eq!(swaps.urls(None, 0xb, &b), b, "another member's wrong URL does not redirect this one");
        swaps.note(&b, &Status::failed_precondition("member ID mismatch: this is c, the call is for b"));
        assert_eq!(swaps.urls(None, 0xb, &b), c);
        assert_eq!(swaps.urls(None, 0xc, &c), b);
        assert_eq!(swaps.urls(Some(1), 0xb, &b), b);
    }
}

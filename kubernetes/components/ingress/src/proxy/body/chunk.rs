//! Data that hyper has taken but not yet written.

use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};

use crate::proxy::budget::{Account, Charge, Use};

/// A download with this much unwritten data is no burst of small messages, and its buffers fill within milliseconds.
const BEHIND: u64 = 32 * 1024;

/// hyper drops a chunk when it has written it. So a chunk that lives shows that the receiver is behind, and that the
/// buffers between the sender and the proxy are filling.
pub struct Chunk {
    data: Bytes,
    charge: Option<Arc<Charge>>,
}

impl From<Bytes> for Chunk {
    fn from(data: Bytes) -> Self {
        Self { data, charge: None }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.data.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.data
    }

    fn advance(&mut self, count: usize) {
        self.data.advance(count);
        if let Some(charge) = &self.charge {
            charge.note_written(count);
        }
    }
}

/// The one charge that the unwritten chunks of a body share.
#[derive(Default)]
pub struct Backlog {
    charge: Weak<Charge>,
    /// The size of all chunks that have had this charge.
    taken: u64,
}

impl Backlog {
    /// `rest` is the size of the body after this chunk if that is known, and `buffers` the most that can pile up.
    pub fn chunk(
        &mut self,
        data: Bytes,
        rest: Option<u64>,
        buffers: usize,
        account: &Arc<Account>,
        use_: Use,
    ) -> Chunk {
        let charge = self.charge.upgrade().unwrap_or_else(|| {
            let behind = rest.map_or(buffers, |rest| rest.min(buffers as u64) as usize);
            // A burst of small messages on many streams must not count as that many full buffers.
            let likely = behind.min(8 * data.len());
            let charge = Arc::new(account.charge_waiting(use_, data.len() + likely, behind - likely));
            *self = Self { charge: Arc::downgrade(&charge), taken: 0 };
            if use_ == Use::Download {
                super::stall::watch(&charge);
            }
            charge
        });
        if use_ == Use::Download && self.taken - charge.written() >= BEHIND {
            charge.make_due();
        }
        self.taken += data.len() as u64;
        Chunk { data, charge: Some(charge) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::budget::Budget;

    #[test]
    fn a_download_that_piles_up_is_charged_in_full_at_once() {
        let budget = Budget::new();
        let account = budget.open();
        let base = budget.usage().used;
        for ticks in 0..3 {
            let mut backlog = Backlog::default();
            let mut chunk = || backlog.chunk(vec![0; 1024].into(), None, 300_000, &account, Use::Download);
            let mut chunks = vec![chunk(), chunk()];
            assert_eq!(budget.usage().used - base, 9 * 1024);
            (0..ticks).for_each(|_| budget.tick());
            chunks.extend((0..40).map(|_| chunk()));
            for _ in 0..3 {
                assert_eq!(budget.usage().used - base, 301_024);
                budget.tick();
            }
            drop(chunks);
            assert_eq!(budget.usage().used, base);
        }
    }
}

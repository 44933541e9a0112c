//! Data that hyper has taken but not yet written.

use std::sync::{Arc, Weak};

use bytes::{Buf, Bytes};

use crate::proxy::budget::{Account, Charge, Use};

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
pub struct Backlog(Weak<Charge>);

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
        let charge = self.0.upgrade().unwrap_or_else(|| {
            let behind = rest.map_or(buffers, |rest| rest.min(buffers as u64) as usize);
            // A burst of small messages on many streams must not count as that many full buffers.
            let likely = behind.min(8 * data.len());
            let charge = Arc::new(account.charge_waiting(use_, data.len() + likely, behind - likely));
            self.0 = Arc::downgrade(&charge);
            if use_ == Use::Download {
                super::stall::watch(&charge);
            }
            charge
        });
        Chunk { data, charge: Some(charge) }
    }
}

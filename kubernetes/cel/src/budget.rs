//! Runtime cost limits.

use std::cell::Cell;

use crate::failure::Failure;

/// The cost limit of one expression (upstream's `PerCallLimit`).
pub(crate) const CALL_LIMIT: u64 = 1_000_000;

/// The remaining runtime cost budget of a group of expressions.
#[derive(Debug)]
pub struct Budget {
    left: Cell<u64>,
    pub(crate) call: Cell<u64>,
}

impl Default for Budget {
    /// The budget for all rules of one object (upstream's `RuntimeCELCostBudget`).
    fn default() -> Self {
        Budget::new(10_000_000)
    }
}

impl Budget {
    pub fn new(steps: u64) -> Budget {
        Budget { left: Cell::new(steps), call: Cell::new(CALL_LIMIT) }
    }

    pub fn is_spent(&self) -> bool {
        self.left.get() == 0
    }

    pub(crate) fn spend(&self, steps: u64) -> Result<(), Failure> {
        let (left, call) = (self.left.get().saturating_sub(steps), self.call.get().saturating_sub(steps));
        self.left.set(left);
        self.call.set(call);
        if left == 0 || call == 0 { Err(Failure::TooCostly) } else { Ok(()) }
    }

    /// Charges for traversing a string or list of this length.
    pub(crate) fn spend_for(&self, length: usize) -> Result<(), Failure> {
        self.spend(1 + length as u64 / 10)
    }
}

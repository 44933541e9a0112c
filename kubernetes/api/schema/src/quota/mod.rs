//! Resource quota evaluators, shared by the ResourceQuota admission plugin and the quota controller.

pub mod amounts;
mod usage;

pub use amounts::{Amounts, Side};
pub use usage::{Kind, Usage, changes_claim, is_terminating};

//! Rules about API objects that several controllers share.

pub mod controller_ref;
pub mod deletion_order;
pub mod int_or_percent;
pub mod pods;
pub mod selectors;
pub mod status;

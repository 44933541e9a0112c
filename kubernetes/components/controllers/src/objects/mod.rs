//! Rules and lookups for API objects that several controllers share.

pub mod controller_ref;
pub mod deletion_order;
pub mod discovery;
pub mod int_or_percent;
pub mod label_index;
pub mod pods;
pub mod scale;
pub mod selectors;
pub mod status;

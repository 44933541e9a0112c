//! The decisions of a machine's lifecycle, as pure plans. The caller observes the disk, the store and the other servers.
//! A plan turns that into an action, or into a [`Refusal`] that names its cures, before anything is changed.
//!
//! | module | job |
//! |---|---|
//! | [`disk`] | the identity record and the store, as a machine finds them |
//! | [`lineage`] | tells a cluster from its trials and its successors |
//! | [`machine`] | tells a machine from a copy of it |
//! | [`plan`] | one function for each decision |
//! | [`refusal`] | causes and cures |
//!
//! `tests/operators` runs the plans in a model of machines, with commands and accidents that follow from a seed.
//! `tests/restores` checks every order of a few recovery commands, writes and accidents, with Stateright.

pub mod disk;
pub mod lineage;
pub mod machine;
pub mod plan;
pub mod refusal;

pub use refusal::Refusal;

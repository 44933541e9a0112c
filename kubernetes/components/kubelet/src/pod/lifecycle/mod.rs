//! The life of one pod: its worker, the state machine that the worker follows, and the steps that it takes.

pub mod cni_state;
mod device_edits;
#[cfg(test)]
mod generated;
mod hooks;
mod plan;
mod resize;
mod runtime_features;
mod start;
mod stop;
mod worker;

pub use worker::{Signals, Worker};

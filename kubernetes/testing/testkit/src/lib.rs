//! What Rudder's tests are written with. The machines themselves are those of `test-machine`.
//!
//! | module | what it is |
//! |---|---|
//! | [`runner`] | the `main` of a test program whose cases each take a machine; [`skip`] |
//! | `lab` | [`Lab`] and [`Machine`]: clusters of several machines, and their faults |
//! | `program`, [`etcd`] | [`Rudder`] and an external store on the case's own machine |
//! | [`workloads`], [`image`] | objects that run, and their images |
//! | [`peers`] | servers that the product calls |
//! | `wait` | [`block_on`]; [`eventually`] and [`until`] are those of `launch` |
//!
//! The API server for the tests of one component is the crate `testkit-api`, so that this one does not depend on it.

pub mod etcd;
mod lab;
pub mod peers;
mod program;
pub mod runner;
mod wait;
pub mod workloads;

pub use lab::{Lab, Machine};
pub use launch::wait::{eventually, poll_blocking, until};
pub use program::{ADMIN_CONF, Rudder};
pub use runner::skip;
pub use test_machine::{ADDRESS, image, lan, second, status_of};
pub use wait::block_on;

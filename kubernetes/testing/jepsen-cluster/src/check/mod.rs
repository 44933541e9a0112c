//! The verdicts on a run.
//!
//! | module | promise |
//! |---|---|
//! | [`objects`] | no acknowledged write is lost; histories are linearizable; watches have no gap, repeat or reordering |
//! | [`services`] | no address or node port belongs to two Services |
//! | [`pods`] | no pod of a StatefulSet runs twice |
//! | [`leaders`] | only the holder of a Lease writes as controller or scheduler |
//! | [`resumption`] | writes, controllers and scheduler resume soon after a fault |

pub mod leaders;
pub mod objects;
pub mod pods;
pub mod resumption;
pub mod services;

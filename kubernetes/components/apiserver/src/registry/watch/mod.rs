//! Watches: delivers store events to clients and to in-process informers.
//!
//! ```text
//!  store ──> hub: … 17 18 [19 21 22 25] ──> wakes the readers of each event's topics     hub.rs, dispatch.rs
//!                         ^ floor: all later events are buffered                          log.rs
//!  store ──> history: [5 7 9] [12 17 18] ──> readers below the floor                      history.rs
//! ```
//!
//! Invariants:
//! - A reader gets each event of its [`Topic`] once and in order, or an error. Its only state is a revision.
//! - The hub never waits for a reader, and queues nothing for it.
//! - A reader costs nothing while no event of its topic occurs.

mod changes;
mod dispatch;
mod end;
pub mod event;
mod follow;
mod history;
mod hub;
mod log;
mod pacer;
mod progress;
mod source;
#[cfg(test)]
pub(super) mod tests;
mod topic;

pub use changes::changes;
pub use end::{End, SharedEnds, end_of};
pub use event::{Event, Kind};
pub use follow::WatchReader;
pub use hub::SharedWatch;
pub use progress::reached;
pub use source::Source;
pub use topic::{Topic, is_indexed_by_node, node_of};

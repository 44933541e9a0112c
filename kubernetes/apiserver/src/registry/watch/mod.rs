//! Watches: delivers store events to clients and to in-process informers.

mod changes;
pub mod event;
mod follow;
mod hub;
mod progress;

pub use changes::changes;
pub use event::{Event, Kind};
pub use follow::WatchReader;
pub use hub::SharedWatch;
pub use progress::reached;

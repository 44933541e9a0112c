//! Watches: delivers store events to clients and to in-process informers.

mod changes;
pub mod event;
mod follow;
mod hub;
mod progress;
mod stream;

pub use changes::changes;
pub use event::{Event, Kind};
pub use follow::Follower;
pub use hub::Hub;
pub use progress::reached;
pub use stream::{Start, stream};

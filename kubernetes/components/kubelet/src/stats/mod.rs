//! The resource usage of the node and its pods, for `kubectl top`, monitoring and eviction.
//!
//! [`StatsProvider`] takes a [`Snapshot`]. `summary`, `resource` and `cadvisor` render one for their endpoints.

pub mod cadvisor;
pub mod claims;
mod disk;
mod proc;
mod provider;
pub mod resource;
mod snapshot;
mod summary;

pub use disk::{DiskUsage, disk_usage};
pub use provider::StatsProvider;
pub use snapshot::{PodUsage, Snapshot};
pub use summary::summary;

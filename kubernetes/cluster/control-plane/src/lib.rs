//! A server: its store, its place among the other servers, the cluster's keys, and the components that it leads.
//! The order in which they start and stop is in `rudder/src/server/`.
//!
//! | module | job |
//! |---|---|
//! | [`join`], [`recover`], [`replace_authority`] | the commands that change what the next start is |
//! | [`start`], [`checks`], [`stored_cluster`] | what a start checks against the machine and the store |
//! | [`address`] | when a server moves to another address |
//! | [`components`] | starts the controllers, the scheduler, the add-ons and the server's own node |
//! | [`key_reloader`], [`rotation`] | new keys on a running server; their way through the store |
//! | [`setup`] | the cluster's own objects, and `admin.conf` |
//! | [`api_server`], [`loopback`] | the API server's configuration; clients in its process |
//! | [`election`], [`virtual_ip`] | what only one server does at a time |
//! | [`monitoring`] | the metrics of components without a server of their own |
//! | [`store`] | the embedded store, or an external one |
//! | [`membership`] | how a server is added, listed and taken out |
//! | [`transient`] | the errors that a start or a join waits out |
//! | [`halt`] | why a server stops by itself |

pub mod address;
pub mod api_server;
pub mod checks;
pub mod components;
mod election;
pub mod halt;
pub mod join;
pub mod key_reloader;
pub mod loopback;
pub mod membership;
pub mod monitoring;
#[cfg(feature = "embedded-store")]
pub mod recover;
pub mod replace_authority;
pub mod rotation;
pub mod setup;
pub mod start;
pub mod store;
mod stored_cluster;
pub mod transient;
pub mod virtual_ip;

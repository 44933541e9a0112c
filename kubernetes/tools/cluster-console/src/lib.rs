//! The web console of a cluster: a page, and the HTTP server behind it that `rudder console` runs on loopback.
//!
//! The server is an ordinary API client with the caller's kubeconfig, so the API server authorizes every read. It is no
//! proxy: it answers a fixed set of GET requests, and cannot be made to write, exec or forward.
//!
//! | module | job |
//! |---|---|
//! | [`server`] | routes, and the server's lifetime |
//! | [`access`] | the token, and the checks of `Host` and `Origin` |
//! | [`page`] | the files of `page/`, and those shared with Pintle's console |
//! | [`overview`], [`list`], [`object`], [`history`], [`plot`], [`search`] | the responses |
//! | [`heartbeat`] | whether the API server answers |
//! | [`filter`] | the words and label selectors that a user types |
//! | [`state`] | the settings, and what the responses share |
//! | [`archive`] | the source of versions that the store has compacted |
//! | [`kinds`] | the cluster's kinds, from discovery |
//! | [`tables`], [`row`], [`health`], [`labels`], [`reservation`] | one row for each object, kept current by a watch |
//! | [`findings`] | the survey of `rudder why`, repeated in the background |
//! | [`usage`] | five minutes of CPU and memory, sampled from `metrics.k8s.io` |
//! | [`feeds`] | background tasks that run while the page asks for their data |
//! | [`pod`] | a pod's containers and volumes, as tables |

mod access;
mod archive;
mod error;
mod feeds;
mod filter;
mod findings;
mod health;
mod heartbeat;
mod history;
mod kinds;
mod labels;
mod list;
mod object;
mod overview;
mod page;
mod plot;
mod pod;
mod reservation;
mod response;
mod row;
mod search;
mod server;
mod state;
mod tables;
mod usage;

pub use archive::{Archive, Version};
pub use server::{Server, StartError};
pub use state::Settings;

//! How a worker joins a cluster, with the token that `rudder token` prints on a server, or a [`chosen`] one.
//!
//! ```text
//! token ─> certificate authority ─> address ranges ─────────> client certificate ─> node
//!          `discovery`              ConfigMap cluster-info    TLS bootstrap
//! ```
//!
//! Once the worker has its certificate it needs no token, and it starts even while the API server is unreachable.

pub mod chosen;
mod claim;
pub mod discovery;
pub mod membership;
pub mod retry;
pub mod token;

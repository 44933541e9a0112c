//! What Rudder adds to a cluster through the API. Everything here is an ordinary API client.
//!
//! | module | job |
//! |---|---|
//! | [`remove`] | removes the objects of a disabled part |
//! | [`objects`] | Rudder's RBAC objects, the DNS Service and the StorageClass |
//! | [`manifests`] | applies the files in `--manifests-dir` |
//! | [`metrics_api`] | serves `metrics.k8s.io` |

pub mod manifests;
pub mod metrics_api;
pub mod objects;
pub mod remove;

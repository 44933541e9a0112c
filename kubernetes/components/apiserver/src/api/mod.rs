//! The types that every layer uses: errors, users, request and admission attributes, and access to object fields.

mod aggregate;
mod attributes;
mod conditions;
mod kinds;
pub mod paths;
pub mod pod_references;
mod request;
mod status;
pub mod typed;

pub use self::{
    aggregate::aggregate,
    attributes::{Attributes, Operation},
    conditions::set_condition,
    kinds::type_of,
    request::{PeerAddress, PeerCertificates, RequestInfo, User, Verb},
    status::{Cause, Status, qualified, shortened},
};

/// The Kubernetes release that Rudder implements. The kubelet reports the same.
pub const VERSION: &str = schema::version::GIT_VERSION;

//! Stand-ins for the programs that Rudder calls: plugins, webhooks and token issuers.

pub mod grpc;
pub mod https;
pub mod jwt;

//! The controllers for credentials and permissions: certificates, tokens, service accounts and aggregated roles.

pub mod certificates;
pub mod cluster_roles;
pub mod root_ca;
pub mod service_account;
pub mod tokens;
pub mod trust_bundle;

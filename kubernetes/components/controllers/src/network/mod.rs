//! The controllers for the endpoints and the address ranges of Services.

pub mod endpoints;
pub mod service_cidr;

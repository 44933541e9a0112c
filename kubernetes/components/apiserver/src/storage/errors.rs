//! Converts the store's errors to API errors.
//!
//! This is the only place that decides by the text of a message. Both texts below are part of etcd's wire protocol: the
//! gRPC codes that come with them also stand for other errors.

use client::EtcdError;

use crate::api::Status;

/// etcd's `ErrRequestTooLarge`. API clients receive it verbatim, with no reason.
const ETCD_TOO_LARGE: &str = "etcdserver: request is too large";
/// What etcd's gRPC server says about a message above its own limit.
const GRPC_TOO_LARGE: &str = "message larger than max";

/// Converts a store error to an API error.
pub fn failure(error: client::Error) -> Status {
    match &error {
        client::Error::Etcd(EtcdError::Compacted) | client::Error::WatchCompacted { .. } => expired(),
        client::Error::Timeout | client::Error::Unreachable(_) => {
            Status::timeout("request did not complete within the allotted timeout", 0)
        }
        client::Error::Etcd(EtcdError::RequestTooLarge) | client::Error::TooLarge { .. } => too_large(),
        // gRPC rejects the message before etcd sees it.
        client::Error::Rpc { message, .. } if message.contains(GRPC_TOO_LARGE) => too_large(),
        _ => Status::new(500, "", error.to_string()),
    }
}

pub fn too_large() -> Status {
    Status::new(500, "", ETCD_TOO_LARGE)
}

pub fn expired() -> Status {
    Status::new(410, "Expired", "The resourceVersion for the provided list is too old.")
}

/// The error for a resource version that the store has not reached.
pub fn too_new(requested: i64, newest: i64) -> Status {
    let why = format!("Too large resource version: {requested}, current: {newest}");
    Status::timeout(&why, 1).cause("ResourceVersionTooLarge", "", "Too large resource version")
}

/// Whether the store rejected a write for its size.
pub(crate) fn is_too_large(status: &Status) -> bool {
    status.message == ETCD_TOO_LARGE
}

/// Whether a request failed because the store elected another leader.
pub(crate) fn is_leader_change(status: &Status) -> bool {
    let errors = [EtcdError::LeaderChanged, EtcdError::NoLeader, EtcdError::Timeout];
    errors.iter().any(|error| status.message.starts_with(&error.to_string()))
}

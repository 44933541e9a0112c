//! The hook through which custom resources with a conversion webhook are read and written.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::api::Status;

/// Converts values between one served version and the storage version.
pub trait Converter: Debug + Send + Sync {
    fn to_storage_version(&self, value: Bytes) -> BoxFuture<'_, Result<Bytes, Status>>;

    fn to_served_version(&self, values: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Bytes>, Status>>;

    /// Whether a value is stored in a version other than the current storage version.
    fn is_outdated(&self, value: &[u8]) -> bool;
}

//! Why an operation failed.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize};

use crate::storage::Id;

/// Why an operation failed.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    #[error("the repository does not exist")]
    NoRepository,
    #[error("the repository exists already")]
    Exists,
    #[error("the password does not open the repository")]
    WrongPassword,
    #[error("the master key does not open the repository")]
    WrongKey,
    #[error("the repository has no snapshot {0}")]
    NoSnapshot(Id),
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    #[error("the changed files could not be captured within {0:?}")]
    CaptureTimedOut(Duration),
    /// The error of the [`Storage`](crate::Storage), unchanged.
    #[error("{0}")]
    #[serde(skip)]
    Storage(io::Error),
    /// The worker did not start, or ended without an answer.
    #[error("the backup process failed: {0}")]
    Worker(String),
    /// Anything else, such as a file that cannot be read or written.
    #[error("{0}")]
    Failed(String),
}

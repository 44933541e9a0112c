//! Deletes entries of the kernel's connection tracking table.

use super::exec;
use crate::Error;

/// Whether any tracked connection matches these options of `conntrack`.
pub async fn exists(filter: &[&str]) -> Result<bool, Error> {
    Ok(!exec::run("conntrack", &[&["-L"], filter].concat(), "").await?.trim().is_empty())
}

/// Deletes the tracked connections that match. It is not an error if there are none.
pub async fn delete(filter: &[&str]) -> Result<(), Error> {
    match exec::run("conntrack", &[&["-D"], filter].concat(), "").await {
        // `conntrack` has the same exit status for a failure and for having found nothing.
        Err(Error::Refused { .. }) if matches!(exists(filter).await, Ok(false)) => Ok(()),
        other => other.map(drop),
    }
}

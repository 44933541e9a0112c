//! The copy of a series in a bucket.
//!
//! | module | job |
//! |---|---|
//! | [`uploaded`] | how a series is stored in a bucket, and its download |
//! | [`verify`] | reads all of a series in little disk space |
//! | [`mirror`] | the upload, which only adds |
//! | [`expiry`] | what is old enough to be deleted |

mod expiry;
pub(crate) mod mirror;
pub(crate) mod uploaded;
pub(crate) mod verify;

pub use self::expiry::Retention;

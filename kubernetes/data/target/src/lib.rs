//! Where backups are kept: a directory or a bucket, the series and keys in it, and the settings that name it.
//!
//! | module | job |
//! |---|---|
//! | [`place`], [`source`], [`moment`] | a directory or a bucket; those that a command reads; the moment that it asks for |
//! | [`s3`] | the client of a bucket |
//! | [`target`], [`directory`] | the directory or bucket with the volumes' repositories |
//! | [`series`], [`keys`] | the backups of one store on one server; the saved `pki` directory |
//! | [`exposure`], [`exposure_check`] | which places get no keys without a passphrase |
//! | [`recorded_target`] | the backup settings that this machine's server uses |
//! | [`original_target`] | the places that a trial only reads |
//! | [`pause`] | the messages of a possible clone |
//! | [`settings_file`] | reads the passphrase and the credentials, whose disk may hang |
//! | `testing` | with the feature of that name: an S3 server in memory, and fixtures |

pub mod directory;
pub mod exposure;
pub mod exposure_check;
pub mod keys;
pub mod moment;
pub mod original_target;
pub mod pause;
pub mod place;
pub mod recorded_target;
pub mod s3;
pub mod series;
pub mod settings_file;
pub mod source;
mod target;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use self::target::{MOVES, Target};

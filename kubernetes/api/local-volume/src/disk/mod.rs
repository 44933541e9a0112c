//! A volume's directories in one root, and the record that says which generation each of them is.
//!
//! | file | job |
//! |---|---|
//! | `scan` | reads both, and matches them |
//! | `change` | mounts, seals, installs, retires and deletes |
//! | `replica` | adds and drops the copies of a replicated volume |
//!
//! Each step is one rename or one replacement of the record. A directory is known by its [`Stamp`](crate::held::Stamp),
//! so it stays the same generation if a crash comes between the two, or if something else renames it.

mod change;
mod replica;
mod scan;

use std::{io, path::Path};

use serde::{Deserialize, Serialize};

pub use self::{change::Source, scan::entries};
use crate::{
    generation::{Generation, Located},
    held::{Membership, Stat},
    layout::Entry,
};

/// The file system below one root. Names are relative to that, and all changes are durable when they return.
pub trait Files {
    fn root(&self) -> &Path;
    /// In seconds since the epoch.
    fn now(&self) -> u64;
    /// The names in the root, given as "", or in a directory of it. Empty if that is missing.
    fn list(&self, directory: &str) -> io::Result<Vec<String>>;
    /// `None` if it is missing.
    fn stat(&self, name: &str) -> io::Result<Option<Stat>>;
    /// `None` if the file is missing.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>>;
    /// Replaces or creates the file in one step.
    fn write(&self, name: &str, content: &[u8]) -> io::Result<()>;
    fn remove_file(&self, name: &str) -> io::Result<()>;
    /// Creates a directory in which any user may write.
    fn create(&self, name: &str) -> io::Result<()>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
}

/// One volume in one root. The caller keeps other changes to that volume away while this exists.
pub struct Disk<'a> {
    files: &'a dyn Files,
    volume: &'a str,
    node: &'a str,
    /// Oldest first.
    slots: Vec<Slot>,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    generations: Vec<Recorded>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Recorded {
    #[serde(flatten)]
    generation: Generation,
    /// The successor for which it was left. It stays when the data is removed.
    #[serde(rename = "sealedFor", default, skip_serializing_if = "Option::is_none")]
    seal: Option<Located>,
    /// Its directory, as it was last seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seen: Option<Seen>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    membership: Option<Membership>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Seen {
    name: String,
    #[serde(flatten)]
    stat: Stat,
}

/// A generation that the record or the root has.
#[derive(Clone, Debug)]
struct Slot {
    record: Recorded,
    /// False for a directory that the record does not have.
    is_recorded: bool,
    directory: Option<(Entry, Stat)>,
}

//! A repository's files, and where they are kept.

use std::{fmt, io, ops::Range, str::FromStr};

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// No larger file is written or read. Most have about 8 MiB; only a directory's listing, at about 50 bytes for each
/// entry and 35 for each MiB in its files, makes a larger one.
pub const MAX_FILE_BYTES: usize = 128 << 20;

/// Names a repository or one of its files. As text and in JSON, it is 64 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Id(pub(crate) rustic_core::Id);

impl Id {
    /// The SHA-256 of `content`, which is the name of every file but the config.
    pub fn of(content: &[u8]) -> Self {
        Self(rustic_core::Id::new(Sha256::digest(content).into()))
    }

    /// rustic shows the bytes only as text.
    pub(crate) fn to_bytes(self) -> [u8; 32] {
        let hex = self.0.to_hex();
        let digits = hex.as_bytes();
        let value = |digit: u8| char::from(digit).to_digit(16).expect("an id has hexadecimal digits") as u8;
        std::array::from_fn(|byte| value(digits[2 * byte]) << 4 | value(digits[2 * byte + 1]))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.to_hex())
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A text that is no [`Id`].
#[derive(Debug, thiserror::Error)]
#[error("an id has 64 hexadecimal digits")]
pub struct InvalidId;

impl FromStr for Id {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        text.parse().map(Self).map_err(|_| InvalidId)
    }
}

/// The kinds of files in restic's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileKind {
    /// There is one, with the id `Id::default()`.
    Config,
    Key,
    Snapshot,
    Index,
    Pack,
}

impl FileKind {
    pub const ALL: [Self; 5] = [Self::Config, Self::Key, Self::Snapshot, Self::Index, Self::Pack];

    /// The directory of this kind in the repository; for the config, its file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Key => "keys",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
        }
    }

    /// The inverse of [`name`](Self::name).
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// A file's path in the repository: `config`, `index/ID` or `data/2-DIGITS/ID`.
    pub fn path(self, id: Id) -> String {
        match self {
            Self::Config => self.name().to_owned(),
            Self::Pack => format!("{}/{id:.2}/{id}", self.name()),
            _ => format!("{}/{id}", self.name()),
        }
    }
}

/// The files of one repository. An operation makes up to four calls at a time.
///
/// The first error ends the operation with [`Error::Storage`](crate::Error::Storage), so retries and timeouts belong
/// here. The exception is `NotFound` from `read`, which must mean that the file does not exist.
///
/// A backup lists and reads all kinds but keys, and writes packs, indexes and one snapshot. A restore only lists and
/// reads. Neither removes a file.
pub trait Storage: Send + Sync + 'static {
    /// The files of a kind with their sizes, in any order; none if the repository does not exist.
    fn list(&self, kind: FileKind) -> BoxFuture<'_, io::Result<Vec<(Id, u64)>>>;

    /// A whole file, or exactly the bytes of `range`.
    fn read(&self, kind: FileKind, id: Id, range: Option<Range<u64>>) -> BoxFuture<'_, io::Result<Bytes>>;

    /// Stores a new file, atomically and durably. If a config exists, it should fail with `AlreadyExists`.
    fn write(&self, kind: FileKind, id: Id, content: Bytes) -> BoxFuture<'_, io::Result<()>>;

    /// Removes a file. It is no error if there is none.
    fn remove(&self, kind: FileKind, id: Id) -> BoxFuture<'_, io::Result<()>>;
}

//! The names in a *root*, which is the parent directory of local-path volumes.
//!
//! ```text
//! pvc-UID                                    the generation in use, at the volume's path
//! pvc-UID.before-restore-TIME                one that is set aside, until a person removes it
//! .trash/pvc-UID.TIME.SECONDS[.superseded]   that of a deleted claim, or one that a move has copied in full
//! .trash/removing.pvc-UID.…                  one that is being deleted
//! generations/pvc-UID.json                   the record of which generation each of those is
//! .backup/tmp.NODE.RANDOM/data               a download in progress
//! ```
//!
//! The records are not hidden, so that `cp -a ROOT/* NEW` takes them along.

use std::path::{Component, Path};

use serde::{Deserialize, Serialize};

/// Where the default storage class keeps its volumes.
pub const DEFAULT_ROOT: &str = "/var/lib/rudder/volumes";
pub const TRASH: &str = ".trash";
pub const RECORDS: &str = "generations";
pub const WORKSPACE: &str = ".backup";
const ASIDE: &str = "before-restore-";
const REMOVING: &str = "removing.";
const SUPERSEDED: &str = "superseded";

/// What the name of a volume's directory says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Spot {
    /// At the volume's path.
    Path,
    /// `time` is in seconds since the epoch. `is_former` says that the volume went on with another directory.
    Trash {
        time: u64,
        seconds: u64,
        is_former: bool,
    },
    Aside,
    /// It may be incomplete already.
    Removing,
}

/// A directory of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Relative to the root.
    pub name: String,
    pub volume: String,
    pub spot: Spot,
}

impl Entry {
    /// `None` for any name that Rudder does not give.
    pub fn parse(name: &str) -> Option<Self> {
        let in_trash = name.strip_prefix(TRASH).and_then(|rest| rest.strip_prefix('/'));
        let removing = in_trash.and_then(|rest| rest.strip_prefix(REMOVING));
        let parts: Vec<&str> = removing.or(in_trash).unwrap_or(name).split('.').collect();
        let spot = match (in_trash, &parts[1..]) {
            (None, []) => Spot::Path,
            (None, [suffix]) if suffix.starts_with(ASIDE) => Spot::Aside,
            (Some(_), [time, seconds] | [time, seconds, SUPERSEDED | "replaced"]) => {
                let (time, seconds) = time.parse().ok().zip(seconds.parse().ok())?;
                removing.map_or(Spot::Trash { time, seconds, is_former: parts.len() > 3 }, |_| Spot::Removing)
            }
            _ => return None,
        };
        is_volume_name(parts[0]).then(|| Self { name: name.to_owned(), volume: parts[0].to_owned(), spot })
    }

    /// The name under which an entry of the trash is deleted.
    pub fn removing_name(&self) -> String {
        if self.spot == Spot::Removing {
            self.name.clone()
        } else {
            self.name.replacen('/', &format!("/{REMOVING}"), 1)
        }
    }
}

/// `time` is in seconds since the epoch.
pub(crate) fn aside_name(volume: &str, time: u64) -> String {
    format!("{volume}.{ASIDE}{}", format_time(time).replace(['-', ':'], ""))
}

pub(crate) fn trash_name(volume: &str, time: u64, seconds: u64) -> String {
    format!("{TRASH}/{volume}.{time}.{seconds}.{SUPERSEDED}")
}

pub fn record_name(volume: &str) -> String {
    format!("{RECORDS}/{volume}.json")
}

/// The volume whose record has this file name.
pub fn volume_of_record(file_name: &str) -> Option<&str> {
    file_name.strip_suffix(".json").filter(|volume| is_volume_name(volume))
}

pub(crate) fn format_time(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| schema::time::Time::from_unix_timestamp(seconds).ok());
    time.map_or_else(|| seconds.to_string(), schema::time::format)
}

fn is_volume_name(name: &str) -> bool {
    let is_uid = |uid: &str| !uid.is_empty() && uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    name.strip_prefix("pvc-").is_some_and(is_uid)
}

/// Whether the name ends in a UUID, as that of every volume does which no person has named.
pub fn is_generated(volume: &str) -> bool {
    let uid = volume.strip_prefix("pvc-").unwrap_or_default();
    uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && uid.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit())
}

/// Whether the path is absolute, below `/`, and without `..`.
pub fn is_root(path: &Path) -> bool {
    path.is_absolute() && path.parent().is_some() && path.components().all(|part| part != Component::ParentDir)
}

/// The root of `directory`, if that can be the path of this volume.
pub fn root_of<'a>(volume: &str, directory: &'a Path) -> Option<&'a Path> {
    let is_named = is_volume_name(volume) && directory.file_name()? == volume;
    directory.parent().filter(|root| is_named && is_root(root))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_all_releases_are_parsed_and_no_others() {
        let trash = |is_former| Some(Spot::Trash { time: 7, seconds: 60, is_former });
        for (name, spot) in [
            ("pvc-1", Some(Spot::Path)),
            ("pvc-1.before-restore-20270102T120000Z+", Some(Spot::Aside)),
            (&aside_name("pvc-1", 7), Some(Spot::Aside)),
            (".trash/pvc-1.7.60", trash(false)),
            (".trash/pvc-1.7.60.replaced", trash(true)),
            (&trash_name("pvc-1", 7, 60), trash(true)),
            (".trash/removing.pvc-1.7.60", Some(Spot::Removing)),
            ("pvc-1.old", None),
            ("pvc-1.7.60", None),
            ("pvc-1_shop_data", None),
            ("pvc-", None),
            (".trash/pvc-1", None),
            (".trash/pvc-1.tar.gz", None),
            (".trash/photos.7.60", None),
        ] {
            assert_eq!(Entry::parse(name).map(|entry| entry.spot), spot, "{name}");
        }
        let removing = Entry::parse(".trash/pvc-1.7.60").unwrap().removing_name();
        assert_eq!(Entry::parse(&removing).unwrap().removing_name(), ".trash/removing.pvc-1.7.60");
    }

    #[test]
    fn only_the_directory_of_a_volume_has_a_root() {
        let root = |name, directory: &'static str| root_of(name, Path::new(directory));
        assert_eq!(root("pvc-1-a", "/srv/volumes/pvc-1-a"), Some(Path::new("/srv/volumes")));
        for directory in ["/etc", "/", "/pvc-1", "srv/pvc-1", "/srv/pvc-2", "/srv/../pvc-1", "/srv/pvc-1/..", ""] {
            assert_eq!(root("pvc-1", directory), None, "{directory}");
        }
        for (name, directory) in [("pki", "/srv/pki"), ("pvc-", "/srv/pvc-"), ("pvc-1.2.3", "/srv/.trash/pvc-1.2.3")] {
            assert_eq!(root(name, directory), None, "{directory}");
        }
    }
}

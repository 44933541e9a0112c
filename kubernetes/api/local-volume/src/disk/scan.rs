//! Reads a volume's record and directories, and matches them. It writes nothing, so the volumes of earlier releases need
//! no conversion: a directory without a record has a derived id, which its first record keeps.

use std::{cmp::Reverse, io};

use super::{Disk, Files, Record, Recorded, Seen, Slot};
use crate::{
    generation::{Generation, Id},
    held::{Data, Held, Stat},
    layout::{Entry, Spot, TRASH, record_name},
};

/// The directories of all volumes in a root.
pub fn entries(files: &dyn Files) -> io::Result<Vec<Entry>> {
    let trashed = files.list(TRASH)?.into_iter().map(|name| format!("{TRASH}/{name}"));
    Ok(files.list("")?.into_iter().chain(trashed).filter_map(|name| Entry::parse(&name)).collect())
}

impl<'a> Disk<'a> {
    pub fn open(files: &'a dyn Files, volume: &'a str, node: &'a str) -> io::Result<Self> {
        Self::among(&entries(files)?, files, volume, node)
    }

    /// Like [`Self::open`], with the [`entries`] that the caller has listed.
    pub fn among(all: &[Entry], files: &'a dyn Files, volume: &'a str, node: &'a str) -> io::Result<Self> {
        let name = record_name(volume);
        let record = files.read(&name)?.map(|bytes| serde_json::from_slice::<Record>(&bytes)).transpose();
        let record = record.map_err(|error| {
            let path = files.root().join(&name);
            io::Error::other(format!(
                "{} is damaged ({error}): remove it, then see `rudder volume list`",
                path.display()
            ))
        })?;
        let recorded = record.unwrap_or_default().generations.into_iter();
        let slots = recorded.map(|record| Slot { record, is_recorded: true, directory: None }).collect();
        let mut disk = Self { files, volume, node, slots };

        let mut directories = Vec::new();
        for entry in all.iter().filter(|entry| entry.volume == volume && entry.spot != Spot::Removing) {
            directories.extend(files.stat(&entry.name)?.map(|stat| (entry.clone(), stat)));
        }
        directories.sort_by_key(|(entry, _)| (entry.spot != Spot::Path, Reverse(entry.spot), entry.name.clone()));
        disk.assign(directories);
        Ok(disk)
    }

    fn assign(&mut self, mut directories: Vec<(Entry, Stat)>) {
        let names: Vec<String> = directories.iter().map(|(entry, _)| entry.name.clone()).collect();
        // Without a birth time, an inode number alone may be another directory's after a remount.
        let is_renamed = |seen: &Seen, _: &Entry, stat: &Stat| {
            seen.stat.stamp == stat.stamp && (stat.stamp.born.is_some() || !names.contains(&seen.name))
        };
        let is_unchanged =
            |seen: &Seen, entry: &Entry, stat: &Stat| seen.name == entry.name && seen.stat.stamp == stat.stamp;
        self.claim(&mut directories, is_unchanged, |_, _| true);
        // Release 0.4 restores without touching the record: it moves the directory away, and puts another at the path.
        let volume = self.volume;
        let may_be_replaced = |seen: &Seen, entry: &Entry| {
            seen.name == volume && matches!(entry.spot, Spot::Aside | Spot::Trash { is_former: true, .. })
        };
        let is_moved =
            |seen: &Seen, entry: &Entry, stat: &Stat| !may_be_replaced(seen, entry) && is_renamed(seen, entry, stat);
        self.claim(&mut directories, is_moved, |_, _| true);
        self.claim(&mut directories, |seen, entry, _| seen.name == entry.name, may_be_copy);
        self.claim(&mut directories, is_renamed, |_, _| true);

        let has_path = names.iter().any(|name| name == self.volume);
        let has_successor = self.slots.iter().any(|slot| slot.record.generation.has_ancestors());
        for (entry, stat) in directories {
            let mut generation = Generation::first(self.volume, self.node);
            // An earlier release has put a deleted claim's directory into the trash.
            let is_deleted = !has_path && matches!(entry.spot, Spot::Trash { is_former: false, .. });
            if !(entry.spot == Spot::Path || is_deleted) || has_successor || self.index_of(generation.id).is_some() {
                generation.id = Id::derive(&[self.volume, &entry.name, &format!("{:?}", stat.stamp)]);
            }
            let record = Recorded { generation, seal: None, seen: None, membership: None };
            self.slots.push(Slot { record, is_recorded: false, directory: Some((entry, stat)) });
        }
    }

    /// Gives each directory to the newest generation that `is_candidate`, if that has none yet and `fits`.
    fn claim(
        &mut self,
        directories: &mut Vec<(Entry, Stat)>,
        is_candidate: impl Fn(&Seen, &Entry, &Stat) -> bool,
        fits: impl Fn(&Stat, &Stat) -> bool,
    ) {
        directories.retain(|(entry, stat)| {
            let has = |slot: &&mut Slot| slot.record.seen.as_ref().is_some_and(|seen| is_candidate(seen, entry, stat));
            let is_free = |slot: &&mut Slot| {
                slot.directory.is_none() && slot.record.seen.as_ref().is_some_and(|seen| fits(&seen.stat, stat))
            };
            let Some(slot) = self.slots.iter_mut().rfind(has).filter(is_free) else { return true };
            slot.directory = Some((entry.clone(), *stat));
            false
        });
    }

    pub(super) fn index_of(&self, id: Id) -> Option<usize> {
        self.slots.iter().position(|slot| slot.record.generation.id == id)
    }

    pub fn held(&self) -> Vec<Held> {
        let held = |slot: &Slot| Held {
            generation: slot.record.generation.clone(),
            node: self.node.to_owned(),
            seal: slot.record.seal.clone(),
            data: slot.directory.as_ref().map(|(entry, stat)| Data {
                path: self.files.root().join(&entry.name),
                spot: entry.spot,
                stat: *stat,
                is_recorded: slot.is_recorded,
                is_copy: slot.is_copy(),
                last_write: None,
            }),
            membership: slot.record.membership.clone(),
            is_unmounted: slot.directory.is_none()
                && slot.record.seen.as_ref().is_some_and(|seen| seen.stat.is_mount_point),
        };
        self.slots.iter().map(held).collect()
    }
}

/// Whether another directory under a generation's name is a copy of it. The mount point of a missing disk is none, nor
/// is an empty directory or disk in the place of files.
fn may_be_copy(seen: &Stat, found: &Stat) -> bool {
    (found.is_mount_point || !seen.is_mount_point)
        && found.empty_since.is_none_or(|time| seen.empty_since == Some(time))
}

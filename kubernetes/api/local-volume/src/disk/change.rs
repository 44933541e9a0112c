//! Every change to a volume's directories and record. None overwrites a directory, and only [`Disk::condemn`] leads to
//! the deletion of one.

use std::io;

use tracing::{info, warn};

use super::{Disk, Files, Record, Recorded, Seen, Slot};
use crate::{
    generation::{Generation, Id, Located},
    held::{Directory, Stat},
    layout::{Entry, Spot, aside_name, record_name, trash_name},
    resolve::{Pointer, resolve},
};

/// How many generations without data a record keeps. The ancestry of the later ones still names the others.
const WITHOUT_DATA_MAX: usize = 32;

/// The directory of a generation that is installed.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// The name of a complete directory in the workspace.
    Staged(&'a str),
    Existing(Directory),
    /// For a generation that an earlier attempt has recorded with its directory.
    Installed,
}

impl Disk<'_> {
    /// Creates the directory of a new volume, unless the root has any trace of it. Returns whether it did.
    pub fn create(&mut self) -> io::Result<bool> {
        self.create_with(|files, name| files.create(name))
    }

    /// Like [`Self::create`], with a complete directory in the workspace.
    pub fn create_from(&mut self, staged: &str) -> io::Result<bool> {
        self.create_with(|files, name| files.rename(staged, name))
    }

    pub fn is_vacant(&self) -> bool {
        self.slots.is_empty()
    }

    fn create_with(&mut self, create: impl FnOnce(&dyn Files, &str) -> io::Result<()>) -> io::Result<bool> {
        if !self.is_vacant() {
            return Ok(false);
        }
        create(self.files, self.volume)?;
        *self = Self::open(self.files, self.volume, self.node)?;
        Ok(true)
    }

    /// Puts the generation that pods may mount at the volume's path, and returns it. Call it before each use of that
    /// path. `claim` names the claim as a command takes it.
    pub fn activate(&mut self, pointer: &Pointer, claim: &str) -> io::Result<Generation> {
        let resolution = resolve(pointer, &self.held());
        let current = &resolution.current;
        let Some(index) = resolution.usable().and_then(|held| self.index_of(held.generation.id)) else {
            let absence = if current.node == self.node {
                resolution.missing(&self.files.root().join(self.volume).to_string_lossy())
            } else {
                format!("the claim's data went on as generation {} on node {}", current.generation.id, current.node)
            };
            return Err(io::Error::other(resolution.explain(claim, &absence)));
        };
        // Pods write only under an id that the store has, and that no other directory can have. Otherwise the original of a
        // copy could come back, as from below a mount, and pass for it.
        let slot = &self.slots[index];
        if pointer.is_recorded && (slot.is_copy() || slot.record.seal.is_some() || *current != pointer.to) {
            let path = self.files.root().join(slot.name());
            return Err(io::Error::other(format!("the servers are about to give {} a new generation", path.display())));
        }
        let before = self.slots.clone();
        if self.slots[index].spot() != Some(Spot::Path) {
            self.vacate()?;
        }
        let generation = self.slots[index].record.generation.clone();
        let from = self.slots[index].name();
        self.settle_at_path(index);
        // A full or read-only disk stops no pod. The next start or backup tries again.
        if !self.has_record_of(&before)
            && let Err(error) = self.save()
        {
            warn!(%error, volume = self.volume, "cannot record the generation of a volume");
        }
        if from != self.volume {
            self.files.rename(&from, self.volume)?;
        }
        Ok(generation)
    }

    /// Like [`Self::activate`]. The last backup of a move names its `successor`, for which an earlier attempt may have
    /// sealed the generation already.
    pub fn activate_for_backup(
        &mut self,
        pointer: &Pointer,
        successor: Option<Id>,
        claim: &str,
    ) -> io::Result<Generation> {
        let at_path = self.at_path().map(|index| &self.slots[index].record);
        match at_path.filter(|own| own.seal.as_ref().is_some_and(|seal| Some(seal.generation.id) == successor)) {
            Some(sealed) => Ok(sealed.generation.clone()),
            None => self.activate(pointer, claim),
        }
    }

    /// Seals the current generation. Returns the successor, with that generation in its ancestry.
    pub fn seal(&mut self, pointer: &Pointer, mut successor: Located, is_copied: bool) -> Generation {
        let mut seals = self.slots.iter().filter_map(|slot| slot.record.seal.as_ref());
        if let Some(earlier) = seals.find(|seal| seal.generation.id == successor.generation.id) {
            return earlier.generation.clone();
        }
        let current = resolve(pointer, &self.held()).current;
        if is_copied {
            successor.generation.inherit(&current.generation);
        }
        successor.generation.replace(&current.generation);
        if let Some(index) = self.index_of(current.generation.id).filter(|_| current.node == self.node) {
            self.set_seal(index, &successor);
            // A volume must be able to leave a full or read-only disk. `retire` tries again.
            if let Err(error) = self.save() {
                warn!(%error, volume = self.volume, "cannot seal the generation that a volume leaves");
            }
        }
        successor.generation
    }

    /// Whether the root has the data of this generation.
    pub fn has(&self, id: Id) -> bool {
        self.index_of(id).is_some_and(|index| self.slots[index].directory.is_some())
    }

    /// Fails unless an [`Action::Install`](crate::task::Action::Install) with these fields may go on.
    pub fn check_install(
        &self,
        pointer: &Pointer,
        id: Id,
        source: Source,
        displaces: bool,
        is_automatic: bool,
    ) -> io::Result<()> {
        let refuse =
            |why: &str| Err(io::Error::other(format!("{}: {why}", self.files.root().join(self.volume).display())));
        let is_source = |other: Id| matches!(source, Source::Existing(chosen) if chosen.generation == other);
        let in_the_way = self.at_path().filter(|index| !is_source(self.slots[*index].record.generation.id));
        if self.slots.iter().any(|slot| slot.record.generation.supersedes(id)) {
            refuse("a later generation has taken its place")
        } else if self.has(id) {
            Ok(())
        } else if is_automatic && matches!(source, Source::Staged(_)) && resolve(pointer, &self.held()).found.is_some()
        {
            refuse("the claim's data is back")
        } else if in_the_way.is_some() && !displaces {
            refuse("another directory has appeared there")
        } else {
            Ok(())
        }
    }

    /// Puts a new generation at the volume's path, and sets aside what is there. Returns the generation, with all that
    /// the root has in its ancestry. A repeated call ignores `source`.
    pub fn install(&mut self, pointer: &Pointer, mut generation: Generation, source: Source) -> io::Result<Generation> {
        let id = generation.id;
        let (index, from) = match (self.index_of(id).filter(|_| self.has(id)), source) {
            (Some(index), _) => (index, self.slots[index].name()),
            (None, source) => {
                // An interrupted attempt may have recorded it without its directory.
                self.slots.retain(|slot| slot.record.generation.id != id);
                let current = self.index_of(resolve(pointer, &self.held()).current.generation.id);
                let (origin, directory) = self.directory_of(source)?;
                origin.into_iter().for_each(|origin| generation.inherit(&self.slots[origin].record.generation));
                for Recorded { generation: own, seal, .. } in self.slots.iter().map(|slot| &slot.record) {
                    generation.replace(own);
                    seal.iter().for_each(|seal| generation.replace(&seal.generation));
                }
                let successor = Located { generation: generation.clone(), node: self.node.to_owned() };
                let displaced = self.at_path().filter(|index| self.slots[*index].record.seal.is_none());
                current.into_iter().chain(displaced).for_each(|index| self.set_seal(index, &successor));
                let from = directory.0.name.clone();
                let index = match origin {
                    Some(origin) => self.relabel(origin, generation),
                    None => self.add(generation, directory),
                };
                (index, from)
            }
        };
        let generation = self.slots[index].record.generation.clone();
        if from != self.volume {
            self.vacate()?;
        }
        self.settle_at_path(index);
        self.save()?;
        if from != self.volume {
            self.files.rename(&from, self.volume)?;
        }
        Ok(generation)
    }

    /// Seals a generation that the pointer supersedes. On another node than the pointer's it also leaves the volume's
    /// path: for the trash with `trash_seconds`, and otherwise it is set aside.
    pub fn retire(&mut self, pointer: &Pointer, id: Id, trash_seconds: Option<u64>) -> io::Result<()> {
        let Some(index) = self.index_of(id).filter(|_| pointer.to.generation.supersedes(id)) else { return Ok(()) };
        if self.slots[index].record.seal.is_none() {
            self.set_seal(index, &pointer.to);
        }
        // The seal comes first if it can. On a full disk, only the trash may make room for it.
        let sealed = self.save();
        let slot = &self.slots[index];
        let can_move = pointer.to.node != self.node && !slot.is_mount_point();
        match (slot.spot(), trash_seconds) {
            (Some(Spot::Path), _) | (Some(Spot::Aside), Some(_)) if can_move => self.move_away(index, trash_seconds)?,
            _ => return sealed,
        }
        self.save()
    }

    /// Hands a generation to the trash, for deletion at once. Only a person asks for that.
    pub fn discard(&mut self, id: Id) -> io::Result<()> {
        let index = self.index_of(id).filter(|_| self.has(id)).ok_or_else(|| lacks(id))?;
        self.move_away(index, Some(0))?;
        // The stamp tells the directory's generation until there is room for the record.
        let _ = self.save();
        Ok(())
    }

    /// Takes an entry of the trash beyond recall, for the caller to delete under its [`Entry::removing_name`]. Returns
    /// false if it has left the trash.
    pub fn condemn(&mut self, entry: &Entry) -> io::Result<bool> {
        let is_trashed = |slot: &Slot| matches!(slot.spot(), Some(Spot::Trash { .. })) && slot.name() == entry.name;
        let Some(index) = self.slots.iter().position(is_trashed) else { return Ok(false) };
        self.files.rename(&entry.name, &entry.removing_name())?;
        let slot = &mut self.slots[index];
        slot.directory = None;
        slot.record.seen = None;
        slot.record.membership = None;
        // A seal or a membership must outlast its data, to tell a cluster that is rolled back where the volume has gone.
        let is_over = slot.record.seal.is_none()
            && self.slots.iter().all(|slot| slot.directory.is_none() && slot.record.membership.is_none());
        let recorded = if is_over { self.files.remove_file(&record_name(self.volume)) } else { self.save() };
        // The disk may be full until the caller has deleted the entry.
        if let Err(error) = recorded {
            warn!(%error, volume = self.volume, "cannot record that a generation is deleted");
        }
        Ok(true)
    }

    /// Records the present names of the directories, so that a copy of the disk can be matched too. `is_own` says that
    /// the directory at the volume's path is known to be this node's volume, also if it has no record.
    pub fn refresh(&mut self, is_own: bool) -> io::Result<()> {
        let before = self.slots.clone();
        let first = Generation::first(self.volume, self.node).id;
        for slot in &mut self.slots {
            let is_at_path = slot.spot() == Some(Spot::Path);
            let is_current = match &slot.record.seen {
                Some(_) => !is_at_path || !slot.is_copy(),
                None => is_own && is_at_path && slot.record.generation.id == first,
            };
            if is_current {
                slot.record_directory();
            }
        }
        if self.has_record_of(&before) { Ok(()) } else { self.save() }
    }

    fn at_path(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.spot() == Some(Spot::Path))
    }

    /// Also returns the index of the generation that has it.
    fn directory_of(&self, source: Source) -> io::Result<(Option<usize>, (Entry, Stat))> {
        match source {
            Source::Existing(Directory { generation, stamp }) => {
                let index = self.index_of(generation).ok_or_else(|| lacks(generation))?;
                let directory = self.slots[index].directory.clone().filter(|(_, stat)| stat.stamp == stamp);
                Ok((Some(index), directory.ok_or_else(|| lacks(generation))?))
            }
            Source::Installed => Err(io::Error::other("the new generation has vanished")),
            Source::Staged(name) => {
                let stat = self.files.stat(name)?.ok_or_else(|| io::Error::other("the download has vanished"))?;
                Ok((None, (Entry { name: name.to_owned(), volume: self.volume.to_owned(), spot: Spot::Aside }, stat)))
            }
        }
    }

    pub(super) fn add(&mut self, generation: Generation, directory: (Entry, Stat)) -> usize {
        let record = Recorded { generation, seal: None, seen: None, membership: None };
        self.slots.push(Slot { record, is_recorded: true, directory: Some(directory) });
        self.slots.len() - 1
    }

    /// Gives a generation's directory to its successor, and returns the index of that.
    fn relabel(&mut self, index: usize, next: Generation) -> usize {
        self.set_seal(index, &Located { generation: next.clone(), node: self.node.to_owned() });
        let slot = &mut self.slots[index];
        let directory = slot.directory.take().expect("only a generation with data is continued");
        slot.record.seen.take_if(|seen| seen.stat.stamp == directory.1.stamp);
        let membership = slot.record.membership.clone();
        let added = self.add(next, directory);
        self.slots[added].record.membership = membership;
        added
    }

    fn set_seal(&mut self, index: usize, successor: &Located) {
        let slot = &mut self.slots[index];
        slot.record.seal = Some(successor.clone());
        if !slot.is_recorded {
            slot.record_directory();
        }
    }

    /// Records a directory as the one at the volume's path, before it is renamed. It becomes the newest generation.
    fn settle_at_path(&mut self, index: usize) {
        let mut slot = self.slots.remove(index);
        if let Some((entry, _)) = &mut slot.directory {
            *entry = Entry { name: self.volume.to_owned(), volume: self.volume.to_owned(), spot: Spot::Path };
        }
        slot.record_directory();
        self.slots.push(slot);
    }

    fn vacate(&mut self) -> io::Result<()> {
        self.at_path().map_or(Ok(()), |index| self.move_away(index, None))
    }

    pub(super) fn move_away(&mut self, index: usize, trash_seconds: Option<u64>) -> io::Result<()> {
        let from = self.slots[index].name();
        if self.slots[index].is_mount_point() {
            let path = self.files.root().join(&from);
            return Err(io::Error::other(format!("a disk is mounted on {}: unmount it first", path.display())));
        }
        let name_at =
            |time| trash_seconds.map_or_else(|| aside_name(self.volume, time), |s| trash_name(self.volume, time, s));
        let is_free = |name: &String| self.slots.iter().all(|slot| slot.name() != *name);
        let to = (self.files.now()..).map(name_at).find(is_free).expect("there are more times than directories");
        self.files.rename(&from, &to)?;
        info!(path = %self.files.root().join(&to).display(), "moved a former generation of a volume");
        let slot = &mut self.slots[index];
        if let Some((entry, _)) = &mut slot.directory {
            *entry = Entry::parse(&to).expect("the layout parses its own names");
        }
        slot.record_directory();
        Ok(())
    }

    /// Whether the record is the same as with these slots, but for the order.
    fn has_record_of(&self, slots: &[Slot]) -> bool {
        slots.len() == self.slots.len()
            && self.slots.iter().all(|own| slots.iter().any(|slot| slot.record == own.record))
    }

    /// Writes the record. Even one without a generation shows that the volume is Rudder's.
    pub fn save(&self) -> io::Result<()> {
        let mut excess =
            self.slots.iter().filter(|slot| slot.directory.is_none()).count().saturating_sub(WITHOUT_DATA_MAX);
        let mut generations = Vec::new();
        for slot in self.slots.iter().filter(|slot| slot.is_recorded) {
            if slot.directory.is_none() && excess > 0 {
                excess -= 1;
            } else {
                generations.push(slot.record.clone());
            }
        }
        self.files.write(&record_name(self.volume), &serde_json::to_vec(&Record { generations })?)
    }
}

fn lacks(id: Id) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("the node has no data of generation {id}"))
}

impl Slot {
    pub(super) fn spot(&self) -> Option<Spot> {
        self.directory.as_ref().map(|(entry, _)| entry.spot)
    }

    /// Empty without a directory.
    fn name(&self) -> String {
        self.directory.as_ref().map(|(entry, _)| entry.name.clone()).unwrap_or_default()
    }

    /// Whether its directory is another than the recorded one.
    pub(super) fn is_copy(&self) -> bool {
        let both = self.record.seen.as_ref().zip(self.directory.as_ref());
        both.is_some_and(|(seen, (_, stat))| seen.stat.stamp != stat.stamp)
    }

    fn is_mount_point(&self) -> bool {
        self.directory.as_ref().is_some_and(|(_, stat)| stat.is_mount_point)
    }

    pub(super) fn record_directory(&mut self) {
        if let Some((entry, stat)) = &self.directory {
            self.record.seen = Some(Seen { name: entry.name.clone(), stat: *stat });
            self.is_recorded = true;
        }
    }
}

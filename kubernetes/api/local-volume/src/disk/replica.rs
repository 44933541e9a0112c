//! The changes that the [copies](crate::replicas) of a replicated volume need. Both are the same generation.

use std::io;

use tracing::warn;

use super::{Disk, Source};
use crate::{
    generation::{Generation, Id},
    held::{Directory, Held, Membership, Stamp},
    layout::Spot,
    resolve::Pointer,
};

impl Disk<'_> {
    fn index_of_stamp(&self, stamp: Stamp) -> Option<usize> {
        self.slots.iter().position(|slot| slot.directory.as_ref().is_some_and(|(_, stat)| stat.stamp == stamp))
    }

    /// The directory with this stamp. If the volume's generation has been renewed, the directory gets the new id too.
    pub fn find_copy(&mut self, pointer: &Pointer, stamp: Stamp) -> io::Result<Option<Held>> {
        let Some(index) = self.index_of_stamp(stamp) else { return Ok(None) };
        let record = &self.slots[index].record;
        let current = &pointer.to.generation;
        if record.seal.is_none() && current.continues.contains(&record.generation.id) {
            let source = Source::Existing(Directory { generation: record.generation.id, stamp });
            self.install(pointer, current.clone(), source)?;
        }
        Ok(self.index_of_stamp(stamp).map(|index| self.held().swap_remove(index)))
    }

    /// Puts a new copy at the volume's path. Any earlier one of this generation goes to the trash.
    pub fn add_copy(&mut self, pointer: &Pointer, staged: &str, trash_seconds: u64) -> io::Result<Stamp> {
        let generation = &pointer.to.generation;
        let stamp_of = |disk: &Self| Some(disk.slots[disk.index_of(generation.id)?].directory.as_ref()?.1.stamp);
        if let Some(earlier) = stamp_of(self) {
            self.drop_copy(earlier, None, Some(trash_seconds))?;
        }
        self.install(pointer, generation.clone(), Source::Staged(staged))?;
        stamp_of(self).ok_or_else(|| io::Error::other("the new copy has vanished"))
    }

    /// Moves a copy to the trash, or sets it aside without `trash_seconds`. It gets an id of its own, since it is no
    /// longer the generation. That keeps `membership`, which tells a store that is rolled back where the copies are now.
    pub fn drop_copy(
        &mut self,
        stamp: Stamp,
        membership: Option<&Membership>,
        trash_seconds: Option<u64>,
    ) -> io::Result<()> {
        let Some(index) = self.index_of_stamp(stamp) else { return Ok(()) };
        let id = Id::derive(&[self.volume, self.node, &format!("{stamp:?}")]);
        let slot = &mut self.slots[index];
        if slot.record.generation.id == id {
            return Ok(());
        }
        slot.record.membership = membership.or(slot.record.membership.as_ref()).cloned();
        if slot.spot() == Some(Spot::Path) {
            self.move_away(index, trash_seconds)?;
        }
        let slot = &mut self.slots[index];
        slot.record.seen = None;
        slot.is_recorded = true;
        let directory = slot.directory.take().expect("it was found by its directory");
        let dropped = self.add(Generation { id, ..Generation::default() }, directory);
        self.slots[dropped].record_directory();
        self.save()
    }

    /// Records the epoch that a copy is about to act on. Only a change of the members must succeed, so that a full disk
    /// keeps no volume from going on.
    pub fn record_membership(&mut self, stamp: Stamp, membership: &Membership) -> io::Result<()> {
        let Some(index) = self.index_of_stamp(stamp) else { return Ok(()) };
        let slot = &mut self.slots[index];
        let former = slot.record.membership.replace(membership.clone());
        if former.as_ref() == Some(membership) {
            return Ok(());
        }
        match self.save() {
            Err(error) if former.is_some_and(|former| former.members == membership.members) => {
                warn!(%error, volume = self.volume, "cannot record the epoch of a replicated volume");
                Ok(())
            }
            saved => saved,
        }
    }
}

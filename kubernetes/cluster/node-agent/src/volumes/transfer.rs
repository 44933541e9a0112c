//! The tasks that seal, install and retire a generation. [`local_volume::disk`] makes the changes. This file waits for
//! pods, and uploads and downloads.

use kubelet::{LocalVolume, Scratch};
use local_volume::{
    disk::Source,
    generation::{Generation, Id, Located},
    task::{Content, Outcome},
};
use restic::OnDamage;

use super::{protocol::Task, task::Runner};

impl Runner {
    /// No pod may have the volume.
    pub(super) async fn seal(
        &self,
        task: &Task,
        volume: &LocalVolume,
        successor: &Located,
        is_copied: bool,
    ) -> anyhow::Result<Outcome> {
        let mut backup = None;
        if is_copied {
            match self.back_up_alone(task, true).await {
                Outcome::BackedUp(last) => backup = Some(last),
                failed => return Ok(failed),
            }
        }
        let pointer = task.pointer_on(volume.node());
        let successor = successor.clone();
        let successor = volume.with_disk(move |disk| Ok(disk.seal(&pointer, successor.clone(), is_copied))).await?;
        Ok(Outcome::Sealed { successor, backup })
    }

    pub(super) async fn install(
        &self,
        task: &Task,
        volume: &LocalVolume,
        generation: &Generation,
        content: &Content,
        displaces: bool,
        is_automatic: bool,
    ) -> anyhow::Result<Outcome> {
        let id = generation.id;
        let is_installed = volume.with_disk(move |disk| Ok(disk.has(id))).await?;
        let scratch = if is_installed { None } else { self.stage(task, volume, content).await? };
        let unused = if displaces { Some(volume.unused().await?) } else { None };
        let pointer = task.pointer_on(volume.node());
        let generation = generation.clone();
        let existing =
            if let Content::Existing(existing) = content { Source::Existing(*existing) } else { Source::Installed };
        let installed = volume.with_disk(move |disk| {
            let _held = &unused;
            let staged = scratch.as_ref().map(Scratch::name);
            let source = staged.as_deref().map_or(existing, Source::Staged);
            disk.check_install(&pointer, id, source, displaces, is_automatic)?;
            disk.install(&pointer, generation.clone(), source)
        });
        Ok(Outcome::Installed { generation: installed.await? })
    }

    /// `None` if the content is a directory that the node has.
    async fn stage(&self, task: &Task, volume: &LocalVolume, content: &Content) -> anyhow::Result<Option<Scratch>> {
        let scratch = match content {
            Content::Existing(_) => return Ok(None),
            Content::Empty => volume.empty().await?,
            // Only a fetch may lack files, since only its loss is reported to the command.
            Content::Snapshot(id) => match self.fetched.take(&task.volume, id) {
                Some(scratch) => scratch,
                None => self.download(task, volume, id, OnDamage::Fail).await?.0,
            },
        };
        volume.sync(&scratch).await?;
        Ok(Some(scratch))
    }
}

pub(super) async fn retire(
    task: &Task,
    volume: &LocalVolume,
    id: Id,
    trash_seconds: Option<u64>,
) -> anyhow::Result<Outcome> {
    let pointer = task.pointer_on(volume.node());
    // On the volume's own node the pods have another generation, and nothing is renamed.
    let unused = if pointer.to.node == volume.node() { None } else { Some(volume.unused().await?) };
    let retired = volume.with_disk(move |disk| {
        let _held = &unused;
        disk.retire(&pointer, id, trash_seconds)
    });
    retired.await?;
    Ok(Outcome::Retired)
}

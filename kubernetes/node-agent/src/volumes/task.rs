//! Carries out one task, and reports its outcome.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::Context as _;
use kubelet::{LocalVolume, LocalVolumes, Protection, Unused};
use parking_lot::Mutex;
use restic::Repository;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::sleep,
};
use tracing::{debug, info, warn};

use super::{
    protocol::{Action, Consistency, Existing, Outcome, REPEAT_DELAY, Report, Task},
    server::Server,
    worker,
};

/// How many workers run at a time for one parent directory of volumes, beside one for a scheduled backup.
const REQUESTED_WORKERS: usize = 2;
const REPORT_RETRY: Duration = Duration::from_secs(5);
/// How much of each end of a long error is reported.
const ERROR_END_CHARS: usize = 400;

pub struct Runner {
    server: Server,
    volumes: LocalVolumes,
    lanes: Lanes,
}

/// Limits the number of workers. Each parent directory has its own limits, so a disk that hangs holds up no other.
#[derive(Default)]
struct Lanes(Mutex<HashMap<(PathBuf, bool), Arc<Semaphore>>>);

impl Lanes {
    async fn enter(&self, root: PathBuf, is_scheduled: bool) -> anyhow::Result<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(if is_scheduled { 1 } else { REQUESTED_WORKERS }));
        let lane = self.0.lock().entry((root, is_scheduled)).or_insert_with(new).clone();
        Ok(lane.acquire_owned().await?)
    }
}

/// Wakes the pods that wait for a volume when it is dropped.
struct WakePods(LocalVolumes);

impl Drop for WakePods {
    fn drop(&mut self) {
        self.0.wake_pods();
    }
}

/// An error may have a path of any length. A server refuses a large report, and the cause is at the end.
fn describe(error: &anyhow::Error) -> String {
    let mut chars: Vec<char> = error.to_string().chars().collect();
    if chars.len() > 2 * ERROR_END_CHARS {
        let middle = ERROR_END_CHARS..chars.len() - ERROR_END_CHARS;
        chars.drain(middle);
        chars.insert(ERROR_END_CHARS, '…');
    }
    chars.into_iter().collect()
}

impl Runner {
    pub fn new(server: Server, volumes: LocalVolumes) -> Self {
        Self { server, volumes, lanes: Lanes::default() }
    }

    /// Runs until the future is dropped, which happens when the server has recorded the report.
    pub async fn run(self: Arc<Self>, task: Task) {
        // The volume's hold annotation goes together with the task.
        let _wake = matches!(task.action, Action::Restore { .. }).then(|| WakePods(self.volumes.clone()));
        let (volume, claim, mut last) = (&task.volume, format!("{}/{}", task.namespace, task.claim), None);
        loop {
            let mut unused = None;
            let outcome = self.carry_out(&task, &mut unused).await;
            let outcome = outcome.unwrap_or_else(|error| Outcome::Failed { error: describe(&error) });
            match &outcome {
                _ if last.as_ref() == Some(&outcome) => {}
                Outcome::Failed { error } => {
                    warn!(volume, claim, action = ?task.action, error, "a volume's task failed")
                }
                _ if task.is_scheduled => debug!(volume, claim, ?outcome, "a volume's task is done"),
                _ => info!(volume, claim, ?outcome, "a volume's task is done"),
            }
            let report = Report { volume: volume.clone(), request: task.request.clone(), outcome };
            while let Err(error) = self.server.report(&report).await {
                debug!(%error, volume, "cannot report a volume's task");
                // A delay: nothing announces that the server has recovered.
                sleep(REPORT_RETRY).await;
            }
            last = Some(report.outcome);
            // A delay: a server asks for another attempt only by leaving the task in its list.
            sleep(REPEAT_DELAY).await;
        }
    }

    /// A final backup leaves its hold on the volume in `unused`.
    async fn carry_out(&self, task: &Task, unused: &mut Option<Unused>) -> anyhow::Result<Outcome> {
        let volume = self.volumes.volume(&task.volume, &task.directory).await?;
        match &task.action {
            Action::Backup { is_final } => {
                if *is_final {
                    *unused = Some(volume.unused().await?);
                }
                self.back_up(task, &volume, *is_final).await
            }
            Action::Restore { snapshot, existing } => {
                let outcome = self.restore(task, &volume, snapshot, *existing).await?;
                self.volumes.wake_pods();
                Ok(outcome)
            }
            Action::Discard { trash_seconds } => {
                volume.discard(Duration::from_secs(*trash_seconds)).await?;
                Ok(Outcome::Discarded)
            }
        }
    }

    fn repository(&self, task: &Task) -> anyhow::Result<Repository> {
        let repository = task.repository.as_ref().context("the task has no repository")?;
        let files = self.server.repository(&task.volume, &repository.id);
        Ok(Repository::new(&worker::command(), Arc::new(files), repository.key.clone()))
    }

    async fn back_up(&self, task: &Task, volume: &LocalVolume, is_unused: bool) -> anyhow::Result<Outcome> {
        let _turn = self.lanes.enter(volume.root().to_owned(), task.is_scheduled).await?;
        volume.check_exists().await?;
        let tags = [("namespace", &*task.namespace), ("claim", &*task.claim), ("node", volume.node())];
        let tags = tags.map(|(name, value)| format!("{name}={value}"));
        // The staged files have no names, so they need no directory of their own, and go with the worker.
        let mut backup = self.repository(task)?.begin_backup(&volume.directory(), volume.root(), &tags).await?;
        let protection = if is_unused {
            Protection::Unused
        } else {
            // The pause keeps the limit itself, and its error names the cure.
            let (protection, captured) = volume.paused(|limit| backup.capture(2 * limit)).await?;
            captured.transpose()?;
            protection
        };
        let snapshot = backup.finish().await?;
        let time = snapshot.time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs().try_into()?;
        let consistency = match protection {
            Protection::Unused => Consistency::Unused,
            Protection::Frozen => Consistency::Frozen,
            Protection::Hooks => Consistency::Hooks,
            _ => Consistency::None,
        };
        Ok(Outcome::BackedUp { snapshot: snapshot.id.to_string(), time, bytes: snapshot.bytes, consistency })
    }

    async fn restore(
        &self,
        task: &Task,
        volume: &LocalVolume,
        id: &str,
        existing: Existing,
    ) -> anyhow::Result<Outcome> {
        if volume.is_restored(&task.request).await? {
            return Ok(Outcome::Restored);
        }
        if existing == Existing::Keep && volume.recover().await? {
            return Ok(Outcome::Present);
        }
        let (repository, snapshot) = (self.repository(task)?, id.parse()?);
        let turn = self.lanes.enter(volume.root().to_owned(), false).await?;
        let scratch = volume.scratch().await?;
        volume.within_space(repository.restore(snapshot, &scratch.path())).await??;
        drop(turn);
        let replace = match existing {
            Existing::Keep | Existing::Adopt => None,
            Existing::Replace { trash_seconds } => Some((volume.unused().await?, Duration::from_secs(trash_seconds))),
        };
        Ok(if volume.install(scratch, &task.request, replace).await? { Outcome::Restored } else { Outcome::Present })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_long_error_keeps_its_beginning_and_its_cause() {
        let text = describe(&anyhow::anyhow!("cannot read {}: it is too deep", "é/".repeat(100_000)));
        assert!(text.starts_with("cannot read é/") && text.ends_with("é/: it is too deep"), "{text}");
        assert_eq!(text.chars().count(), 801);
        assert_eq!(describe(&anyhow::anyhow!("short")), "short");
    }

    #[test]
    fn a_scheduled_backup_holds_up_only_the_scheduled_ones_of_its_disk() {
        let lanes = Lanes::default();
        let enter = |root: &str, is_scheduled| lanes.enter(root.into(), is_scheduled).now_or_never();
        let entered = [("/a", true), ("/a", true), ("/b", true), ("/a", false), ("/a", false), ("/a", false)]
            .map(|(root, is_scheduled)| enter(root, is_scheduled));
        assert_eq!(entered.each_ref().map(Option::is_some), [true, false, true, true, true, false]);
    }
}

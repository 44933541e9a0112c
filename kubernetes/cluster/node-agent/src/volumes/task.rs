//! Carries out one task, and reports its outcome.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, bail};
use futures::{
    FutureExt as _,
    future::{BoxFuture, WeakShared},
};
use kubelet::{LocalVolume, LocalVolumes, Scratch, Unused, VolumeError};
use local_volume::{
    generation::{Generation, Id, Located},
    resolve::Pointer,
    task::{Action, BackedUp, Consistency, Outcome},
};
use parking_lot::Mutex;
use restic::{Backup, OnDamage, Repository};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::sleep,
};
use tracing::{debug, info, warn};

use super::{
    capture::{self, Captured},
    dump::{self, Dump},
    fetched::Fetched,
    protocol::{GENERATION_TAG, INCONSISTENT_TAG, MOMENT_TAG, REPEAT_DELAY, Report, SCHEDULED_TAG, Task, failure_of},
    server::Server,
    transfer, worker,
};

/// How many workers run at a time for one parent directory of volumes: for the schedule, and as many for commands.
const WORKERS: usize = 2;
const REPORT_RETRY: Duration = Duration::from_secs(5);
/// How much of each end of a long error is reported.
const ERROR_END_CHARS: usize = 400;

pub struct Runner {
    server: Server,
    volumes: LocalVolumes,
    lanes: Lanes,
    pub fetched: Fetched,
    /// The backups that are under way, by their request.
    sets: Mutex<HashMap<String, WeakShared<BoxFuture<'static, Outcomes>>>>,
}

/// By the volume's name.
type Outcomes = HashMap<String, Outcome>;

/// Limits the number of workers. Each parent directory has its own limits, so a disk that hangs holds up no other.
#[derive(Default)]
struct Lanes(Mutex<HashMap<(PathBuf, Lane), Arc<Semaphore>>>);

#[derive(PartialEq, Eq, Hash)]
enum Lane {
    Requested,
    Scheduled,
    /// A namespace has one scheduled backup at a time. Its pods can make that endless, as with a huge sparse file.
    Namespace(String),
}

impl Lanes {
    async fn enter(&self, root: &Path, lane: Lane) -> anyhow::Result<OwnedSemaphorePermit> {
        let width = if matches!(lane, Lane::Namespace(_)) { 1 } else { WORKERS };
        let semaphore = {
            let mut lanes = self.0.lock();
            lanes.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            lanes.entry((root.to_owned(), lane)).or_insert_with(|| Arc::new(Semaphore::new(width))).clone()
        };
        Ok(semaphore.acquire_owned().await?)
    }

    /// `scheduled_for` is the namespace of a backup that only the schedule asks for.
    async fn turn(&self, root: &Path, scheduled_for: Option<&str>) -> anyhow::Result<Vec<OwnedSemaphorePermit>> {
        let Some(namespace) = scheduled_for else { return Ok(vec![self.enter(root, Lane::Requested).await?]) };
        let own = self.enter(root, Lane::Namespace(namespace.to_owned())).await?;
        Ok(vec![own, self.enter(root, Lane::Scheduled).await?])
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

/// The outcome of a backup that has failed between its two passes.
fn uploaded(error: VolumeError) -> Outcome {
    Outcome::Uploaded { error: describe(&error.into()), has_stalled: false }
}

fn failed(error: &anyhow::Error) -> Outcome {
    Outcome::Failed { error: describe(error), kind: failure_of(error) }
}

async fn finish(backup: Backup, captured: Captured, moment: Option<String>) -> anyhow::Result<Outcome> {
    let Captured { consistency, doubt } = captured;
    let mark = (doubt.is_some() || consistency == Consistency::None).then(|| INCONSISTENT_TAG.to_owned());
    let snapshot = backup.finish(moment.into_iter().chain(mark).collect()).await?;
    let time = snapshot.time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs().try_into()?;
    Ok(Outcome::BackedUp(BackedUp {
        snapshot: snapshot.id.to_string(),
        time,
        bytes: snapshot.bytes,
        consistency,
        is_separate: false,
        doubt: doubt.map(|doubt| describe(&anyhow::Error::msg(doubt))),
    }))
}

/// The outcome of a backup that was made without the others of its set.
fn separate(mut outcome: Outcome) -> Outcome {
    if let Outcome::BackedUp(backup) = &mut outcome {
        backup.is_separate = true;
    }
    outcome
}

impl Task {
    pub(super) fn pointer_on(&self, node: &str) -> Pointer {
        self.pointer.clone().unwrap_or_else(|| {
            let to = Located { generation: Generation::first(&self.volume, node), node: node.to_owned() };
            Pointer { to, is_recorded: false, origin: self.origin.clone() }
        })
    }
}

impl Runner {
    pub fn new(server: Server, volumes: LocalVolumes) -> Self {
        Self { server, volumes, lanes: Lanes::default(), fetched: Fetched::default(), sets: Mutex::default() }
    }

    /// Runs until the future is dropped, which happens when the server has recorded the report.
    pub async fn run(self: Arc<Self>, task: Task, set: Vec<Task>) {
        // The volume's hold annotation goes together with the task.
        let _wake = matches!(task.action, Action::Install { .. }).then(|| WakePods(self.volumes.clone()));
        let volume = &task.volume;
        let claim = format!("{}/{}", task.namespace, task.claim);
        let mut last = None;
        loop {
            let mut unused = None;
            let outcome = self.carry_out(&task, &set, &mut unused).await;
            let outcome = outcome.unwrap_or_else(|error| failed(&error));
            match &outcome {
                _ if last.as_ref() == Some(&outcome) => {}
                Outcome::Failed { error, .. } | Outcome::Uploaded { error, .. } => {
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

    /// A seal leaves its hold on the volume in `unused`.
    async fn carry_out(
        self: &Arc<Self>,
        task: &Task,
        set: &[Task],
        unused: &mut Option<Unused>,
    ) -> anyhow::Result<Outcome> {
        let volume = self.volumes.volume(&task.volume, &task.directory, task.image.as_ref()).await?;
        match &task.action {
            Action::Backup { is_final: false } => Ok(self.back_up_in_set(task, set).await),
            Action::Fetch { snapshot } => {
                drop(self.fetched.take(&task.volume, snapshot));
                let (scratch, lost) = self.download(task, &volume, snapshot, OnDamage::Continue).await?;
                self.fetched.keep(&task.volume, snapshot, scratch);
                Ok(Outcome::Fetched { lost })
            }
            Action::Seal { successor, is_copied } => {
                *unused = Some(volume.unused().await?);
                self.seal(task, &volume, successor, *is_copied).await
            }
            Action::Install { generation, content, displaces, is_automatic } => {
                let outcome = self.install(task, &volume, generation, content, *displaces, *is_automatic).await;
                self.volumes.wake_pods();
                outcome
            }
            Action::Retire { generation, trash_seconds } => {
                transfer::retire(task, &volume, *generation, *trash_seconds).await
            }
            Action::Backup { is_final: true } | Action::Unknown => bail!("finish the upgrade of the servers first"),
        }
    }

    fn repository(&self, task: &Task) -> anyhow::Result<Repository> {
        let repository = task.repository.as_ref().context("the task has no repository")?;
        let files = self.server.repository(&task.volume, &repository.id);
        let parent = task.parent.as_ref().and_then(|id| id.parse().ok());
        Ok(Repository::new(&worker::command(), Arc::new(files), repository.key.clone()).with_parent(parent))
    }

    /// Backs up the volumes of `set` together. The first of their tasks begins the work, and the last one cancels it.
    async fn back_up_in_set(self: &Arc<Self>, task: &Task, set: &[Task]) -> Outcome {
        let shared = {
            let mut sets = self.sets.lock();
            sets.retain(|_, work| work.upgrade().is_some());
            sets.get(&task.request).and_then(WeakShared::upgrade).unwrap_or_else(|| {
                let runner = self.clone();
                let mut set = set.to_vec();
                set.retain(|other| other.action == task.action);
                let work = async move { runner.back_up(&set, false).await }.boxed().shared();
                sets.extend(work.downgrade().map(|weak| (task.request.clone(), weak)));
                work
            })
        };
        match shared.await.remove(&task.volume) {
            Some(outcome) => outcome,
            // It was listed after the others had begun.
            None => separate(self.back_up_alone(task, false).await),
        }
    }

    pub(super) async fn back_up_alone(&self, task: &Task, is_unused: bool) -> Outcome {
        let outcomes = self.back_up(std::slice::from_ref(task), is_unused).await;
        outcomes.into_values().next().expect("each task has an outcome")
    }

    /// A volume whose first pass fails does not keep the others from their copies. If they cannot be captured at once,
    /// each is tried by itself.
    async fn back_up(&self, tasks: &[Task], is_unused: bool) -> Outcomes {
        let mut outcomes = Outcomes::new();
        let mut turn = None;
        let mut present = Vec::new();
        for task in tasks {
            match self.await_turn(task, &mut turn).await {
                Ok((volume, generation)) => present.push((task, volume, generation)),
                Err(error) => drop(outcomes.insert(task.volume.clone(), failed(&error))),
            }
        }
        let all: Vec<&LocalVolume> = present.iter().map(|(_, volume, _)| volume).collect();
        let dumps = if is_unused { Ok(None) } else { dump::write(&all).await };
        let mut names = Vec::new();
        let mut volumes = Vec::new();
        let mut backups = Vec::new();
        for (index, (task, volume, generation)) in present.into_iter().enumerate() {
            let dump = match &dumps {
                Ok(dumps) => dumps.as_ref().map(|dumps| &dumps[index]),
                // A hook that fails must not hold up a move.
                Err(error) => {
                    outcomes
                        .insert(task.volume.clone(), Outcome::Uploaded { error: describe(error), has_stalled: false });
                    continue;
                }
            };
            match self.first_pass(task, &volume, generation, dump).await {
                Ok(backup) => {
                    names.push(task.volume.clone());
                    volumes.push(volume);
                    backups.push(backup);
                }
                Err(error) => drop(outcomes.insert(task.volume.clone(), failed(&error))),
            }
        }
        let common = if is_unused || volumes.is_empty() {
            Ok(Captured { consistency: Consistency::Unused, doubt: None })
        } else if matches!(dumps, Ok(Some(_))) {
            Ok(Captured { consistency: Consistency::Hooks, doubt: None })
        } else if !self.may_run_hooks(volumes[0].node(), tasks).await
            && let Some(captured) = capture::unchanged(&volumes, &mut backups).await
        {
            Ok(captured)
        } else {
            let rehearses = tasks.iter().any(|task| task.rehearses);
            capture::run(&volumes, &mut backups, rehearses).await.map_err(uploaded)
        };
        let splits =
            volumes.len() > 1 && matches!(common, Ok(Captured { consistency: Consistency::None, doubt: Some(_) }));
        if splits {
            for backup in &mut backups {
                // A capture that times out at once stops the abandoned one, and frees its staged blocks.
                let _ = backup.capture(Duration::ZERO).await;
            }
        }
        // The tag comes from here and not from the request, which may be carried out again for some of the volumes.
        let moment = (tasks.len() > 1 && !splits).then(|| format!("{MOMENT_TAG}{:016x}", rand::random::<u64>()));
        for ((name, volume), mut backup) in names.into_iter().zip(volumes).zip(backups) {
            let captured = if splits {
                warn!(
                    volume = name,
                    ?common,
                    "the claims of a pod cannot be backed up at one moment; backing up each by itself"
                );
                capture::run(&[volume], std::slice::from_mut(&mut backup), true).await.map_err(uploaded)
            } else {
                common.clone()
            };
            let outcome = match captured {
                Ok(captured) => finish(backup, captured, moment.clone()).await.unwrap_or_else(|error| failed(&error)),
                Err(outcome) => outcome,
            };
            outcomes.insert(name, if splits { separate(outcome) } else { outcome });
        }
        outcomes
    }

    /// A hook may write, so a comparison before it says nothing. The claims of a set are of one namespace.
    async fn may_run_hooks(&self, node: &str, tasks: &[Task]) -> bool {
        let Ok(pods) = self.server.pods(node, &tasks[0].namespace).await else { return true };
        pods.iter().any(|pod| tasks.iter().any(|task| capture::has_hook(pod, &task.claim)))
    }

    /// Volumes that are captured together share one `turn`, since each waits for the others. It returns the
    /// generation that is at the volume's path then.
    async fn await_turn(
        &self,
        task: &Task,
        turn: &mut Option<Vec<OwnedSemaphorePermit>>,
    ) -> anyhow::Result<(LocalVolume, Id)> {
        let mut volume = self.volumes.volume(&task.volume, &task.directory, task.image.as_ref()).await?;
        if turn.is_none() {
            *turn = Some(self.lanes.turn(volume.root(), task.is_scheduled.then_some(task.namespace.as_str())).await?);
        }
        let pointer = task.pointer_on(volume.node());
        let claim = format!("-n {} {}", task.namespace, task.claim);
        let successor =
            if let Action::Seal { successor, .. } = &task.action { Some(successor.generation.id) } else { None };
        let generation = volume.with_disk(move |disk| disk.activate_for_backup(&pointer, successor, &claim)).await?;
        volume.open().await?;
        Ok((volume, generation.id))
    }

    async fn first_pass(
        &self,
        task: &Task,
        volume: &LocalVolume,
        generation: Id,
        dump: Option<&Dump>,
    ) -> anyhow::Result<Backup> {
        let repository = self.repository(task)?.with_subdirectory(dump.map(|dump| dump.name.clone()));
        let tags = [("namespace", &*task.namespace), ("claim", &*task.claim), ("node", volume.node())];
        let mut tags = tags.map(|(name, value)| format!("{name}={value}")).to_vec();
        tags.push(format!("{GENERATION_TAG}{generation}"));
        tags.extend(task.is_scheduled.then(|| SCHEDULED_TAG.to_owned()));
        // The staged files have no names, so they need no directory of their own, and go with the worker.
        let backup = repository.begin_backup(&volume.files(), volume.root(), &tags).await?;
        if let Some(dump) = dump {
            dump.check_is_unchanged(volume).await?;
        }
        Ok(backup)
    }

    /// Also returns the names of the files that are incomplete.
    pub(super) async fn download(
        &self,
        task: &Task,
        volume: &LocalVolume,
        id: &str,
        on_damage: OnDamage,
    ) -> anyhow::Result<(Scratch, Option<String>)> {
        let repository = self.repository(task)?;
        let snapshot = id.parse()?;
        let _turn = self.lanes.turn(volume.root(), None).await?;
        let download = volume.begin_download().await?;
        let restored = volume.within_space(repository.restore(snapshot, &download.path, on_damage)).await??;
        let scratch = download.finish().await?;
        let left_out = restored.unsupported_xattrs;
        let lost = restored.incomplete;
        if !left_out.is_empty() {
            warn!(volume = task.volume, ?left_out, "the file system does not support some extended attributes");
        }
        for path in &lost {
            warn!(volume = task.volume, ?path, "the backup of a file or directory is damaged");
        }
        let names = || describe(&anyhow::anyhow!("{} ({} in all)", lost.join(", "), lost.len()));
        Ok((scratch, (!lost.is_empty()).then(names)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_keeps_its_beginning_and_its_cause() {
        let text = describe(&anyhow::anyhow!("cannot read {}: it is too deep", "é/".repeat(100_000)));
        assert!(text.starts_with("cannot read é/") && text.ends_with("é/: it is too deep"), "{text}");
        assert_eq!(text.chars().count(), 801);
        assert_eq!(describe(&anyhow::anyhow!("short")), "short");
    }

    #[test]
    fn a_scheduled_backup_holds_up_only_the_scheduled_ones_of_its_namespace_and_disk() {
        let lanes = Lanes::default();
        let mut turns = Vec::new();
        for (root, namespace, is_free) in [
            ("/a", Some("x"), true),
            ("/a", Some("x"), false),
            ("/b", Some("x"), true),
            ("/a", Some("y"), true),
            ("/a", Some("z"), false),
            ("/a", None, true),
            ("/a", None, true),
            ("/a", None, false),
        ] {
            let turn = lanes.turn(Path::new(root), namespace).now_or_never();
            assert_eq!(turn.is_some(), is_free, "{root} {namespace:?} after {} turns", turns.len());
            turns.extend(turn);
        }
    }
}

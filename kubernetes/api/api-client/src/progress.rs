//! Keeps long computations off the runtime's threads, and tells a health check which component has stopped making
//! progress.
//!
//! A component is stalled if a piece of its work has not advanced for [`STALL_TIMEOUT`], or if an informer that it needs
//! has been without its list or watch for that long. An idle component is never stalled.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use api_types::ApiObject;
use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::JoinError,
    time::Instant,
};

use crate::Informer;

/// It is above the timeout of one request, and above the longest backoff of an informer.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The components of this process.
static ALL: Mutex<Vec<Weak<Progress>>> = Mutex::new(Vec::new());

/// Runs a computation whose length a user's objects decide. Meanwhile another thread takes over this thread's tasks, so
/// that an API server in the same process keeps answering. A runtime with only one thread runs it in place.
pub fn compute<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Like [`compute`], for frequent computations: this one runs on a blocking thread, and the task waits for it.
///
/// `compute` asks for a thread and does not wait until that has started. On busy cores, a run of short computations
/// therefore starts a thread for each. Here a task needs one thread at most.
pub async fn compute_apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this task too.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

/// A component that has stopped making progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    pub component: &'static str,
    /// It may name a user's object, so it is for the log and not for anonymous clients.
    pub cause: String,
}

/// The stalled components of this process. An informer's failure counts from the first call that sees it, so this must
/// be called regularly.
pub fn stalls() -> Vec<Stall> {
    let all: Vec<_> = ALL.lock().iter().filter_map(Weak::upgrade).collect();
    all.iter().filter_map(|one| Some(Stall { component: one.component, cause: one.stall()? })).collect()
}

/// The progress of one component. [`stalls`] reports it until it is dropped.
pub struct Progress {
    component: &'static str,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each piece of work, with the time when it last advanced.
    work: BTreeMap<u64, (Cow<'static, str>, Instant)>,
    next_id: u64,
    /// Each informer with its resource, and since when it has been seen to fail.
    informers: Vec<(Informer<dyn ApiObject>, String, Option<Instant>)>,
}

impl Progress {
    pub fn register(component: &'static str) -> Arc<Self> {
        let progress = Arc::new(Self { component, state: Mutex::default() });
        let mut all = ALL.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&progress));
        progress
    }

    /// Declares that the component cannot work without this informer.
    pub fn needs(&self, informer: Informer<dyn ApiObject>, resource: &str) {
        self.state.lock().informers.push((informer, resource.to_owned(), None));
    }

    /// Begins a piece of work, which ends when the result is dropped. `what` completes "stuck in …".
    pub fn begin(&self, what: impl Into<Cow<'static, str>>) -> Work<'_> {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.work.insert(id, (what.into(), Instant::now()));
        Work { progress: self, id }
    }

    fn stall(&self) -> Option<String> {
        let mut state = self.state.lock();
        let mut cause = None;
        for (informer, resource, failing_since) in &mut state.informers {
            // A cluster may turn an API off. Its controllers then have no work, and a restart would only stop the others.
            if informer.is_not_served() || (informer.has_synced() && !informer.is_interrupted()) {
                *failing_since = None;
            } else if failing_since.get_or_insert_with(Instant::now).elapsed() >= STALL_TIMEOUT {
                cause = Some(format!("it cannot list or watch {resource}"));
            }
        }
        let stuck = state.work.values().find(|(_, advanced)| advanced.elapsed() >= STALL_TIMEOUT);
        cause.or(stuck.map(|(what, _)| format!("it is stuck in {what}")))
    }
}

#[must_use]
pub struct Work<'a> {
    progress: &'a Progress,
    id: u64,
}

impl Work<'_> {
    /// Records that a step of long work has ended.
    pub fn advance(&self) {
        self.progress.state.lock().work.entry(self.id).and_modify(|(_, advanced)| *advanced = Instant::now());
    }
}

impl Drop for Work<'_> {
    fn drop(&mut self) {
        self.progress.state.lock().work.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_work_that_does_not_advance_is_a_stall() {
        let progress = Progress::register("test");
        advance(STALL_TIMEOUT * 2).await;
        let work = progress.begin("the sync of a/b");
        for _ in 0..3 {
            advance(STALL_TIMEOUT / 2).await;
            assert_eq!(progress.stall(), None);
            work.advance();
        }
        advance(STALL_TIMEOUT).await;
        assert_eq!(stalls(), [Stall { component: "test", cause: "it is stuck in the sync of a/b".into() }]);
        drop(work);
        assert_eq!(stalls(), []);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_computation() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let computation = tokio::spawn(async move {
            tokio::spawn(async move { sender.send(()) });
            compute(|| receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(computation.await.unwrap(), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_computation_apart_lets_other_tasks_run_and_passes_on_its_panic() {
        let (sender, receiver) = std::sync::mpsc::channel();
        let computation = tokio::spawn(async move {
            tokio::spawn(async move { sender.send(()) });
            compute_apart(move || receiver.recv_timeout(Duration::from_secs(60))).await
        });
        assert_eq!(computation.await.unwrap(), Ok(()));
        let panic = tokio::spawn(compute_apart(|| panic!("planned"))).await.unwrap_err().into_panic();
        assert_eq!(panic.downcast_ref(), Some(&"planned"));
    }
}

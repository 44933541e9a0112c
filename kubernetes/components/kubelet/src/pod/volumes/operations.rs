//! The set-ups of one pod's volumes that are in progress. The worker waits for one only for a while, so that it stays
//! free to stop the pod, and picks up the result in a later attempt.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use api_types::Str;
use host::task::SpawnInSet as _;
use tokio::{
    sync::Semaphore,
    task::{Id, JoinSet},
    time::Instant,
};

use super::SetUpError;
use crate::volume::{Mounted, manager::PATIENCE};

/// How many volumes of a pod are set up at a time, each on a thread.
const PARALLEL: usize = 8;

pub type Outcome = Result<Mounted, SetUpError>;

/// At most one operation for each volume, by its name in the pod.
pub struct Operations {
    tasks: JoinSet<Outcome>,
    /// The volume of each task, and until when the worker waits for it.
    running: HashMap<Id, (Instant, Str)>,
    /// The values of `running` in order, and their volumes. A pod may have thousands.
    deadlines: BTreeSet<(Instant, Str)>,
    volumes: HashSet<Str>,
    finished: HashMap<Str, Outcome>,
    slots: Arc<Semaphore>,
}

impl Default for Operations {
    fn default() -> Self {
        let slots = Arc::new(Semaphore::new(PARALLEL));
        Self {
            tasks: JoinSet::new(),
            running: HashMap::new(),
            deadlines: BTreeSet::new(),
            volumes: HashSet::new(),
            finished: HashMap::new(),
            slots,
        }
    }
}

impl Operations {
    /// Does nothing if the volume has an operation whose result has not been taken.
    pub fn start(&mut self, volume: &Str, operation: impl Future<Output = Outcome> + Send + 'static) {
        if self.finished.contains_key(volume) || !self.volumes.insert(volume.clone()) {
            return;
        }
        let slots = self.slots.clone();
        let task = self.tasks.spawn_boxed(async move {
            let _slot = slots.acquire().await;
            operation.await
        });
        let entry = (Instant::now() + PATIENCE, volume.clone());
        self.deadlines.insert(entry.clone());
        self.running.insert(task.id(), entry);
    }

    /// Waits until every operation has finished or is overdue.
    pub async fn wait(&mut self) {
        while let Some(deadline) = self.deadlines.last().map(|(deadline, _)| *deadline)
            && tokio::time::timeout_at(deadline, self.next()).await.is_ok()
        {}
    }

    /// Waits until one more operation has finished. It is cancel safe.
    pub async fn next(&mut self) {
        let (id, outcome) = match self.tasks.join_next_with_id().await {
            Some(Ok(finished)) => finished,
            Some(Err(error)) => (error.id(), Err(error.into())),
            None => std::future::pending().await,
        };
        if let Some(entry) = self.running.remove(&id) {
            self.deadlines.remove(&entry);
            self.volumes.remove(&entry.1);
            self.finished.insert(entry.1, outcome);
        }
    }

    /// `None` while the volume's operation is running.
    pub fn take(&mut self, volume: &str) -> Option<Outcome> {
        self.finished.remove(volume)
    }

    /// No call begins after this. Those that have begun continue on their threads.
    pub async fn cancel(&mut self) {
        self.running.clear();
        self.deadlines.clear();
        self.volumes.clear();
        self.finished.clear();
        self.tasks.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_operation_that_hangs_is_awaited_once_and_not_started_again() {
        let mut operations = Operations::default();
        let start = Instant::now();
        let hung = Str::from("hung");
        let quick = Str::from("quick");
        operations.start(&hung, pending());
        for _ in 0..2 {
            operations.start(&hung, ready(Ok(Mounted::default())));
            operations.start(&quick, ready(Ok(Mounted::default())));
            operations.wait().await;
            assert!(operations.take(&hung).is_none() && operations.take(&quick).is_some());
            assert!((PATIENCE..PATIENCE * 2).contains(&start.elapsed()));
        }
    }
}

//! The set-ups of one pod's volumes that are in progress. The worker waits for one only for a while, so that it stays
//! free to stop the pod, and picks up the result in a later attempt.

use std::{collections::HashMap, sync::Arc};

use api_types::Str;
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
    running: HashMap<Id, (Str, Instant)>,
    finished: HashMap<Str, Outcome>,
    slots: Arc<Semaphore>,
}

impl Default for Operations {
    fn default() -> Self {
        let slots = Arc::new(Semaphore::new(PARALLEL));
        Self { tasks: JoinSet::new(), running: HashMap::new(), finished: HashMap::new(), slots }
    }
}

impl Operations {
    /// Does nothing if the volume has an operation whose result has not been taken.
    pub fn start(&mut self, volume: &Str, operation: impl Future<Output = Outcome> + Send + 'static) {
        if self.finished.contains_key(volume) || self.running.values().any(|(name, _)| name == volume) {
            return;
        }
        let slots = self.slots.clone();
        let task = self.tasks.spawn(async move {
            let _slot = slots.acquire().await;
            operation.await
        });
        self.running.insert(task.id(), (volume.clone(), Instant::now() + PATIENCE));
    }

    /// Waits until every operation has finished or is overdue.
    pub async fn wait(&mut self) {
        while let Some(deadline) = self.running.values().map(|(_, deadline)| *deadline).max()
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
        self.finished.extend(self.running.remove(&id).map(|(volume, _)| (volume, outcome)));
    }

    /// `None` while the volume's operation is running.
    pub fn take(&mut self, volume: &str) -> Option<Outcome> {
        self.finished.remove(volume)
    }

    /// No call begins after this. Those that have begun continue on their threads.
    pub async fn cancel(&mut self) {
        self.running.clear();
        self.finished.clear();
        self.tasks.shutdown().await;
    }
}

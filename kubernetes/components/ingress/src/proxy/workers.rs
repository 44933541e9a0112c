//! The threads that serve connections. Like nginx's workers, each polls its own sockets and has its own connections to
//! the backends.
//!
//! In one runtime for all threads, a request's steps move between cores, and the threads keep waking each other.

use std::{future::pending, io, thread};

use host::task::Boxed;
use tokio::{
    runtime::{Builder, Handle, Id},
    task::JoinHandle,
};

/// A busy worker takes a task from another thread at every second turn. By default, a new connection would wait for 30
/// turns for each one that is ahead of it.
const REMOTE_TASK_INTERVAL: u32 = 2;

/// There is at least one.
pub struct Workers(Vec<Handle>);

impl Workers {
    /// The threads run until the process ends.
    pub fn start(count: usize, name: &str) -> io::Result<Self> {
        let start = |_| {
            let mut builder = Builder::new_current_thread();
            let runtime = builder.global_queue_interval(REMOTE_TASK_INTERVAL).thread_name(name).enable_all().build()?;
            let handle = runtime.handle().clone();
            thread::Builder::new().name(name.into()).spawn(move || runtime.block_on(pending::<()>()))?;
            Ok(handle)
        };
        (0..count.max(1)).map(start).collect::<io::Result<_>>().map(Self)
    }

    /// The test's own runtime as the only worker.
    #[cfg(test)]
    pub fn of_test() -> Self {
        Self(vec![Handle::current()])
    }

    /// Returns the worker with the fewest connections and streams.
    pub(super) fn least_busy(&self) -> Worker<'_> {
        let least = self.0.iter().min_by_key(|runtime| runtime.metrics().num_alive_tasks());
        Worker(least.expect("there is at least one worker"))
    }

    pub(super) fn tasks(&self) -> usize {
        self.0.iter().map(|runtime| runtime.metrics().num_alive_tasks()).sum()
    }
}

pub(super) struct Worker<'a>(&'a Handle);

impl Worker<'_> {
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.0.spawn(Box::pin(task) as Boxed<T>)
    }

    /// Returns when the worker has run the tasks that are ready, up to 61 of them, and has polled its sockets.
    pub async fn catch_up(&self) {
        let _ = self.spawn(tokio::task::yield_now()).await;
    }
}

/// Connections by the worker that has opened them. Their sockets wake that worker, so no other should use them.
pub(super) struct PerWorker<T>(Vec<(Id, Vec<T>)>);

impl<T> Default for PerWorker<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> PerWorker<T> {
    /// The list of the caller's worker.
    pub fn own(&mut self) -> &mut Vec<T> {
        let own = Handle::current().id();
        let index = self.0.iter().position(|(worker, _)| *worker == own).unwrap_or_else(|| {
            self.0.push((own, Vec::new()));
            self.0.len() - 1
        });
        &mut self.0[index].1
    }

    pub fn all(&mut self) -> impl Iterator<Item = &mut Vec<T>> {
        self.0.iter_mut().map(|(_, list)| list)
    }
}

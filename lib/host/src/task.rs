//! Spawns tasks as boxed futures.
//!
//! For each type of future, tokio's `spawn` compiles four copies of its task machinery, some 200 functions. With a boxed
//! future, all tasks that have the same output share them.

use std::pin::Pin;

use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio_util::task::TaskTracker;

pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(future) as Boxed<T>)
}

pub trait SpawnInSet<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle;
}

impl<T: Send + 'static> SpawnInSet<T> for JoinSet<T> {
    fn spawn_boxed(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn(Box::pin(future) as Boxed<T>)
    }
}

pub trait SpawnTracked {
    /// Like [`TaskTracker::spawn`].
    fn spawn_boxed<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T>;
}

impl SpawnTracked for TaskTracker {
    fn spawn_boxed<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.spawn(Box::pin(future) as Boxed<T>)
    }
}

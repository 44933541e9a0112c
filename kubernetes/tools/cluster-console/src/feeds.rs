//! Background tasks that keep a value current, and end when the page has stopped asking for it.

use std::{collections::HashMap, hash::Hash, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use crate::error::Error;

/// Browsers run the timers of a hidden tab only once a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);

/// `None` until the task has its first result.
pub type State<T> = Option<Result<T, Error>>;

struct Feed<T> {
    state: watch::Receiver<State<T>>,
    last_used: Instant,
    task: AbortHandle,
}

impl<T> Drop for Feed<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// One task for each key and namespace. The empty namespace stands for all.
pub struct Feeds<K, T>(Arc<Mutex<ByScope<K, T>>>);

type ByScope<K, T> = HashMap<(K, String), Feed<T>>;

impl<K, T> Default for Feeds<K, T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Clone + Eq + Hash + Send + Sync + 'static, T: Send + Sync + 'static> Feeds<K, T> {
    /// A feed that covers the namespace: a working one of all namespaces, or its own, which `start` provides.
    pub fn get<F>(
        &self,
        key: &K,
        namespace: &str,
        start: impl FnOnce(watch::Sender<State<T>>) -> F,
    ) -> watch::Receiver<State<T>>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut feeds = self.0.lock();
        let all = (key.clone(), String::new());
        let is_covered = feeds.get(&all).is_some_and(|feed| matches!(*feed.state.borrow(), Some(Ok(_))));
        let scope = if is_covered { all } else { (key.clone(), namespace.to_owned()) };
        let feed = feeds.entry(scope.clone()).or_insert_with(|| {
            let (sender, state) = watch::channel(None);
            let task = tokio::spawn(start(sender)).abort_handle();
            let feeds = Self(self.0.clone());
            tokio::spawn(async move {
                while let Some(deadline) = feeds.remove_if_idle(&scope) {
                    sleep_until(deadline).await;
                }
            });
            Feed { state, last_used: Instant::now(), task }
        });
        feed.last_used = Instant::now();
        feed.state.clone()
    }

    /// The state of a feed, if it runs. This neither starts it nor keeps it running.
    pub fn peek(&self, key: K, namespace: &str) -> State<T>
    where
        T: Clone,
    {
        let state = self.0.lock().get(&(key, namespace.to_owned()))?.state.clone();
        state.borrow().clone()
    }

    /// Ends all feeds, and forgets their states.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Returns when to check again, if the feed stays.
    fn remove_if_idle(&self, scope: &(K, String)) -> Option<Instant> {
        let mut feeds = self.0.lock();
        let deadline = feeds.get(scope)?.last_used + IDLE_TIMEOUT;
        if deadline > Instant::now() {
            return Some(deadline);
        }
        feeds.remove(scope);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn get(feeds: &Feeds<(), &'static str>, namespace: &'static str) -> watch::Receiver<State<&'static str>> {
        let mut feed = feeds.get(&(), namespace, |state| async move {
            state.send_replace(Some(Ok(namespace)));
            std::future::pending::<()>().await;
        });
        feed.wait_for(Option::is_some).await.unwrap();
        feed
    }

    #[tokio::test(start_paused = true)]
    async fn a_feed_of_all_namespaces_serves_each_until_it_is_idle() {
        let feeds = Feeds::default();
        let mut all = get(&feeds, "").await;
        tokio::time::sleep(IDLE_TIMEOUT / 2).await;
        assert!(get(&feeds, "shop").await.same_channel(&all));
        let last_used = Instant::now();
        all.changed().await.unwrap_err();
        assert_eq!(last_used.elapsed().as_secs(), IDLE_TIMEOUT.as_secs());
        assert!(matches!(*get(&feeds, "shop").await.borrow(), Some(Ok("shop"))));
    }
}

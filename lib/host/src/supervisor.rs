//! Runs the components of one process: it restarts each one that fails, with backoff, and stops all together.

use std::time::Duration;

use tokio::{sync::watch, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    backoff::Backoff,
    failures::{self, Tracker},
    task::{Boxed, SpawnInSet as _},
};

const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A component that has run for this long has recovered. One failure and a restart stay within the grace period.
const RECOVERED_AFTER: Duration = Duration::from_secs(failures::GRACE.as_secs() / 2);
/// How long all components together may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

type Component = Box<dyn Fn(CancellationToken) -> Boxed<Result<(), String>> + Send>;

#[derive(Default)]
pub struct Supervisor {
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Supervisor {
    /// Runs a component until it returns `Ok` or the supervisor stops. An error that repeats is logged once,
    /// and is among the process's [`failures`].
    pub fn spawn<E, F>(&mut self, name: &'static str, run: impl Fn(CancellationToken) -> F + Send + 'static)
    where
        E: std::fmt::Display + Send + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        let run = move |stop| -> Boxed<_> {
            let running = run(stop);
            Box::pin(async { running.await.map_err(|error| error.to_string()) })
        };
        self.supervise(name, Box::new(run));
    }

    fn supervise(&mut self, name: &'static str, run: Component) {
        let stop = self.stop.clone();
        self.tasks.spawn_boxed(async move {
            let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
            let mut last_logged = String::new();
            let tracker = Tracker::new(name);
            loop {
                let started = tokio::time::Instant::now();
                // The component gets its own task, so that a panic in it ends only that task.
                let mut running = tokio::spawn(run(stop.child_token()));
                let ended = match timeout(RECOVERED_AFTER, &mut running).await {
                    Ok(ended) => ended,
                    Err(_) => {
                        tracker.succeeded();
                        running.await
                    }
                };
                let message = match ended {
                    _ if stop.is_cancelled() => return,
                    Ok(Ok(())) => return,
                    Ok(Err(error)) => error,
                    Err(panic) => panic.to_string(),
                };
                tracker.failed(&message);
                if started.elapsed() > 2 * BACKOFF_MAX {
                    backoff.reset();
                    last_logged.clear();
                }
                if message != last_logged {
                    tracing::error!(part = name, "{message}; trying again");
                    last_logged = message;
                }
                if timeout(backoff.next_delay(), stop.cancelled()).await.is_ok() {
                    return;
                }
            }
        });
    }

    pub async fn stop(mut self) {
        self.stop.cancel();
        let all = async { while self.tasks.join_next().await.is_some() {} };
        if timeout(STOP_TIMEOUT, all).await.is_err() {
            tracing::warn!("some components did not stop in time");
        }
    }
}

/// Runs a component until `stop`, and starts it again whenever the `relevant` part of its settings changes.
pub async fn restarting<T: Clone, R: PartialEq, E, F: Future<Output = Result<(), E>>>(
    mut settings: watch::Receiver<T>,
    relevant: fn(&T) -> R,
    stop: CancellationToken,
    run: impl Fn(T, CancellationToken) -> F,
) -> Result<(), E> {
    while !stop.is_cancelled() {
        let current = settings.borrow().clone();
        let restart = stop.child_token();
        let used = relevant(&current);
        let mut running = std::pin::pin!(run(current, restart.clone()));
        let changed = async { settings.wait_for(|new| relevant(new) != used).await.is_ok() };
        tokio::select! {
            ended = &mut running => return ended,
            true = changed => restart.cancel(),
        }
        running.await?;
    }
    Ok(())
}

//! Error handling for steps that a loop repeats every second.

use std::{collections::HashSet, time::Duration};

use host::failures::Tracker;
use tokio::time::Instant;
use tracing::warn;

use crate::Error;

const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Pauses a step after a failure, and logs an error once for as long as it stays the same. The node reports
/// the failure until the step succeeds or this value is dropped.
pub struct Retry {
    failure: Option<(String, Instant)>,
    tracker: Tracker,
}

impl Retry {
    pub fn new(part: &'static str) -> Self {
        Self { failure: None, tracker: Tracker::new(part) }
    }

    /// Runs the step unless it failed a moment ago. `consequence` is the log message of a failure.
    pub async fn run<T>(&mut self, consequence: &str, step: impl Future<Output = Result<T, Error>>) -> Option<T> {
        if self.failure.as_ref().is_some_and(|(_, at)| at.elapsed() < RETRY_AFTER) {
            return None;
        }
        let result = step.await;
        let previous = self.failure.take();
        if let Err(error) = &result {
            let error = error.to_string();
            if previous.is_none_or(|(previous, _)| previous != error) {
                warn!(error, "{consequence}, trying again");
            }
            self.tracker.failed(format!("{consequence}: {error}"));
            self.failure = Some((error, Instant::now()));
        } else {
            self.tracker.succeeded();
        }
        result.ok()
    }
}

/// Logs each warning once for as long as it applies.
#[derive(Default)]
pub struct Warnings(HashSet<String>);

impl Warnings {
    pub fn set(&mut self, warnings: Vec<String>) {
        warnings.iter().filter(|warning| !self.0.contains(*warning)).for_each(|warning| warn!("{warning}"));
        self.0 = warnings.into_iter().collect();
    }
}

//! Sends the writes of a plan, records their events, and sets the expectations.

use std::sync::Arc;

use api_client::{Client, Error, EventRecorder, Key, progress::Work};
use api_types::{Json, meta::Status};
use futures::{StreamExt, stream};

use super::{
    Action, Event, Outcome, Plan, Step, Write,
    error::SyncError,
    expectations::{Expectation, Expectations},
    informers::Informers,
    write::Stored,
};

/// How many writes of one plan are in flight together.
const WRITES_MAX: usize = 64;

/// Executes one plan for `key`.
pub struct Executor<'a> {
    pub key: &'a Key,
    pub client: &'a Client,
    pub events: &'a EventRecorder,
    pub informers: &'a Informers,
    pub expectations: &'a Expectations,
    pub work: &'a Work<'a>,
}

impl Executor<'_> {
    pub async fn execute(&self, plan: Plan) -> Result<Outcome, SyncError> {
        for event in &plan.events {
            self.record(event, "");
        }
        let mut outcome = Outcome::default();
        let mut failure = None;
        self.steps(plan.steps, &mut outcome, &mut failure).await;
        for write in plan.then.map(|then| then(&outcome)).unwrap_or_default() {
            if let Err(error) = self.write(&write, &mut Outcome::default()).await {
                error.keep_in(&mut failure);
            }
        }
        failure.or(plan.error.map(SyncError::Plan)).map_or(Ok(outcome), Err)
    }

    /// Runs the steps until one fails.
    async fn steps(&self, steps: Vec<Step>, outcome: &mut Outcome, failure: &mut Option<SyncError>) {
        let singly = |writes: Vec<Write>| writes.into_iter().map(|write| vec![write]).collect();
        for step in steps {
            let (chains, first_batch): (Vec<Vec<Write>>, _) = match step {
                Step::One(write) => (vec![vec![write]], 1),
                Step::SlowStart(writes) => (singly(writes), 1),
                Step::Parallel(writes) => (singly(writes), usize::MAX),
                Step::SlowStartChains(chains) => (chains, 1),
                Step::ParallelChains(chains) => (chains, usize::MAX),
                Step::Try(steps) => {
                    Box::pin(self.steps(steps, outcome, failure)).await;
                    continue;
                }
            };
            if let Err(error) = self.batches(&chains, first_batch, outcome).await {
                return error.keep_in(failure);
            }
        }
    }

    /// Runs the chains in batches of doubling size, until a batch has a failure.
    async fn batches(&self, mut left: &[Vec<Write>], mut size: usize, outcome: &mut Outcome) -> Result<(), SyncError> {
        while !left.is_empty() {
            let (batch, later) = left.split_at(size.min(left.len()));
            // Iterating over positions keeps a closure with a borrowed argument out of the future, which must be
            // `Send`.
            let chains = stream::iter(0..batch.len()).map(|at| self.chain(&batch[at]));
            // The results stay in order, so that the same errors always put the same message into a status.
            let mut results = chains.buffered(WRITES_MAX);
            let mut failure = None;
            while let Some((one, result)) = results.next().await {
                outcome.created += one.created;
                outcome.deleted += one.deleted;
                if let Err(error) = result {
                    outcome.failed = true;
                    outcome.error = outcome.error.take().or(one.error);
                    error.keep_in(&mut failure);
                }
            }
            if let Some(failure) = failure {
                return Err(failure);
            }
            left = later;
            size = size.saturating_mul(2);
        }
        Ok(())
    }

    async fn chain(&self, writes: &[Write]) -> (Outcome, Result<(), SyncError>) {
        let mut outcome = Outcome::default();
        for write in writes {
            if let Err(error) = self.write(write, &mut outcome).await {
                return (outcome, Err(error));
            }
        }
        (outcome, Ok(()))
    }

    async fn write(&self, write: &Write, outcome: &mut Outcome) -> Result<(), SyncError> {
        let is_create = matches!(write.action, Action::Create(_));
        self.work.advance();
        let error = match write.send(self.client).await {
            Ok(stored) => {
                self.succeeded(write, stored, outcome);
                return Ok(());
            }
            Err(error) if matches!(write.action, Action::Rewrite { .. }) => Arc::new(error),
            // The object is gone. Either that was the goal, or its deletion event queues the key again.
            Err(error) if error.is_not_found() && !is_create => return Ok(()),
            // Another object has the name. If the version was a precondition, it may be the same one, and is planned again.
            Err(error)
                if error.is_conflict()
                    && matches!(&write.action, Action::Delete(options) if options.resource_version.is_none()) =>
            {
                return Ok(());
            }
            // Nothing can be created in a terminating namespace, and its contents are deleted anyway.
            Err(error) if error.is_namespace_terminating() => return Ok(()),
            Err(error) => Arc::new(error),
        };
        if matches!(*error, Error::Transport(_)) || error.code().is_some_and(|code| code >= 500) {
            self.expect(write, Expectation::Unknown(write.resource.clone().into(), write.key.clone()));
        }
        outcome.failed = true;
        // The conflict of a create does not come from a stale cache: a contended quota causes it.
        let is_stale = error.is_already_exists() || !is_create && (error.is_conflict() || is_uid_mismatch(&error));
        if !is_stale {
            if let Some(event) = &write.on_failure {
                self.record(event, &error.to_string());
            }
            outcome.error.get_or_insert_with(|| error.clone());
        }
        Err(SyncError::Write { resource: write.resource.plural.clone(), key: write.key.clone(), error, is_stale })
    }

    fn succeeded(&self, write: &Write, stored: Stored, outcome: &mut Outcome) {
        if let Action::Delete(options) = &write.action {
            outcome.deleted += 1;
            if let Some(uid) = &options.uid {
                self.expect(write, Expectation::Deleted(write.key.clone(), uid.clone()));
            }
        } else if let Ok(revision) = stored.resource_version.parse() {
            self.expect(write, Expectation::Revision(revision));
        }
        outcome.created += usize::from(matches!(write.action, Action::Create(_)));
        for (counter, labels, count) in &write.counts {
            counter.add(&labels.iter().map(String::as_str).collect::<Vec<_>>(), *count);
        }
        for event in &write.on_success {
            self.record(event, if write.key.name.is_empty() { &stored.name } else { "" });
        }
    }

    /// A write to a resource that the controller does not watch cannot make its plans stale.
    fn expect(&self, write: &Write, expectation: Expectation) {
        if let Some(informer) = self.informers.erased(&write.resource) {
            self.expectations.expect(self.key, informer, expectation);
        }
    }

    fn record(&self, event: &Event, suffix: &str) {
        self.events.record_for(event.regarding.clone(), event.kind, event.reason, format!("{}{suffix}", event.message));
    }
}

/// Whether a patch was rejected because it has the uid of an earlier object with the same name.
fn is_uid_mismatch(error: &Error) -> bool {
    let Error::Status { code: 422, status, .. } = error else { return false };
    let details = Status::from_json(status).ok().and_then(|status| status.details);
    details.is_some_and(|details| details.causes.iter().any(|cause| cause.field == "metadata.uid"))
}

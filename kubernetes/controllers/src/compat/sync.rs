//! From a key to its writes.

use std::{
    collections::HashMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Client, Error, EventRecorder, Key, Queue, Resource};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use serde_json::Value;
use time::OffsetDateTime;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use super::{
    Controller, Metrics, ask_all, feed, place,
    plan::{Action, Event, Outcome, Plan, Step, Write},
    view::{Answered, Indexes, Stop},
    written::Written,
};

/// A cache that lags for longer does not hold up work any more.
const LAG_MAX: Duration = Duration::from_secs(300);
/// How often one plan may stop to ask questions.
const ROUNDS_MAX: usize = 1000;
/// The shortest timer that a failed plan keeps; shorter ones would defeat the backoff.
const AFTER_FAILURE_MIN: Duration = Duration::from_secs(1);
/// Writes of one plan that are under way together.
const WRITES_MAX: usize = 64;

/// One controller at work.
pub struct Worker {
    pub name: &'static str,
    pub controller: Box<dyn Controller>,
    pub client: Client,
    /// The client of the caches, which may list everything.
    pub reader: Client,
    pub events: EventRecorder,
    /// What its caches show.
    pub watched: Vec<Resource>,
    pub indexes: Arc<Indexes>,
    pub queue: Queue<Key>,
    pub metrics: Metrics,
    /// What the caches must show before a key is planned again.
    pub written: Mutex<HashMap<Key, Vec<Written>>>,
    /// Since when keys wait.
    pub added: Mutex<HashMap<Key, Instant>>,
    /// What plans left for the next one.
    pub memories: Mutex<HashMap<Key, Value>>,
    pub clock: fn() -> OffsetDateTime,
}

impl Worker {
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let watches = self.controller.watches();
        let caches: Vec<_> = watches.iter().map(|watch| self.indexes.cache(&watch.resource)).collect();
        for cache in caches {
            tokio::select! {
                () = cache.synced() => {}
                () = stop.cancelled() => return,
            }
        }
        let mut feeds = JoinSet::new();
        for watch in watches {
            feeds.spawn(feed(self.clone(), watch));
        }
        self.controller.first().into_iter().for_each(|key| self.queue.add(key));
        let mut workers = JoinSet::new();
        for _ in 0..self.controller.workers() {
            workers.spawn(self.clone().work(stop.clone()));
        }
        stop.cancelled().await;
        self.queue.close();
        while workers.join_next().await.is_some() {}
    }

    async fn work(self: Arc<Self>, stop: CancellationToken) {
        while let Some(key) = self.queue.next().await {
            self.metrics.depth.set(i64::try_from(self.queue.len()).unwrap_or(i64::MAX));
            if let Some(since) = self.added.lock().remove(&key) {
                self.metrics.queue_duration.observe(since.elapsed().as_secs_f64());
            }
            let timer = self.metrics.work_duration.start_timer();
            // A stop lets started writes finish, but does not wait for caches or answers.
            let Some(planned) = stop.run_until_cancelled(self.plan(&key)).await else { return };
            let (again, result) = match planned {
                Ok(plan) => (plan.again, self.carry_out(&key, plan).await),
                Err(failure) => (None, Err(failure)),
            };
            self.requeue(&key, again, result);
            timer.observe_duration();
            self.queue.done(&key);
        }
    }

    fn requeue(&self, key: &Key, again: Option<Duration>, result: Result<(), Failure>) {
        let Err(failure) = result else {
            self.queue.forget(key);
            if let Some(delay) = again {
                self.queue.add_after(key.clone(), delay);
            }
            return;
        };
        // Conflicts are everyday: the cache was behind.
        if failure.expected {
            debug!(controller = self.name, %key, error = failure.text, "tried again");
        } else {
            warn!(controller = self.name, %key, error = failure.text, "failed, tried again");
        }
        self.metrics.retries.inc();
        match failure.retry_after {
            Some(delay) => self.queue.add_after(key.clone(), delay.min(self.controller.longest_retry())),
            None => self.queue.retry(key.clone()),
        }
        // The plan's timer may be a deadline, which must not wait for the backoff.
        if let Some(delay) = again {
            self.queue.add_after(key.clone(), delay.max(AFTER_FAILURE_MIN));
        }
    }

    async fn plan(&self, key: &Key) -> Result<Plan, Failure> {
        self.catch_up(key).await?;
        let memory = self.memories.lock().get(key).cloned().unwrap_or_default();
        let mut view = Answered { indexes: &self.indexes, answers: HashMap::new(), memory };
        for _ in 0..ROUNDS_MAX {
            let now = (self.clock)();
            // One object that a plan cannot take must not end the work on all others.
            let questions = match catch_unwind(AssertUnwindSafe(|| self.controller.plan(key, &view, now))) {
                Ok(Ok(plan)) => return Ok(plan),
                Ok(Err(Stop::Retry(text))) => return Err(Failure::new(text)),
                Ok(Err(Stop::Ask(question))) => vec![question],
                Ok(Err(Stop::AskAll(questions))) => questions,
                Err(_) => {
                    error!(controller = self.name, %key, "the plan panicked");
                    return Err(Failure::new("the plan panicked"));
                }
            };
            let answers = ask_all(&self.client, &questions).await;
            view.answers.extend(questions.into_iter().zip(answers));
        }
        Err(Failure::new("too many questions for one plan"))
    }

    /// Waits until the caches show what was written for this key.
    async fn catch_up(&self, key: &Key) -> Result<(), Failure> {
        let Some(written) = self.written.lock().remove(key) else { return Ok(()) };
        let shown = async {
            for written in &written {
                written.shown(&self.indexes, &self.reader).await?;
            }
            Ok::<_, Error>(())
        };
        let shown = tokio::time::timeout(LAG_MAX, shown).await;
        match shown {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                self.written.lock().insert(key.clone(), written);
                return Err(Failure::new(format!("cannot check whether the last write was stored: {error}")));
            }
            Err(_) => warn!(controller = self.name, %key, "the caches do not show the last writes, going on without"),
        }
        Ok(())
    }

    async fn carry_out(&self, key: &Key, plan: Plan) -> Result<(), Failure> {
        if plan.memory.is_null() {
            self.memories.lock().remove(key);
        } else {
            self.memories.lock().insert(key.clone(), plan.memory);
        }
        for event in &plan.events {
            self.tell(event, "");
        }
        let (mut outcome, mut failure) = (Outcome::default(), None);
        self.steps(key, plan.steps, &mut outcome, &mut failure).await;
        for write in plan.then.map(|then| then(&outcome)).unwrap_or_default() {
            if let Err(failed) = self.write(key, &write, &mut Outcome::default()).await {
                failed.note(&mut failure);
            }
        }
        failure.or(plan.error.map(Failure::new)).map_or(Ok(()), Err)
    }

    /// Runs the steps until one fails.
    async fn steps(&self, key: &Key, steps: Vec<Step>, outcome: &mut Outcome, failure: &mut Option<Failure>) {
        let singly = |writes: Vec<Write>| writes.into_iter().map(|write| vec![write]).collect();
        for step in steps {
            let (chains, first_batch): (Vec<Vec<Write>>, _) = match step {
                Step::One(write) => (vec![vec![write]], 1),
                Step::Slowly(writes) => (singly(writes), 1),
                Step::Together(writes) => (singly(writes), usize::MAX),
                Step::SlowChains(chains) => (chains, 1),
                Step::Chains(chains) => (chains, usize::MAX),
                Step::Try(steps) => {
                    Box::pin(self.steps(key, steps, outcome, failure)).await;
                    continue;
                }
            };
            if let Err(failed) = self.batches(key, &chains, first_batch, outcome).await {
                return failed.note(failure);
            }
        }
    }

    /// Runs the chains in batches of doubling size, until a batch has a failure.
    async fn batches(
        &self,
        key: &Key,
        mut left: &[Vec<Write>],
        mut batch: usize,
        outcome: &mut Outcome,
    ) -> Result<(), Failure> {
        while !left.is_empty() {
            let (now, later) = left.split_at(batch.min(left.len()));
            let chains: Vec<_> = now.iter().map(|chain| self.chain(key, chain)).collect();
            // In order, so that the same refusals always put the same message into a status.
            let results: Vec<_> = stream::iter(chains).buffered(WRITES_MAX).collect().await;
            let mut failure = None;
            for (one, result) in results {
                outcome.created += one.created;
                outcome.deleted += one.deleted;
                if let Err(failed) = result {
                    outcome.failed = true;
                    outcome.error = outcome.error.take().or(one.error);
                    failed.note(&mut failure);
                }
            }
            if let Some(failure) = failure {
                return Err(failure);
            }
            left = later;
            batch = batch.saturating_mul(2);
        }
        Ok(())
    }

    async fn chain(&self, key: &Key, writes: &[Write]) -> (Outcome, Result<(), Failure>) {
        let mut outcome = Outcome::default();
        for write in writes {
            if let Err(failure) = self.write(key, write, &mut outcome).await {
                return (outcome, Err(failure));
            }
        }
        (outcome, Ok(()))
    }

    async fn write(&self, key: &Key, write: &Write, outcome: &mut Outcome) -> Result<(), Failure> {
        let resource = &write.resource;
        let client = &self.client;
        let answer = match &write.action {
            Action::Create(object) => client.create(resource, object).await,
            Action::Update(object) => client.update(resource, object).await,
            Action::UpdateStatus(object) => client.update_status(resource, object).await,
            Action::UpdateSubresource(name, object) => client.update_subresource(resource, name, object).await,
            Action::Patch(key, patch) => client.patch(resource, &key.namespace, &key.name, patch).await,
            Action::PatchStatus(key, patch) => client.patch_status(resource, &key.namespace, &key.name, patch).await,
            Action::Delete(key, options) => client.delete(resource, &key.namespace, &key.name, options).await,
        };
        let error = match answer {
            Ok(answer) => {
                self.note(key, write, &answer);
                match write.action {
                    Action::Create(_) => outcome.created += 1,
                    Action::Delete(..) => outcome.deleted += 1,
                    _ => {}
                }
                for (counter, labels, count) in &write.counts {
                    counter.add(&labels.iter().map(String::as_str).collect::<Vec<_>>(), *count);
                }
                for event in &write.done {
                    let is_named = !matches!(&write.action, Action::Create(object) if object.name().is_empty());
                    self.tell(event, if is_named { "" } else { answer.name() });
                }
                return Ok(());
            }
            // It is gone, which is what was wanted, or what its own change will tell.
            Err(error) if error.is_not_found() && !matches!(write.action, Action::Create(_)) => return Ok(()),
            Err(error) if error.is_conflict() && matches!(write.action, Action::Delete(..)) => return Ok(()),
            // Nothing more can be made there, and what is there goes by itself.
            Err(error) if error.is_namespace_terminating() => return Ok(()),
            Err(error) => error,
        };
        if matches!(error, Error::Transport(_)) || error.code().is_some_and(|code| code >= 500) {
            self.expect(key, resource, Written::Unclear(resource.clone(), write.key()));
        }
        outcome.failed = true;
        // A quota that many use at once refuses creates with a conflict.
        let is_create = matches!(write.action, Action::Create(_));
        let expected = error.is_already_exists() || !is_create && (error.is_conflict() || is_other_uid(&error));
        if !expected {
            if let Some(event) = &write.failed {
                self.tell(event, &error.to_string());
            }
            outcome.error.get_or_insert_with(|| error.to_string());
        }
        let text = format!("{}: {error}", place(resource, &write.key()));
        Err(Failure { text, expected, retry_after: error.retry_after() })
    }

    fn note(&self, key: &Key, write: &Write, answer: &Object) {
        let shown = match &write.action {
            Action::Delete(object, options) => {
                let Some(uid) = &options.uid else { return };
                Written::Gone(write.resource.clone(), object.clone(), uid.clone())
            }
            _ if answer.resource_version().is_empty() => return,
            _ => Written::At(write.resource.clone(), answer.resource_version().to_owned()),
        };
        self.expect(key, &write.resource, shown);
    }

    fn expect(&self, key: &Key, resource: &Resource, shown: Written) {
        if !self.watched.contains(resource) {
            return;
        }
        let mut written = self.written.lock();
        let written = written.entry(key.clone()).or_default();
        if written.last() != Some(&shown) {
            written.push(shown);
        }
    }

    fn tell(&self, event: &Event, error: &str) {
        self.events.event(&event.about, event.kind, event.reason, format!("{}{error}", event.message));
    }
}

/// Whether a patch was refused because it names the uid of a predecessor.
fn is_other_uid(error: &Error) -> bool {
    let Error::Status { code: 422, status, .. } = error else { return false };
    status.items("/details/causes").iter().any(|cause| cause["field"] == "metadata.uid")
}

/// Why a key is tried again.
struct Failure {
    text: String,
    expected: bool,
    /// How long the API server asked to wait.
    retry_after: Option<Duration>,
}

impl Failure {
    fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), expected: false, retry_after: None }
    }

    /// Keeps the failure that is worth reporting: the first unexpected one.
    fn note(self, kept: &mut Option<Self>) {
        if kept.as_ref().is_none_or(|kept| kept.expected && !self.expected) {
            *kept = Some(self);
        }
    }
}

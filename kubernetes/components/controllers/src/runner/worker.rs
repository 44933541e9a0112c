//! The work queue of one controller: event handlers add keys, and workers sync them.

use std::{
    collections::HashMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{
    Client, EventRecorder, Key, Queue, Subscription,
    progress::{Progress, Work, compute_apart},
};
use api_types::ApiObject;
use futures::FutureExt;
use host::task::SpawnInSet as _;
use parking_lot::Mutex;
use time::OffsetDateTime;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use super::{
    Controller, Instance, Plan, Stop, View, Watch,
    error::SyncError,
    executor::Executor,
    expectations::{Expectations, Waited},
    informers::Informers,
    metrics::Metrics,
    plan::State,
    read::send_requests,
    slow_events::SlowEvents,
    throttle::{Throttle, period_for},
};

/// How often one plan may stop for live reads.
const READ_ROUNDS_MAX: usize = 1000;
/// The shortest requeue delay that a failed plan keeps. A shorter one would defeat the backoff.
const REQUEUE_AFTER_FAILURE_MIN: Duration = Duration::from_secs(1);
/// How many read objects a creation or deletion makes up for. Waiting would not save a sync that mostly does those.
const WRITE_CREDIT: usize = 64;
/// What a key that a plan queues costs, in read objects.
const ENQUEUE_COST: usize = 10;

pub struct Worker {
    name: &'static str,
    controller: Arc<dyn Controller>,
    client: Client,
    /// The client of the informers, which may list everything.
    reader: Client,
    events: EventRecorder,
    informers: Arc<Informers>,
    queue: Queue<Key>,
    metrics: Metrics,
    progress: Arc<Progress>,
    expectations: Expectations,
    throttle: Throttle<Key>,
    /// When each waiting key was queued, for the metrics.
    queued_at: Mutex<HashMap<Key, Instant>>,
    states: Mutex<HashMap<Key, State>>,
    clock: fn() -> OffsetDateTime,
}

impl Worker {
    pub fn new(instance: Instance, watches: &[Watch], reader: &Client, clock: fn() -> OffsetDateTime) -> Self {
        Self {
            name: instance.name,
            events: EventRecorder::new(instance.client.clone(), instance.event_source, ""),
            client: instance.client,
            reader: reader.clone(),
            informers: Arc::new(watches.iter().map(|watch| watch.start(reader)).collect()),
            queue: Queue::<Key>::with_max_backoff(instance.controller.max_backoff()).taking_turns(|key| &key.namespace),
            metrics: Metrics::of(instance.queue_name),
            progress: Progress::register(instance.name),
            controller: instance.controller.into(),
            expectations: Expectations::default(),
            throttle: Throttle::default(),
            queued_at: Mutex::default(),
            states: Mutex::default(),
            clock,
        }
    }

    /// `watches` are those that the worker was made with.
    pub async fn run(self: Arc<Self>, watches: Vec<Watch>, stop: CancellationToken) {
        for (watch, informer) in watches.iter().zip(self.informers.iter()).filter(|(watch, _)| !watch.is_optional) {
            self.progress.needs(informer.clone(), &watch.resource.plural);
        }
        for (index, informer) in self.informers.iter().enumerate() {
            let waited = if watches[index].is_optional {
                stop.run_until_cancelled(informer.synced_or_refused()).await
            } else {
                stop.run_until_cancelled(informer.synced()).await
            };
            if waited.is_none() {
                return;
            }
        }
        let mut handlers = JoinSet::new();
        for (watch, informer) in watches.into_iter().zip(self.informers.iter()) {
            if watch.handler.is_some() {
                handlers.spawn_boxed(self.clone().handle_events(watch, informer.subscribe()));
            }
        }
        self.controller.initial_keys().into_iter().for_each(|key| self.queue.add(key));
        let mut workers = JoinSet::new();
        for _ in 0..self.controller.workers() {
            workers.spawn_boxed(self.clone().process_keys(stop.clone()));
        }
        stop.cancelled().await;
        self.queue.close();
        while workers.join_next().await.is_some() {}
    }

    async fn handle_events(self: Arc<Self>, watch: Watch, mut deltas: Subscription<dyn ApiObject>) {
        let Some(handler) = watch.handler else { return };
        let view = View::new(self.informers.clone(), None);
        let mut slow_events = SlowEvents::default();
        loop {
            let delta = deltas.recv().await;
            let object = delta.object().clone();
            // A panic over one object must not end the handling of all others.
            match slow_events.handle(|| catch_unwind(AssertUnwindSafe(|| handler(delta, &view)))) {
                Ok(keys) => keys.into_iter().for_each(|key| self.enqueue(key)),
                Err(_) => {
                    let object = format!("{} {}", watch.resource.plural, Key::from_object(&*object));
                    error!(controller = self.name, object, "the event handler panicked");
                }
            }
        }
    }

    fn enqueue(&self, key: Key) {
        self.metrics.adds.inc();
        let mut queued_at = self.queued_at.lock();
        if !queued_at.contains_key(&key) {
            queued_at.insert(key.clone(), Instant::now());
        }
        drop(queued_at);
        self.queue.add(key);
    }

    async fn process_keys(self: Arc<Self>, stop: CancellationToken) {
        while let Some(key) = self.queue.next().await.filter(|_| !stop.is_cancelled()) {
            if let Some(delay) = self.throttle.delay(&key) {
                self.queue.add_after(key.clone(), delay);
                self.queue.done(&key);
                continue;
            }
            self.metrics.depth.set(i64::try_from(self.queue.len()).unwrap_or(i64::MAX));
            if let Some(since) = self.queued_at.lock().remove(&key) {
                self.metrics.queue_duration.observe(since.elapsed().as_secs_f64());
            }
            let timer = self.metrics.work_duration.start_timer();
            // A panic over one object must not end the work on all others.
            if AssertUnwindSafe(self.sync(&key, &stop)).catch_unwind().await.is_err() {
                error!(controller = self.name, %key, "the sync panicked");
                self.requeue(&key, None, Err(SyncError::Panic));
            }
            timer.observe_duration();
            self.queue.done(&key);
        }
    }

    async fn sync(&self, key: &Key, stop: &CancellationToken) {
        // A stop lets started writes finish, but does not wait for informers or live reads.
        match stop.run_until_cancelled(self.expectations.wait(key, &self.reader)).await {
            None => return,
            Some(Ok(Waited::Satisfied)) => {}
            Some(Ok(Waited::TimedOut)) => {
                warn!(controller = self.name, %key, "expectations expired: the informers do not show the last writes");
            }
            Some(Err(error)) => return self.requeue(key, None, Err(SyncError::Expectations(error))),
        }
        // The wait above is not a stall: it ends by itself, and an informer that fails is reported as such.
        let work = self.progress.begin(format!("the sync of {key}"));
        let Some(planned) = stop.run_until_cancelled(self.plan(key, &work)).await else { return };
        let (requeue_after, result) = match planned {
            Ok((plan, cost)) => (plan.requeue_after, self.execute(key, plan, cost, &work).await),
            Err(error) => (None, Err(error)),
        };
        self.requeue(key, requeue_after, result);
    }

    /// Returns the plan with its cost in read objects.
    async fn plan(&self, key: &Key, work: &Work<'_>) -> Result<(Plan, usize), SyncError> {
        let state = self.states.lock().get(key).cloned();
        let mut view = View::new(self.informers.clone(), state);
        for _ in 0..READ_ROUNDS_MAX {
            let now = (self.clock)();
            work.advance();
            let controller = self.controller.clone();
            let owned_key = key.clone();
            let planned;
            (planned, view) = compute_apart(move || (controller.plan(&owned_key, &view, now), view)).await;
            let requests = match planned {
                Ok(plan) => {
                    return view
                        .unreadable
                        .take()
                        .map_or(Ok((plan, view.cost())), |object| Err(SyncError::Unreadable(object)));
                }
                Err(Stop::Retry(error)) => {
                    self.throttle.take(key, period_for(view.cost()));
                    return Err(SyncError::Plan(error));
                }
                Err(Stop::Read(requests)) => requests,
            };
            view.responses.extend(send_requests(&self.client, requests, &|| work.advance()).await);
        }
        Err(SyncError::TooManyReads)
    }

    async fn execute(&self, key: &Key, mut plan: Plan, cost: usize, work: &Work<'_>) -> Result<(), SyncError> {
        match plan.state.take() {
            Some(state) => self.states.lock().insert(key.clone(), state),
            None => self.states.lock().remove(key),
        };
        let cost = cost + plan.enqueue.len() * ENQUEUE_COST;
        plan.enqueue.drain(..).for_each(|other| self.enqueue(other));
        let Self { client, events, informers, expectations, .. } = self;
        let result = Executor { key, client, events, informers, expectations, work }.execute(plan).await;
        let credit = result.as_ref().map_or(0, |outcome| (outcome.created + outcome.deleted) * WRITE_CREDIT);
        let period = period_for(cost.saturating_sub(credit));
        if self.controller.batches_updates() && expectations.is_pending(key) {
            self.throttle.take_for_update(key, period);
        } else {
            self.throttle.take(key, period);
        }
        result.map(drop)
    }

    fn requeue(&self, key: &Key, requeue_after: Option<Duration>, result: Result<(), SyncError>) {
        let Err(error) = result else {
            self.queue.forget(key);
            if let Some(delay) = requeue_after {
                self.queue.add_after(key.clone(), delay);
            }
            return;
        };
        if error.is_stale() {
            debug!(controller = self.name, %key, %error, "the cache was stale, retrying");
        } else {
            warn!(controller = self.name, %key, %error, "sync failed, retrying");
        }
        self.metrics.retries.inc();
        match error.retry_after() {
            Some(delay) => self.queue.add_after(key.clone(), delay.min(self.controller.max_backoff())),
            None => self.queue.retry(key.clone()),
        }
        // The plan's delay may be a deadline, which must not wait for the backoff.
        if let Some(delay) = requeue_after {
            self.queue.add_after(key.clone(), delay.max(REQUEUE_AFTER_FAILURE_MIN));
        }
    }
}

#[cfg(test)]
mod tests {
    use api_client::{
        Body, BoxError, Service,
        progress::{STALL_TIMEOUT, stalls},
    };
    use api_types::core::Pod;

    use super::*;
    use crate::runner::{Planned, expectations::Expectation};

    struct Idle;

    impl Controller for Idle {
        fn watches(&self) -> Vec<Watch> {
            Vec::new()
        }

        fn plan(&self, _: &Key, _: &View, _: OffsetDateTime) -> Planned {
            Ok(Plan::none())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_expectations_is_not_a_stall() {
        let silent = tower::service_fn(|_| std::future::pending::<Result<http::Response<Body>, BoxError>>());
        let client = Client::over(Service::new(silent));
        let name = "idle";
        let instance =
            Instance { controller: Box::new(Idle), name, queue_name: name, event_source: name, client: client.clone() };
        let worker = Worker::new(instance, &[], &client, OffsetDateTime::now_utc);
        let key = Key::new("default", "a");
        let stop = CancellationToken::new();
        worker.expectations.expect(&key, &client.informer::<Pod>().erase(), Expectation::Revision(1));
        let mut sync = std::pin::pin!(worker.sync(&key, &stop));
        assert!(tokio::time::timeout(STALL_TIMEOUT * 2, &mut sync).await.is_err());
        assert!(stalls().iter().all(|stall| stall.component != name));
        sync.await;
    }
}

//! The task that owns the cache and the queue. It applies events and schedules one pod after another, while other tasks
//! do the writes.

mod event_handlers;
mod failure;
mod gang;
mod schedule_one;

use std::{collections::HashMap, future::poll_fn, pin::pin, sync::Arc, time::Duration};

use api_client::{
    Client, EventRecorder, Informer,
    progress::{Progress, compute},
};
use api_types::{core::PersistentVolumeClaim, resource::ResourceClaim, scheduling_v1alpha2::PodGroup};
use event_handlers::Subscriptions;
use host::task::SpawnInSet as _;
use schedule_one::FinishedBinding;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinError, JoinSet},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::{
    bind::{Cancellation, ClaimWaiters},
    cache::Cache,
    config::Options,
    framework::{ObjectKey, PodParser},
    metrics::METRICS,
    queue::{Backoff, QueuedPod, SchedulingQueue},
    schedule::Algorithm,
};

/// No pod is scheduled while this many writes are in flight.
const WRITES_MAX: u32 = 256;
/// The loop yields after this many scheduling cycles, or after this time. In a busy API server's process a turn comes
/// only every few milliseconds, and pods that are bound one by one each cause an update of their owners and Services.
const CYCLES_PER_TURN: u32 = 64;
const TURN_MAX: Duration = Duration::from_millis(5);

/// What the loop has to do after a write task. Most have nothing to report.
enum FollowUp {
    /// A binding has failed or has assumed devices.
    Binding(Box<FinishedBinding>),
    /// A victim of this pod was not deleted, or its condition was not written. No event will retry the pod.
    Retry(ObjectKey),
}

type WriteResult = Option<FollowUp>;

struct Scheduler {
    client: Client,
    options: Options,
    /// One recorder for each profile, which is its source.
    recorders: Vec<EventRecorder>,
    cache: Cache,
    queue: SchedulingQueue,
    algorithm: Algorithm,
    parser: PodParser,
    /// The pods that have a node in the cache, but for which the informer has not reported one yet.
    assumed_pods: HashMap<ObjectKey, QueuedPod>,
    /// The assumed pods whose binding cycle has a PreBind step.
    pre_binds: HashMap<ObjectKey, Arc<Cancellation>>,
    write_permits: Arc<Semaphore>,
    /// Dropping the scheduler aborts the writes, so that none follows the loss of the lease.
    writes: JoinSet<WriteResult>,
    claims: Informer<PersistentVolumeClaim>,
    claim_waiters: ClaimWaiters,
    resource_claims: Informer<ResourceClaim>,
    pod_groups: Option<Informer<PodGroup>>,
}

/// Each turn of the loop runs off the runtime's threads.
pub async fn run(client: Client, options: Options, stop: CancellationToken) {
    let mut turns = pin!(take_turns(client, options, stop));
    poll_fn(|context| compute(|| turns.as_mut().poll(context))).await;
}

async fn take_turns(client: Client, options: Options, stop: CancellationToken) {
    let progress = Progress::register("scheduler");
    let synced = Subscriptions::synced(&client, &options, &progress);
    let Some(mut subscriptions) = stop.run_until_cancelled(synced).await else { return };
    let mut scheduler = Scheduler {
        recorders: options
            .profiles
            .iter()
            .map(|profile| EventRecorder::new(client.clone(), &profile.name, ""))
            .collect(),
        cache: Cache::default(),
        queue: SchedulingQueue::new(Backoff { initial: options.first_backoff, max: options.longest_backoff }),
        algorithm: Algorithm::default(),
        parser: PodParser::default(),
        assumed_pods: HashMap::new(),
        pre_binds: HashMap::new(),
        write_permits: Arc::new(Semaphore::new(WRITES_MAX as usize)),
        writes: JoinSet::new(),
        claims: client.informer(),
        claim_waiters: ClaimWaiters::default(),
        resource_claims: client.informer(),
        pod_groups: None,
        client,
        options,
    };

    let mut cycles = 0;
    let mut turn_began = Instant::now();
    while !stop.is_cancelled() {
        let work = progress.begin("applying the informers' changes");
        while let Some(result) = scheduler.writes.try_join_next() {
            scheduler.finish_write(result);
        }
        // This order matters: a finished binding's devices are no longer assumed, and its claims are among the changes.
        subscriptions.drain(&mut scheduler);
        drop(work);
        let can_write = scheduler.write_permits.available_permits() > 0;
        if can_write && let Some(queued) = scheduler.queue.pop(Instant::now()) {
            let pod = queued.pod.key();
            let began = Instant::now();
            let work = progress.begin(format!("the cycle of pod {pod}"));
            scheduler.schedule_one(queued).await;
            drop(work);
            scheduler.queue.record_cycle(pod.namespace, began.elapsed(), Instant::now());
            if let Some(informer) = &scheduler.pod_groups {
                subscriptions.add_pod_groups(informer);
            }
            cycles += 1;
            if cycles == CYCLES_PER_TURN || turn_began.elapsed() >= TURN_MAX {
                scheduler.update_gauges();
                tokio::task::yield_now().await;
                (cycles, turn_began) = (0, Instant::now());
            }
            continue;
        }
        scheduler.update_gauges();
        let deadline = scheduler.queue.next_deadline().filter(|_| can_write);
        tokio::select! {
            (handler, delta) = subscriptions.recv() => {
                let _work = progress.begin("applying an informer's change");
                scheduler.handle(&handler, delta);
            }
            // A write holds its permit until it ends, so this also signals that a permit is free.
            Some(result) = scheduler.writes.join_next() => scheduler.finish_write(result),
            () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            () = stop.cancelled() => {}
        }
        (cycles, turn_began) = (0, Instant::now());
    }
    // This waits for the requests in flight, but not for bindings that still wait for volumes.
    let _ = scheduler.write_permits.acquire_many(WRITES_MAX).await;
}

impl Scheduler {
    fn profile_index(&self, scheduler_name: &str) -> Option<usize> {
        self.options.profiles.iter().position(|profile| profile.name == scheduler_name)
    }

    /// Reserves a permit at once if one is free, so that the loop sees it as taken before the write's task has started.
    fn reserve_write(&self) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        let permits = self.write_permits.clone();
        let reserved = permits.clone().try_acquire_owned().ok();
        async move { if reserved.is_some() { reserved } else { permits.acquire_owned().await.ok() } }
    }

    fn spawn_write(&mut self, write: impl Future<Output = ()> + Send + 'static) {
        let permit = self.reserve_write();
        self.writes.spawn_boxed(async move {
            let _permit = permit.await;
            write.await;
            None
        });
    }

    fn finish_write(&mut self, result: Result<WriteResult, JoinError>) {
        match result {
            Ok(Some(FollowUp::Binding(finished))) => self.finish_binding(*finished),
            Ok(Some(FollowUp::Retry(pod))) => self.queue.retry_after_backoff(&pod),
            Ok(None) => {}
            Err(error) => error!(%error, "a write task failed"),
        }
    }

    fn update_gauges(&self) {
        METRICS.set_sizes(
            self.queue.lengths(),
            self.cache.node_count(),
            self.cache.pod_count(),
            self.assumed_pods.len(),
        );
    }
}

//! The scheduler at work: news in, one pod after the other decided, many bindings under way.

use std::{collections::HashMap, sync::Arc, time::Duration};

use api_client::{Cache, Change, Client, EventRecorder, Key, Kind};
use schema::{Object, ObjectExt};
use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    Options,
    cluster::Slot,
    decide::Decider,
    metrics::METRICS,
    news::{News, Sources},
    plugin::PluginSet,
    pod::{Pod, node_of},
    preempt::Budget,
    queue::{PodQueue, Queued},
    selector::Labels,
    storage::Kind as StorageKind,
    wake::{Cause, helps},
};

/// Requests under way; the next decision waits for one of them to end.
const WRITES_MAX: usize = 256;
/// How often the sizes are told while nothing waits.
const SIZES_EVERY: u64 = 64;

pub struct Scheduler {
    pub client: Client,
    pub options: Options,
    /// One a profile, named like it.
    pub events: Vec<EventRecorder>,
    pub decider: Decider,
    pub queue: PodQueue,
    /// Pods that have a node here but not in the API yet.
    pub binding: HashMap<Key, Queued>,
    pub writes: Arc<Semaphore>,
    /// Bindings and other writes. They are aborted with the scheduler, so that none follows the loss of the lease.
    pub tasks: JoinSet<()>,
    pub claims: Arc<Cache>,
    pub news: mpsc::UnboundedSender<News>,
}

pub async fn run(client: Client, options: Options, stop: CancellationToken) {
    let (sender, mut news) = mpsc::unbounded_channel();
    let mut sources = Sources::start(&client);
    tokio::select! {
        () = sources.tell(&sender) => {}
        () = stop.cancelled() => return,
    }
    let mut scheduler = Scheduler {
        events: options.profiles.iter().map(|own| EventRecorder::new(client.clone(), &own.name, "")).collect(),
        queue: PodQueue::new(options.first_backoff, options.longest_backoff),
        decider: Decider::default(),
        binding: HashMap::new(),
        writes: Arc::new(Semaphore::new(WRITES_MAX)),
        tasks: JoinSet::new(),
        claims: sources.claims.clone(),
        news: sender,
        client,
        options,
    };

    let mut turn = 0u64;
    loop {
        while let Ok(told) = news.try_recv() {
            scheduler.hear(told);
        }
        if stop.is_cancelled() {
            break;
        }
        if scheduler.writes.available_permits() > 0
            && let Some(queued) = scheduler.queue.pop(Instant::now())
        {
            scheduler.schedule(queued).await;
            turn += 1;
            if turn.is_multiple_of(SIZES_EVERY) {
                scheduler.tell_sizes();
            }
            tokio::task::yield_now().await;
            continue;
        }
        scheduler.tell_sizes();
        let due = scheduler.queue.due().unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
        let writes = scheduler.writes.clone();
        let is_busy = writes.available_permits() == 0;
        tokio::select! {
            Some(told) = news.recv() => scheduler.hear(told),
            () = tokio::time::sleep_until(due), if !is_busy => {}
            // A write may end that tells nobody.
            _ = writes.acquire(), if is_busy => {}
            () = stop.cancelled() => break,
        }
    }
    // What is decided is written.
    let _ = scheduler.writes.acquire_many(WRITES_MAX as u32).await;
}

impl Scheduler {
    fn hear(&mut self, news: News) {
        match news {
            News::Node(change) => self.node_changed(&change),
            News::Pod(change) => self.pod_changed(&change),
            News::Namespace(change) => {
                let labels = change.new.as_deref().map(Labels::of);
                let version = self.decider.cluster.namespaces_version();
                self.decider.cluster.set_namespace(change.object().name(), labels);
                if change.old.is_some() && version != self.decider.cluster.namespaces_version() {
                    self.wake(&Cause::Namespace);
                }
            }
            News::Service(change) => self.decider.workloads.service_changed(&change),
            News::Owner(kind, change) => self.decider.workloads.owner_changed(kind, &change),
            News::Budget(change) => {
                match &change.new {
                    Some(budget) => self.decider.budgets.insert(change.key(), Budget::read(budget)),
                    None => self.decider.budgets.remove(&change.key()),
                };
            }
            News::Storage(kind, change) => {
                self.decider.storage.change(kind, &change);
                // Only the deletion of an attachment makes room.
                if change.new.is_some() != (kind == StorageKind::Attachment) {
                    self.wake(&Cause::Storage(kind, change.object()));
                }
            }
            News::Bound(bound) => self.bound(bound),
        }
    }

    fn node_changed(&mut self, change: &Change) {
        let Some(node) = &change.new else {
            self.decider.cluster.remove_node(change.object().name());
            self.wake(&Cause::NodeGone);
            return;
        };
        let labels = |node: &Object| node["metadata"]["labels"].clone();
        let is_relabelled = change.old.as_ref().is_none_or(|old| labels(old) != labels(node));
        // Heartbeats change nothing that a pod waits for.
        let is_same = change.old.as_ref().is_some_and(|old| {
            !is_relabelled
                && old["spec"] == node["spec"]
                && old["status"]["allocatable"] == node["status"]["allocatable"]
                && old["status"]["images"] == node["status"]["images"]
                && old["status"]["declaredFeatures"] == node["status"]["declaredFeatures"]
        });
        if is_same && self.decider.cluster.keep_node(node) {
            return;
        }
        let slot = self.decider.cluster.set_node(node.clone());
        let is_retainted = change.old.as_ref().is_some_and(|old| old["spec"]["taints"] != node["spec"]["taints"]);
        self.wake(&Cause::Node(slot, is_relabelled || is_retainted));
    }

    fn pod_changed(&mut self, change: &Change) {
        let key = change.key();
        // After a new list, a successor with the same name comes as a change of its predecessor.
        if change.old.as_ref().is_some_and(|old| old.uid() != change.object().uid()) || change.new.is_none() {
            self.queue.remove(&key);
            self.binding.remove(&key);
            self.forget(&key);
            self.clear_nomination(&key);
        }
        let Some(object) = &change.new else { return };
        let node = node_of(object);
        if !node.is_empty() {
            self.queue.remove(&key);
            self.binding.remove(&key);
            self.clear_nomination(&key);
            let pod = Arc::new(Pod::read(object));
            let before = self.decider.cluster.placed(&key);
            if self.decider.cluster.place(pod.clone(), node) {
                if let Some((slot, before)) = before {
                    self.wake(&Cause::Left(slot, &before));
                }
                self.wake(&Cause::Came(&pod));
            }
            return;
        }
        if self.profile_of(object).is_none() {
            return;
        }
        let pod = Arc::new(Pod::read(object));
        if !pod.nominated.is_empty() {
            self.decider.nominated.insert(key.clone(), (pod.nominated.clone(), pod.clone()));
        } else if change.old.as_ref().is_some_and(|old| !old.text("/status/nominatedNodeName").is_empty()) {
            self.clear_nomination(&key);
        }
        if let Some(queued) = self.binding.get_mut(&key)
            && queued.pod.uid == object.uid()
        {
            queued.object = object.clone();
            return;
        }
        self.queue.put(pod, object.clone(), Instant::now());
    }

    /// Takes the pod from its node.
    pub fn forget(&mut self, key: &Key) {
        if let Some((slot, pod)) = self.decider.cluster.remove(key) {
            self.wake(&Cause::Left(slot, &pod));
        }
    }

    /// Room that was made for a pod is free for all again.
    pub fn clear_nomination(&mut self, key: &Key) {
        if let Some((node, pod)) = self.decider.nominated.remove(key)
            && let Some(slot) = self.decider.cluster.slot(&node)
        {
            self.wake(&Cause::Left(slot, &pod));
        }
    }

    fn wake(&mut self, cause: &Cause<'_>) {
        let (cluster, profiles) = (&self.decider.cluster, &self.options.profiles);
        self.queue.wake(Instant::now(), |queued| {
            let profile = profiles.iter().find(|profile| profile.name == scheduler_of(&queued.object));
            profile.is_some_and(|profile| helps(cause, queued, cluster, profile))
        });
    }

    pub fn profile_of(&self, pod: &Object) -> Option<usize> {
        let name = scheduler_of(pod);
        self.options.profiles.iter().position(|profile| profile.name == name)
    }

    async fn schedule(&mut self, queued: Queued) {
        let Some(number) = self.profile_of(&queued.object) else { return };
        if queued.pod.is_ending {
            let text = format!("skip schedule deleting pod: {}", queued.pod.key);
            self.events[number].event(&queued.object, Kind::Warning, "FailedScheduling", text);
            return;
        }
        let start = Instant::now();
        let decision = if self.options.extenders.is_empty() {
            self.decider.decide(&queued.pod, number, &self.options.profiles[number])
        } else {
            match self.decide_with_extenders(&queued, number).await {
                Ok(decision) => decision,
                Err(error) => return self.fail(queued, "SchedulerError", &error, PluginSet::default(), None),
            }
        };
        METRICS.algorithm_seconds.observe(start.elapsed().as_secs_f64());
        match decision {
            Ok(slot) => self.bind(queued, slot),
            Err(failure) => self.give_up(queued, number, failure),
        }
    }

    fn tell_sizes(&self) {
        let cluster = &self.decider.cluster;
        METRICS.sizes(self.queue.lengths(), cluster.len(), cluster.pods(), self.binding.len());
    }

    pub fn node_name(&self, slot: Slot) -> String {
        self.decider.cluster.nodes()[slot].name.clone()
    }
}

fn scheduler_of(pod: &Object) -> &str {
    match pod.text("/spec/schedulerName") {
        "" => "default-scheduler",
        name => name,
    }
}

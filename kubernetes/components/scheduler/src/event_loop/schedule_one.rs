//! One pod's way from the queue to its binding (upstream's `schedule_one.go`).

use std::{collections::HashMap, panic::AssertUnwindSafe, sync::Arc};

use api_client::Kind;
use api_types::{ApiObject, Str, core::ObjectReference};
use futures::FutureExt;
use host::task::SpawnInSet as _;
use tokio::time::Instant;
use tracing::{info, warn};

use super::Scheduler;
use crate::{
    allocator::AllocationError,
    bind::{BindError, Cancellation, ClaimBinder, PreBind, Quorum, VolumeBinder, bind_pod, publish_nomination},
    cache::{ClaimBinding, VolumeBindings},
    extender::ExtenderError,
    framework::{FitError, NodeIndex, ObjectKey, Plugin, PluginSet, PodInfo},
    metrics::{METRICS, Outcome},
    plugins::{ClusterEvent, PodClaims, find_volume_bindings},
    queue::QueuedPod,
    schedule::{Algorithm, ScoredNodes, Unschedulable},
};

/// What is assumed in the cache for a pod.
pub(super) struct Reservation {
    pod: Arc<PodInfo>,
    node: NodeIndex,
    pub node_name: Str,
    volumes: VolumeBindings,
    claims: Vec<ClaimBinding>,
}

pub(super) struct FinishedBinding {
    reservation: Reservation,
    result: Result<(), BindError>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ScheduleError {
    #[error("{}", .0.error)]
    Unschedulable(Unschedulable),
    /// An extender failed that is not `ignorable`.
    #[error(transparent)]
    Extender(ExtenderError),
    #[error(transparent)]
    Allocation(#[from] AllocationError),
    #[error("the scheduling cycle panicked")]
    Panic,
}

impl Scheduler {
    pub(super) async fn schedule_one(&mut self, queued: QueuedPod) {
        let pod = &*queued.pod;
        let Some(profile) = self.profile_index(pod.scheduler_name()) else { return };
        if pod.is_terminating() {
            let message = format!("skip schedule deleting pod: {}", pod.key());
            return self.recorders[profile].record(&*pod.object, Kind::Warning, "FailedScheduling", message);
        }
        match pod.group().filter(|_| self.options.profiles[profile].is_enabled(Plugin::GangScheduling)) {
            Some(group) => self.schedule_group_member(queued, profile, group).await,
            None => self.schedule_alone(queued, profile).await,
        }
    }

    pub(super) async fn schedule_alone(&mut self, queued: QueuedPod, profile: usize) {
        let node = self.select_node(&queued.pod, profile).await;
        match node.and_then(|node| self.reserve(&queued.pod, profile, node)) {
            Ok(reservation) => self.bind(queued, profile, reservation, None),
            Err(ScheduleError::Unschedulable(unschedulable)) => {
                self.handle_unschedulable(queued, profile, unschedulable)
            }
            Err(error) => self.handle_error(queued, &error),
        }
    }

    pub(super) async fn select_node(&mut self, pod: &PodInfo, profile: usize) -> Result<NodeIndex, ScheduleError> {
        let start = Instant::now();
        let select = async {
            if self.options.extenders.is_empty() {
                let profile = (profile, &self.options.profiles[profile]);
                self.algorithm.schedule_pod(pod, profile, &self.cache).map_err(ScheduleError::Unschedulable)
            } else {
                self.schedule_with_extenders(pod, profile).await
            }
        };
        // A panic fails only this pod. The selection changes nothing but the algorithm's own tables.
        let result = AssertUnwindSafe(select).catch_unwind().await.unwrap_or_else(|_| {
            self.algorithm = Algorithm::default();
            Err(ScheduleError::Panic)
        });
        METRICS.algorithm_seconds.observe(start.elapsed().as_secs_f64());
        result
    }

    /// No other pod is scheduled while the extenders are called.
    async fn schedule_with_extenders(&mut self, pod: &PodInfo, profile: usize) -> Result<NodeIndex, ScheduleError> {
        let cache = &self.cache;
        let profile = (profile, &self.options.profiles[profile]);
        let ScoredNodes { nodes, scores } =
            self.algorithm.find_and_score_nodes(pod, profile, cache).map_err(ScheduleError::Unschedulable)?;
        let mut feasible: Vec<_> = nodes.iter().filter_map(|node| cache.nodes()[*node].object.clone()).collect();
        let extenders: Vec<_> = self.options.extenders.iter().filter(|own| own.is_interested_in(&pod.object)).collect();
        let mut error = FitError::new(cache.node_count());
        for extender in &extenders {
            let reasons = extender.filter_nodes(&pod.object, &mut feasible).await.map_err(ScheduleError::Extender)?;
            reasons.iter().for_each(|reason| error.add_reason(reason, 1));
            if feasible.is_empty() {
                // Extenders have no queueing hints, so the hints of all plugins apply.
                error.unschedulable_plugins = PluginSet::all();
                return Err(ScheduleError::Unschedulable(error.into()));
            }
        }
        let mut totals: HashMap<NodeIndex, i64> = nodes.into_iter().zip(scores).collect();
        for extender in extenders {
            for (name, score) in extender.score_nodes(&pod.object, &feasible).await {
                if let Some(total) = cache.node_index(&name).and_then(|node| totals.get_mut(&node)) {
                    *total += score;
                }
            }
        }
        let best = feasible.iter().filter_map(|node| cache.node_index(node.name())).max_by_key(|node| totals[node]);
        best.ok_or_else(|| ScheduleError::Unschedulable(error.into()))
    }

    /// Assumes the pod, its volumes and its devices on a feasible node.
    pub(super) fn reserve(
        &mut self,
        pod: &Arc<PodInfo>,
        profile: usize,
        node: NodeIndex,
    ) -> Result<Reservation, ScheduleError> {
        let profile = &self.options.profiles[profile];
        let info = &self.cache.nodes()[node];
        let claims = match PodClaims::new(pod, profile, &self.cache) {
            Ok(Some(claims)) => claims.bindings(info)?,
            Ok(None) => Vec::new(),
            Err(rejected) => {
                return Err(ScheduleError::Unschedulable(Unschedulable::for_claims(rejected, &self.cache)));
            }
        };
        let object = info.object.clone().expect("a feasible node exists");
        let node_name = info.name.clone();
        let mut volumes = VolumeBindings::default();
        if profile.is_enabled(Plugin::VolumeBinding) {
            volumes = find_volume_bindings(pod, &object, &self.cache);
            self.cache.storage.assume(&volumes, &node_name);
        }
        self.cache.devices.assume(&claims);
        self.cache.set_pod(pod.clone(), &node_name);
        Ok(Reservation { pod: pod.clone(), node, node_name, volumes, claims })
    }

    /// Undoes [`Scheduler::reserve`] within the same cycle. No other pod has seen it, so none is retried.
    pub(super) fn unreserve(&mut self, reservation: &Reservation) {
        self.cache.storage.forget(&reservation.volumes);
        self.cache.devices.forget(&reservation.claims);
        self.cache.remove_pod(&reservation.pod.key());
    }

    /// Starts the binding cycle.
    pub(super) fn bind(
        &mut self,
        queued: QueuedPod,
        profile: usize,
        reservation: Reservation,
        quorum: Option<Arc<Quorum>>,
    ) {
        let attempts = queued.attempts;
        let arrival = queued.arrival;
        let start = Instant::now();
        // The pod is assumed now, and must not count a second time.
        self.clear_nomination(&queued.pod.key());
        self.assumed_pods.insert(queued.pod.key(), queued);

        let client = self.client.clone();
        let recorder = self.recorders[profile].clone();
        let object = &reservation.pod.object;
        let extender = self.options.extenders.iter().find(|own| own.binds() && own.is_interested_in(object));
        let extender = extender.cloned().map(Box::new);
        let pre_bind = self.pre_bind(&reservation, profile, quorum);
        let permits = self.write_permits.clone();
        let reserved = self.reserve_write();
        self.writes.spawn_boxed(async move {
            let Reservation { pod, node_name, volumes, claims, .. } = &reservation;
            let bind = async {
                let mut permit = reserved.await;
                if let Some(pre_bind) = pre_bind {
                    Box::pin(publish_nomination(&client, &pod.object, node_name)).await;
                    Box::pin(pre_bind.run(claims, volumes, node_name, permit.take())).await?;
                    permit = permits.acquire_owned().await.ok();
                }
                let _permit = permit;
                bind_pod(&client, extender.as_deref(), &pod.object, node_name).await
            };
            let result = bind.await;
            if result.is_ok() {
                METRICS.record_attempt(Outcome::Scheduled, pod.scheduler_name(), start.elapsed());
                METRICS.record_scheduled(attempts, arrival.elapsed());
                let message = format!("Successfully assigned {} to {node_name}", pod.key());
                recorder.record_for(reference_without_version(pod), Kind::Normal, "Scheduled", message);
            }
            (result.is_err() || !claims.is_empty())
                .then(|| super::FollowUp::Binding(Box::new(FinishedBinding { reservation, result })))
        });
    }

    /// Returns `None` for a pod that can be bound at once.
    fn pre_bind(
        &mut self,
        reservation: &Reservation,
        profile: usize,
        quorum: Option<Arc<Quorum>>,
    ) -> Option<Box<PreBind>> {
        if reservation.volumes.is_empty() && reservation.claims.is_empty() && quorum.is_none() {
            return None;
        }
        let volumes = VolumeBinder {
            client: self.client.clone(),
            claims: self.claims.clone(),
            changed: self.claim_waiters.register(&reservation.volumes),
            node: self.cache.nodes()[reservation.node].object.clone().expect("a feasible node exists"),
            timeout: self.options.profiles[profile].bind_timeout,
        };
        let timeout = self.options.profiles[profile].device_binding_timeout;
        let claims = ClaimBinder::new(
            self.client.clone(),
            self.resource_claims.clone(),
            reservation.pod.object.clone(),
            timeout,
        );
        let cancellation = Arc::new(Cancellation::default());
        self.pre_binds.insert(reservation.pod.key(), cancellation.clone());
        Some(Box::new(PreBind { claims, volumes, quorum, recorder: self.recorders[profile].clone(), cancellation }))
    }

    /// Fails the binding cycle of a pod that still waits for volumes or devices. Returns false for any other pod.
    pub(super) fn cancel_pre_bind(&self, key: &ObjectKey, reason: &'static str) -> bool {
        self.pre_binds.get(key).is_some_and(|cancellation| cancellation.cancel(reason))
    }

    /// Forgets the assumed devices. After a failure it also forgets the pod and its volumes, and requeues the pod.
    pub(super) fn finish_binding(&mut self, FinishedBinding { reservation, result }: FinishedBinding) {
        let Reservation { pod, node_name, volumes, claims, .. } = reservation;
        if self.cache.devices.forget(&claims) {
            self.requeue_for(&ClusterEvent::DevicesChanged);
        }
        let (key, Err(error)) = (pod.key(), result) else { return };
        self.cache.storage.forget(&volumes);
        // The informer may have reported the pod as assigned, deleted or replaced in the meantime.
        if self.assumed_pods.get(&key).is_none_or(|assumed| assumed.pod.uid() != pod.uid()) {
            return;
        }
        let Some(queued) = self.assumed_pods.remove(&key) else { return };
        let was_nominated = self.pre_binds.remove(&key).is_some();
        self.remove_from_node(&key);
        if matches!(&error, BindError::DefaultBinder(error) if error.is_not_found()) {
            return info!(pod = %key, "the pod was deleted before it was bound");
        }
        warn!(pod = %key, node = %node_name, %error, "failed to bind the pod, retrying");
        // `handle_error` clears only a nomination that the informer has reported.
        if was_nominated && queued.pod.nominated_node_name().is_empty() {
            self.write_cleared_nomination(pod);
        }
        self.handle_error(queued, &error);
    }
}

/// The reference for an event about a write, which has made the cached resource version outdated.
pub(super) fn reference_without_version(pod: &PodInfo) -> ObjectReference {
    ObjectReference { resource_version: Str::default(), ..pod.object.object_reference() }
}

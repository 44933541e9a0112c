//! One pod's way from the queue to its binding (upstream's `schedule_one.go`).

use std::collections::HashMap;

use api_client::Kind;
use api_types::{ApiObject, Str, core::ObjectReference};
use tokio::time::Instant;
use tracing::{info, warn};

use super::Scheduler;
use crate::{
    bind::{BindError, VolumeBinder, bind_pod},
    cache::VolumeBindings,
    extender::ExtenderError,
    framework::{FitError, NodeIndex, ObjectKey, Plugin, PluginSet, PodInfo},
    metrics::{METRICS, Outcome},
    plugins::find_volume_bindings,
    queue::QueuedPod,
    schedule::{ScoredNodes, Unschedulable},
};

pub(super) struct FailedBinding {
    key: ObjectKey,
    uid: Str,
    node_name: Str,
    error: BindError,
    /// The volume bindings that were assumed for the pod.
    volumes: VolumeBindings,
}

enum ScheduleError {
    Unschedulable(Unschedulable),
    /// An extender failed that is not `ignorable`.
    Extender(ExtenderError),
}

impl Scheduler {
    pub(super) async fn schedule_one(&mut self, queued: QueuedPod) {
        let pod = &*queued.pod;
        let Some(profile) = self.profile_index(pod.scheduler_name()) else { return };
        if pod.is_terminating() {
            let message = format!("skip schedule deleting pod: {}", pod.key());
            return self.recorders[profile].record(&*pod.object, Kind::Warning, "FailedScheduling", message);
        }
        let start = Instant::now();
        let result = if self.options.extenders.is_empty() {
            self.algorithm.schedule_pod(pod, (profile, &self.options.profiles[profile]), &self.cache)
        } else {
            match self.schedule_with_extenders(pod, profile).await {
                Ok(node) => Ok(node),
                Err(ScheduleError::Unschedulable(unschedulable)) => Err(unschedulable),
                Err(ScheduleError::Extender(error)) => return self.handle_error(queued, &error),
            }
        };
        METRICS.algorithm_seconds.observe(start.elapsed().as_secs_f64());
        match result {
            Ok(node) => self.assume_and_bind(queued, profile, node),
            Err(unschedulable) => self.handle_unschedulable(queued, profile, unschedulable),
        }
    }

    /// No other pod is scheduled while the extenders are called.
    async fn schedule_with_extenders(&mut self, pod: &PodInfo, profile: usize) -> Result<NodeIndex, ScheduleError> {
        let (cache, profile) = (&self.cache, (profile, &self.options.profiles[profile]));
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

    /// Assumes the pod and its volumes on the node, and starts the binding cycle.
    fn assume_and_bind(&mut self, queued: QueuedPod, profile_index: usize, node: NodeIndex) {
        let profile = &self.options.profiles[profile_index];
        let node = self.cache.nodes()[node].object.clone().expect("a feasible node exists");
        let (pod, node_name) = (queued.pod.clone(), node.metadata.name.clone());
        let mut volumes = VolumeBindings::default();
        if profile.is_enabled(Plugin::VolumeBinding) {
            volumes = find_volume_bindings(&pod, &node, &self.cache);
            self.cache.storage.assume(&volumes, &node_name);
        }
        self.cache.set_pod(pod.clone(), &node_name);
        let (attempts, arrival, start) = (queued.attempts, queued.arrival, Instant::now());
        self.assumed_pods.insert(pod.key(), queued);

        let (client, recorder) = (self.client.clone(), self.recorders[profile_index].clone());
        let extender = self.options.extenders.iter().find(|own| own.binds() && own.is_interested_in(&pod.object));
        let extender = extender.cloned().map(Box::new);
        // Provisioning may take minutes, so a pod with unbound claims takes its permit only afterwards.
        let (permits, reserved) = (self.write_permits.clone(), volumes.is_empty().then(|| self.reserve_write()));
        let volume_binder = (!volumes.is_empty()).then(|| {
            let (client, claims) = (client.clone(), self.claims.clone());
            Box::new(VolumeBinder { client, claims, node, timeout: profile.bind_timeout })
        });
        self.writes.spawn(async move {
            let bind = async {
                if let Some(binder) = volume_binder {
                    Box::pin(binder.bind(&volumes)).await?;
                }
                let _permit = match reserved {
                    Some(reserved) => reserved.await,
                    None => permits.acquire_owned().await.ok(),
                };
                bind_pod(&client, extender.as_deref(), &pod.object, &node_name).await
            };
            if let Err(error) = bind.await {
                return Some(Box::new(FailedBinding {
                    key: pod.key(),
                    uid: pod.uid().clone(),
                    node_name,
                    error,
                    volumes,
                }));
            }
            METRICS.record_attempt(Outcome::Scheduled, pod.scheduler_name(), start.elapsed());
            METRICS.record_scheduled(attempts, arrival.elapsed());
            let message = format!("Successfully assigned {} to {node_name}", pod.key());
            recorder.record_for(reference_without_version(&pod), Kind::Normal, "Scheduled", message);
            None
        });
    }

    /// Forgets the assumed pod and its volumes, and requeues it.
    pub(super) fn handle_failed_binding(
        &mut self,
        FailedBinding { key, uid, node_name, error, volumes }: FailedBinding,
    ) {
        self.cache.storage.forget(&volumes);
        // The informer may have reported the pod as assigned, deleted or replaced in the meantime.
        if self.assumed_pods.get(&key).is_none_or(|assumed| *assumed.pod.uid() != uid) {
            return;
        }
        let Some(queued) = self.assumed_pods.remove(&key) else { return };
        self.remove_from_node(&key);
        if matches!(&error, BindError::DefaultBinder(error) if error.is_not_found()) {
            return info!(pod = %key, "the pod was deleted before it was bound");
        }
        warn!(pod = %key, node = %node_name, %error, "failed to bind the pod, retrying");
        self.handle_error(queued, &error);
    }
}

/// The reference for an event about a write, which has made the cached resource version outdated.
pub(super) fn reference_without_version(pod: &PodInfo) -> ObjectReference {
    ObjectReference { resource_version: Str::default(), ..pod.object.object_reference() }
}

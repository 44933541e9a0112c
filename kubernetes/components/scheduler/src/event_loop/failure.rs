//! What follows a failed attempt: preemption, the `FailedScheduling` event, the pod's condition, and requeueing.

use std::{error::Error, sync::Arc};

use api_client::{Client, DeleteOptions, Kind, Patch};
use api_types::{ApiObject, Str, Time, core::Pod, resource::ResourceClaim};
use host::task::SpawnInSet as _;
use time::OffsetDateTime;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{FollowUp, Scheduler, schedule_one::reference_without_version};
use crate::{
    bind::{release_left_over, status},
    framework::{PluginSet, PodInfo},
    metrics::{METRICS, Outcome},
    plugins::ClaimOutcome,
    queue::QueuedPod,
    schedule::{Nomination, Unschedulable},
};

/// Upstream's `NoteLengthLimit`: an event's message is truncated to this many bytes.
const MESSAGE_BYTES_MAX: usize = 1024;

impl Scheduler {
    pub(super) fn handle_unschedulable(&mut self, queued: QueuedPod, profile: usize, unschedulable: Unschedulable) {
        let Unschedulable { error, nomination, claims } = unschedulable;
        let mut plugins = error.unschedulable_plugins;
        match claims {
            ClaimOutcome::Nothing => {}
            ClaimOutcome::Pending => return self.queue.add_failed(queued, plugins, Instant::now()),
            ClaimOutcome::Failed(error) => return self.handle_error(queued, &error),
            ClaimOutcome::Release(claims) => {
                self.release_claims(&queued.pod, claims);
                // The release may fail, so the pod does not wait for an event.
                plugins = PluginSet::default();
            }
        }
        METRICS.preemption_attempts.inc();
        let nominated = match nomination {
            Nomination::Keep => None,
            Nomination::Clear => {
                self.clear_nomination(&queued.pod.key());
                Some(Str::default())
            }
            Nomination::Preempt(candidate) => {
                let node_name = self.cache.nodes()[candidate.node].name.clone();
                self.clear_lower_priority_nominations(&queued.pod, &node_name);
                self.preempt(&queued.pod, profile, candidate.victims, &node_name);
                self.nominate(&queued.pod, &node_name);
                Some(node_name)
            }
        };
        self.report_failure(&queued, Outcome::Unschedulable, &error.to_string(), nominated.as_deref());
        self.queue.add_failed(queued, plugins, Instant::now());
    }

    pub(super) fn release_claims(&mut self, pod: &Arc<PodInfo>, claims: Vec<Arc<ResourceClaim>>) {
        let client = self.client.clone();
        let pod = pod.clone();
        self.spawn_write(async move {
            if let Err(error) = release_left_over(&client, &pod.object, &claims).await {
                info!(pod = %pod.key(), %error, "failed to release the pod's claims");
            }
        });
    }

    pub(super) fn handle_error(&mut self, queued: QueuedPod, error: &dyn Error) {
        // The nominated node is always tried first, and may be the cause.
        self.clear_nomination(&queued.pod.key());
        self.report_failure(&queued, Outcome::Error, &error.to_string(), Some(""));
        self.queue.add_failed(queued, PluginSet::default(), Instant::now());
    }

    pub(super) fn report_failure(
        &mut self,
        queued: &QueuedPod,
        outcome: Outcome,
        message: &str,
        nominated: Option<&str>,
    ) {
        let pod = queued.pod.clone();
        let recorder = &self.recorders[self.profile_index(pod.scheduler_name()).unwrap_or(0)];
        recorder.record(&*pod.object, Kind::Warning, "FailedScheduling", truncate(message));
        METRICS.record_attempt(outcome, pod.scheduler_name(), queued.arrival.elapsed());
        let reason = if outcome == Outcome::Unschedulable { "Unschedulable" } else { "SchedulerError" };
        let Some(patch) = status::not_scheduled(&pod.object, reason, message, nominated, now()) else { return };
        let client = self.client.clone();
        let permit = self.reserve_write();
        self.writes.spawn_boxed(async move {
            let _permit = permit.await;
            let written = status::patch_if_pending(&client, &pod.object, patch).await;
            let error = written.err().filter(|error| !error.is_not_found())?;
            warn!(pod = %pod.key(), %error, "failed to update the pod's condition, retrying");
            Some(FollowUp::Retry(pod.key()))
        });
    }

    /// Pods of lower priority that are nominated for the node may no longer fit there, so they look for another place.
    pub(super) fn clear_lower_priority_nominations(&mut self, preemptor: &PodInfo, node_name: &Str) {
        let Some(node) = self.cache.node_index(node_name) else { return };
        let nominated = self.cache.nodes()[node].nominated_pods.clone();
        for pod in nominated.into_iter().filter(|pod| pod.priority() < preemptor.priority()) {
            let key = pod.key();
            self.cache.remove_nomination(&key);
            self.queue.requeue_pod(&key, Instant::now());
            self.write_cleared_nomination(pod);
        }
    }

    pub(super) fn write_cleared_nomination(&mut self, pod: Arc<PodInfo>) {
        let client = self.client.clone();
        self.spawn_write(async move {
            if let Err(error) = patch_status(&client, &pod.object, &status::nomination_cleared(&pod.object)).await {
                info!(pod = %pod.key(), %error, "failed to clear the nominated node");
            }
        });
    }

    pub(super) fn preempt(&mut self, preemptor: &PodInfo, profile: usize, victims: Vec<Arc<PodInfo>>, node_name: &str) {
        METRICS.preemption_victims.observe(victims.len() as f64);
        for victim in victims.into_iter().filter(|victim| !victim.is_terminating()) {
            let client = self.client.clone();
            let recorder = self.recorders[profile].clone();
            let message = format!("Preempted by pod {} on node {node_name}", preemptor.uid());
            if self.cancel_pre_bind(&victim.key(), "the pod was preempted") {
                recorder.record(&*victim.object, Kind::Normal, "Preempted", message);
                continue;
            }
            let patch = status::preempted(&victim.object, &self.options.profiles[profile].name, now());
            let permit = self.reserve_write();
            let preemptor = preemptor.key();
            self.writes.spawn_boxed(async move {
                let _permit = permit.await;
                let pod = &*victim.object;
                let evict = async {
                    patch_status(&client, pod, &patch).await?;
                    let options = DeleteOptions { uid: Some(pod.uid().into()), ..DeleteOptions::default() };
                    client.api::<Pod>().delete(pod.namespace(), pod.name(), &options).await
                };
                match evict.await {
                    Ok(()) => {
                        recorder.record_for(reference_without_version(&victim), Kind::Normal, "Preempted", message)
                    }
                    Err(error) if error.is_not_found() => {}
                    Err(error) => {
                        warn!(pod = %victim.key(), %error, "failed to preempt the pod, retrying");
                        return Some(FollowUp::Retry(preemptor));
                    }
                }
                None
            });
        }
    }
}

async fn patch_status(client: &Client, pod: &Pod, patch: &Patch) -> Result<(), api_client::Error> {
    client.api::<Pod>().patch_status(pod.namespace(), pod.name(), patch).await.map(drop)
}

fn now() -> Time {
    OffsetDateTime::now_utc().into()
}

fn truncate(message: &str) -> String {
    const SUFFIX: &str = " ...";
    if message.len() <= MESSAGE_BYTES_MAX {
        return message.to_owned();
    }
    let mut end = MESSAGE_BYTES_MAX - SUFFIX.len();
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    format!("{}{SUFFIX}", &message[..end])
}

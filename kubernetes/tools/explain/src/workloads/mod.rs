//! Objects that run pods. Their findings are those of their pods, or the reason why the pods cannot be created.

mod admission;
pub mod deployment;
pub mod job;
pub mod progress;
pub mod sets;

use api_types::{ApiObject, core::Pod, meta::LabelSelector};

use crate::{Finding, ObjectRef, events::Events, explanation::Diagnosis, machine, pod, reader::Reader, text};

/// A pod that is this far past its grace period is stuck, and no longer part of a normal rollout.
const OVERDUE_SECONDS: i64 = 30;
const ROLLOUT_STUCK: &str = "RolloutStuck";
pub const ROLLING_OUT: &str = "RollingOut";

/// The counts in a controller's spec and status.
#[derive(Clone, Copy)]
struct Replicas {
    wanted: i32,
    existing: i32,
    ready: i32,
    /// Whether a rollout waits until the terminating pods are gone.
    is_awaited: bool,
}

impl Replicas {
    fn new(wanted: i32, existing: i32, ready: i32) -> Self {
        Self { wanted, existing, ready, is_awaited: false }
    }

    /// If pods are missing and no check has found a reason, the counts themselves are the finding.
    fn diagnosis(self, mut findings: Vec<Finding>) -> Diagnosis {
        let state = format!("{} of {} ready", self.ready, text::count(self.wanted, "pod"));
        if findings.is_empty() && self.ready < self.wanted {
            let cause = format!("It has {state}, and {} created.", self.existing);
            let next = "If it was just changed, ask again. Otherwise check the controllers with `rudder status`.";
            findings.push(Finding::new("NotReady", cause, next));
        }
        Diagnosis { state, findings }
    }
}

/// Examines the pods of a controller that keeps a number of them running.
async fn replicated(
    reader: &mut Reader<'_>,
    owner: &dyn ApiObject,
    selector: Option<&LabelSelector>,
    replicas: Replicas,
) -> Vec<Finding> {
    let mut pods = reader.owned::<Pod>(owner, selector).await.unwrap_or_default();
    let is_replacing = pods.iter().any(|pod| pod.is_deleted());
    let left_behind = machine::take_left_behind(reader, &mut pods).await;
    // Pods that have been replaced, such as evicted ones, stay for a while.
    pods.retain(|pod| match pod.is_deleted() {
        true => text::seconds_since(pod.metadata.deletion_timestamp) > OVERDUE_SECONDS,
        false => !pod.is_terminal() || replicas.ready < replicas.wanted,
    });
    if replicas.ready < replicas.wanted || replicas.is_awaited {
        pods.splice(..0, left_behind);
    } else {
        machine::hint_replaced(reader, &ObjectRef::of(owner), &left_behind).await;
    }
    let mut findings = pod::group::findings(reader, &pods).await;
    // A StatefulSet creates no pod while an earlier one is not ready, so a refusal from before that is out of date.
    let waits = owner.kind() == "StatefulSet" && !findings.is_empty();
    if replicas.existing < replicas.wanted && !waits {
        findings.splice(..0, refused(reader, owner).await);
    }
    if findings.is_empty() {
        pod::group::add_hints(reader, &pods).await;
        findings.extend((is_replacing && replicas.ready < replicas.wanted).then(waits_for_old_pods));
    }
    reader.checked("the states and events of its pods");
    findings
}

/// The last refusal to create a pod, unless one was created since.
async fn refused(reader: &mut Reader<'_>, owner: &dyn ApiObject) -> Option<Finding> {
    let events = Events::of(reader, owner.metadata()).await;
    let event = events.newest("FailedCreate")?;
    let is_over = events
        .newest("SuccessfulCreate")
        .is_some_and(|created| crate::events::last_seen(created) > crate::events::last_seen(event));
    (!is_over).then(|| admission::finding(owner.namespace(), &event.message))
}

fn waits_for_old_pods() -> Finding {
    Finding::new(ROLLING_OUT, "It waits for pods to stop before it replaces them.", "Wait, and ask again.")
}

/// The finding for an object whose status is about an earlier spec.
fn not_observed() -> Finding {
    let cause = "The controller has not handled its last change yet.";
    Finding::new(ROLLING_OUT, cause, "Ask again. If this lasts, run `rudder status` on a server.")
}

/// Whether any finding is a fault, and not just a pod that needs more time.
fn has_fault(findings: &[Finding]) -> bool {
    let harmless = [pod::STARTING, ROLLING_OUT, "NotScheduled", "NotReady"];
    findings.iter().any(|finding| !harmless.contains(&finding.reason))
}

//! The node's part in the expansion of a claim, as the claim's status records it. CSI and local volumes share it.

use api_client::{Client, EventRecorder, Kind};
use api_types::{
    ApiObject,
    core::{
        ClaimResourceStatus, PersistentVolume, PersistentVolumeAccessMode, PersistentVolumeClaim,
        PersistentVolumeClaimCondition, PersistentVolumeClaimConditionType, Pod,
    },
    meta::ConditionStatus,
};
use schema::Quantity;

use crate::time::Time;

const STORAGE: &str = "storage";
const NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";
const NODE_RESIZE_ERROR: &str = "NodeResizeError";
const RESIZE_CONDITIONS: [&str; 4] =
    ["Resizing", "FileSystemResizePending", "ControllerResizeError", NODE_RESIZE_ERROR];

/// A claim as one pod has mounted it.
pub struct MountedClaim<'a> {
    pub client: &'a Client,
    pub events: &'a EventRecorder,
    pub pod: &'a Pod,
    pub name: &'a str,
    /// The name of the PersistentVolume.
    pub volume: &'a str,
    pub read_only: bool,
    /// False if an administrator raises the PersistentVolume's capacity, which leaves no trace in the claim.
    pub has_resizer: bool,
}

impl MountedClaim<'_> {
    fn report(&self, claim: &PersistentVolumeClaim, kind: Kind, reason: &'static str, outcome: &str, detail: &str) {
        let message = format!("MountVolume.NodeExpandVolume {outcome} for volume {:?} {detail}", self.volume);
        self.events.record(self.pod, kind, reason, &message);
        self.events.record(claim, kind, reason, message);
    }
}

/// An expansion that has begun. If its result is unknown it is dropped, and the next check repeats it.
pub struct Attempt {
    claim: PersistentVolumeClaim,
    pub size: Quantity,
}

/// Why an attempt has finally failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The volume grows only while it is not in use.
    InUse,
    /// The volume can never have this size.
    Infeasible,
    Other,
}

/// What one pod's mount remembers between the checks.
#[derive(Default)]
pub struct Expansion {
    /// The size that the volume has on this node.
    size: Option<Quantity>,
    /// The volume cannot grow while this pod has it mounted.
    impossible: bool,
    /// An earlier attempt has failed.
    refused: bool,
}

impl Expansion {
    /// Begins an expansion if the claim is waiting for one. A node cannot watch claims, so this is called periodically.
    pub async fn begin(&mut self, mounted: &MountedClaim<'_>) -> Result<Option<Attempt>, api_client::Error> {
        if self.impossible {
            return Ok(None);
        }
        let claims = || mounted.client.api::<PersistentVolumeClaim>();
        let mut claim = claims().get(mounted.pod.namespace(), mounted.name).await?;
        let Some(size) = self.pending_size(mounted, &claim).await? else { return Ok(None) };
        if mounted.read_only {
            self.impossible = true;
            let detail = "requested read-only file system";
            mounted.report(&claim, Kind::Warning, "FileSystemResizeFailed", "failed", detail);
            return Ok(None);
        }
        if claim.status.allocated_resource_statuses.get(STORAGE) == Some(&ClaimResourceStatus::NodeResizePending) {
            claim.status.allocated_resource_statuses.insert(STORAGE, ClaimResourceStatus::NodeResizeInProgress);
            claim = claims().update_status(&claim).await?;
        }
        Ok(Some(Attempt { claim, size }))
    }

    async fn pending_size(
        &mut self,
        mounted: &MountedClaim<'_>,
        claim: &PersistentVolumeClaim,
    ) -> Result<Option<Quantity>, api_client::Error> {
        let volumes = mounted.client.api::<PersistentVolume>();
        let capacity = claim.status.capacity.amount(STORAGE);
        let on_node = *self.size.get_or_insert(capacity);
        Ok(match claim.status.allocated_resource_statuses.get(STORAGE) {
            Some(ClaimResourceStatus::NodeResizePending | ClaimResourceStatus::NodeResizeInProgress) => {
                Some(claim.status.allocated_resources.amount(STORAGE))
            }
            // An older resizer sets only the condition.
            None if claim.status.conditions.is_true(PersistentVolumeClaimConditionType::FileSystemResizePending) => {
                Some(volumes.get("", mounted.volume).await?.spec.capacity.amount(STORAGE))
            }
            None if !mounted.has_resizer && claim.spec.resources.requests.amount(STORAGE) > capacity => {
                let size = volumes.get("", mounted.volume).await?.spec.capacity.amount(STORAGE);
                (size > capacity).then_some(size)
            }
            // Another node has finished first, but each node has to expand a shared volume.
            None if capacity > on_node
                && claim.spec.access_modes.contains(&PersistentVolumeAccessMode::ReadWriteMany)
                && claim.annotation(NOT_REQUIRED).is_none() =>
            {
                Some(capacity)
            }
            _ => None,
        })
    }

    /// Records the result of an attempt in the claim. A failure has its message.
    pub async fn finish(
        &mut self,
        mounted: &MountedClaim<'_>,
        Attempt { claim, size }: Attempt,
        result: Result<(), (Refusal, String)>,
    ) -> Result<(), api_client::Error> {
        let mut updated = claim.clone();
        match result {
            Ok(()) => {
                let node = &mounted.pod.spec.node_name;
                mounted.report(&claim, Kind::Normal, "FileSystemResizeSuccessful", "succeeded", node);
                (self.size, self.refused) = (Some(size), false);
                set_finished(&mut updated, size.max(claim.status.capacity.amount(STORAGE)));
            }
            Err((refusal, message)) => {
                self.impossible = refusal == Refusal::InUse;
                // A user who asks for another size after a failure wants the resizer to start again.
                let abandoned = self.refused && claim.spec.resources.requests.amount(STORAGE) != size;
                let has_status = claim.status.allocated_resource_statuses.contains_key(STORAGE);
                self.refused = true;
                set_failed(&mut updated, &message, has_status && (abandoned || refusal == Refusal::Infeasible));
            }
        }
        if updated != claim {
            mounted.client.api::<PersistentVolumeClaim>().update_status(&updated).await?;
        }
        Ok(())
    }
}

fn set_finished(claim: &mut PersistentVolumeClaim, size: Quantity) {
    claim.status.capacity.insert(STORAGE, size);
    claim.status.allocated_resource_statuses.remove(STORAGE);
    claim.status.conditions.retain(|condition| !RESIZE_CONDITIONS.contains(&condition.type_.as_str()));
}

fn set_failed(claim: &mut PersistentVolumeClaim, error: &str, infeasible: bool) {
    if infeasible {
        claim.status.allocated_resource_statuses.insert(STORAGE, ClaimResourceStatus::NodeResizeInfeasible);
    }
    if !claim.status.conditions.is_true(NODE_RESIZE_ERROR) {
        claim.status.conditions.set(PersistentVolumeClaimCondition {
            type_: PersistentVolumeClaimConditionType::Other(NODE_RESIZE_ERROR.into()),
            status: ConditionStatus::True,
            last_transition_time: Some(Time::now().api()),
            message: format!("failed to expand pvc with {error}").into(),
            ..PersistentVolumeClaimCondition::default()
        });
    }
}

//! Raises the capacity of an image's volume to its claim's request, once its nodes have the room. The nodes then grow the
//! image and its file system, and the kubelet ends the expansion in the claim's status.

use api_client::Error;
use api_types::{
    ApiObject as _,
    core::{
        ClaimResourceStatus, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition,
        PersistentVolumeClaimConditionType, PersistentVolumeClaimPhase,
    },
    meta::ConditionStatus,
};
use local_volume::{image, state};
use schema::Quantity;

use super::Provisioner;
use crate::{placement::Cluster, promises::nodes_of, rooms::Lack};

const STORAGE: &str = "storage";

fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    claim.spec.resources.requests.amount(STORAGE)
}

pub fn is_due(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let capacity = volume.spec.capacity.amount(STORAGE);
    let is_unannounced =
        claim.status.capacity.amount(STORAGE).max(claim.status.allocated_resources.amount(STORAGE)) < capacity;
    claim.status.phase == PersistentVolumeClaimPhase::Bound
        && volume.spec.claim_ref.as_ref().is_some_and(|reference| reference.uid == claim.uid())
        && (requested(claim) > capacity || is_unannounced)
        && state::image(volume).is_some()
}

impl Provisioner {
    /// Returns the volume's resource version if it has written that.
    pub(super) async fn expand(
        &mut self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
        cluster: &mut Cluster,
    ) -> Result<Option<String>, Error> {
        let Some((present, root)) = state::image(volume).zip(state::root(volume)) else { return Ok(None) };
        let request = requested(claim);
        let capacity = volume.spec.capacity.amount(STORAGE);
        if request <= capacity {
            return self.announce_pending(claim, capacity).await.map(|()| None);
        }
        let more = image::bytes_for(request.value()) - present.bytes;
        for node in nodes_of(volume) {
            // A copy that is away must not keep a full volume from growing. It is rebuilt elsewhere if it cannot follow.
            let is_excused = volume.annotation(state::NODE) != Some(&node) && cluster.working_node(&node).is_err();
            match cluster.check_room(&node, root, false, more) {
                Err(Lack::Known(cause)) if !is_excused => {
                    self.warn(
                        claim,
                        "VolumeResizeFailed",
                        format!("Cannot grow the volume to {request}: node {node}: {cause}"),
                    );
                    return Ok(None);
                }
                Err(Lack::Unknown) => return Ok(None),
                _ => {}
            }
        }
        let mut expanded = volume.clone();
        expanded.spec.capacity.insert(STORAGE, request);
        let updated = self.client.api::<PersistentVolume>().update(&expanded).await?;
        cluster.note(&updated);
        Ok(Some(updated.resource_version().to_owned()))
    }

    async fn announce_pending(&self, claim: &PersistentVolumeClaim, capacity: Quantity) -> Result<(), Error> {
        let mut pending = claim.clone();
        pending.status.allocated_resources.insert(STORAGE, capacity);
        pending.status.allocated_resource_statuses.insert(STORAGE, ClaimResourceStatus::NodeResizePending);
        pending.status.conditions.set(PersistentVolumeClaimCondition {
            type_: PersistentVolumeClaimConditionType::FileSystemResizePending,
            status: ConditionStatus::True,
            last_transition_time: Some(schema::time::now().into()),
            message: "The volume grows while a pod has it.".into(),
            ..PersistentVolumeClaimCondition::default()
        });
        self.client.api::<PersistentVolumeClaim>().update_status(&pending).await.map(drop)
    }
}

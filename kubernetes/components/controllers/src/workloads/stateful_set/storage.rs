//! The PersistentVolumeClaims of a StatefulSet's pods. By default they outlive the pod and the set. A retention policy
//! of `Delete` gives them an owner, so that the garbage collector deletes them.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Json,
    apps::{PersistentVolumeClaimRetentionPolicyType::Delete, StatefulSet},
    core::{PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, Volume},
    meta::OwnerReference,
};

use super::identity::{ordinal, ordinals, parent_name_and_ordinal};
use crate::runner::{Event, View, Write};

/// No node attaches more volumes.
const CLAIMS_MAX: usize = 256;
const CLAIM_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
pub enum TooLarge {
    #[error("no pods are managed: the set has {0} volumeClaimTemplates, and the limit is {CLAIMS_MAX}")]
    Count(usize),
    #[error("no pods are managed: the claims of one pod have {0} bytes, and the limit is {CLAIM_BYTES_MAX}")]
    Bytes(usize),
}

/// A plan has all claims of a pod together, so their size is limited.
pub fn check_size(set: &StatefulSet) -> Result<(), TooLarge> {
    let count = set.spec.volume_claim_templates.len();
    if count > CLAIMS_MAX {
        return Err(TooLarge::Count(count));
    }
    let bytes = claim_bytes(set);
    if bytes > CLAIM_BYTES_MAX { Err(TooLarge::Bytes(bytes)) } else { Ok(()) }
}

/// The size of one pod's claims as JSON. Each gets the labels of the selector.
pub fn claim_bytes(set: &StatefulSet) -> usize {
    let labels = set.spec.selector.as_ref().map_or(0, |selector| selector.match_labels.to_json_bytes().len());
    set.spec.volume_claim_templates.iter().map(|template| template.to_json_bytes().len() + labels).sum()
}

#[derive(Debug, thiserror::Error)]
#[error("pvc {0} is being deleted")]
pub struct ClaimBeingDeleted(String);

fn claim_name(template: &PersistentVolumeClaim, set: &StatefulSet, pod: &Pod) -> String {
    format!("{}-{}-{}", template.name(), set.name(), ordinal(pod).unwrap_or(0))
}

fn existing_claims(set: &StatefulSet, pod: &Pod, view: &View) -> impl Iterator<Item = Arc<PersistentVolumeClaim>> {
    let templates = set.spec.volume_claim_templates.iter();
    templates.filter_map(move |template| view.get(set.namespace(), &claim_name(template, set, pod)))
}

/// Creates the pod's missing claims.
pub fn create_claims(set: &StatefulSet, pod: &Pod, view: &View) -> Result<Vec<Write>, ClaimBeingDeleted> {
    let mut writes = Vec::new();
    for template in &set.spec.volume_claim_templates {
        let name = claim_name(template, set, pod);
        match view.get::<PersistentVolumeClaim>(set.namespace(), &name) {
            Some(claim) if claim.is_deleted() => return Err(ClaimBeingDeleted(name)),
            Some(_) => continue,
            None => {}
        }
        let mut claim = PersistentVolumeClaim { status: Default::default(), ..template.clone() };
        claim.metadata.name = name.as_str().into();
        claim.metadata.namespace = set.metadata.namespace.clone();
        claim.metadata.labels.extend(set.spec.selector.iter().flat_map(|selector| &selector.match_labels));
        let subject = format!("Pod {} in StatefulSet {}", pod.name(), set.name());
        let created = Event::normal(set, "SuccessfulCreate", format!("Create Claim {name} {subject} success"));
        let failed = Event::warning(set, "FailedCreate", format!("Create Claim {name} for {subject} failed error: "));
        writes.push(Write::create(claim).on_success(created).on_failure(failed));
    }
    Ok(writes)
}

/// Gives the pod a volume for each claim template. They replace its own volumes of the same names.
pub fn update_volumes(set: &StatefulSet, pod: &mut Pod) {
    let templates = &set.spec.volume_claim_templates;
    let claims = templates.iter().map(|template| {
        let claim_name = claim_name(template, set, pod).into();
        let source = PersistentVolumeClaimVolumeSource { claim_name, ..Default::default() };
        Volume { name: template.name().into(), persistent_volume_claim: Some(source.into()), ..Volume::default() }
    });
    let names: HashSet<_> = templates.iter().map(ApiObject::name).collect();
    let others = pod.spec.volumes.iter().filter(|volume| !names.contains(volume.name.as_str()));
    pod.spec.volumes = claims.chain(others.cloned()).collect();
}

/// Whether the pod has the volume for each claim template.
pub fn matches(set: &StatefulSet, pod: &Pod) -> bool {
    let volumes: HashMap<_, _> = pod.spec.volumes.iter().map(|volume| (volume.name.as_str(), volume)).collect();
    set.spec.volume_claim_templates.iter().all(|template| {
        let volume = volumes.get(template.name());
        let source = volume.and_then(|volume| volume.persistent_volume_claim.as_deref());
        source.is_some_and(|source| *source.claim_name == claim_name(template, set, pod))
    })
}

/// Whether a claim is about to be deleted with an earlier pod of this name.
pub fn has_stale_claim(set: &StatefulSet, pod: &Pod, view: &View) -> bool {
    Retention::of(set).delete_when_scaled && existing_claims(set, pod, view).any(|claim| has_stale_owner(&claim, pod))
}

/// Queues the set of a pod that no longer owns a claim, because the pod's successor may have waited for that.
pub fn sets_waiting_for(delta: &Delta<PersistentVolumeClaim>, _: &View) -> Vec<Key> {
    let Some(old) = &delta.old else { return Vec::new() };
    let kept: HashSet<_> =
        delta.new.iter().flat_map(|new| &new.metadata.owner_references).map(|one| &one.uid).collect();
    let pods = old.metadata.owner_references.iter().filter(|owner| owner.kind == "Pod" && !kept.contains(&owner.uid));
    pods.filter_map(|pod| parent_name_and_ordinal(&pod.name)).map(|(set, _)| Key::new(old.namespace(), set)).collect()
}

/// Whether the claim is owned by an earlier object with the name of `owner`.
fn has_stale_owner(claim: &PersistentVolumeClaim, owner: &dyn ApiObject) -> bool {
    claim.metadata.owner_references.iter().any(|reference| {
        reference.api_version == owner.api_version()
            && reference.kind == owner.kind()
            && reference.name == owner.name()
            && reference.uid != owner.uid()
    })
}

struct Retention {
    delete_when_scaled: bool,
    delete_when_deleted: bool,
}

impl Retention {
    fn of(set: &StatefulSet) -> Self {
        let policy = set.spec.persistent_volume_claim_retention_policy.as_deref();
        Self {
            delete_when_scaled: policy.is_some_and(|policy| policy.when_scaled == Delete),
            delete_when_deleted: policy.is_some_and(|policy| policy.when_deleted == Delete),
        }
    }
}

/// Gives the pod's claims the owner that the retention policy requires.
pub fn update_claim_owners(set: &StatefulSet, pod: &Pod, view: &View) -> Vec<Write> {
    let retention = Retention::of(set);
    let is_condemned = ordinal(pod).is_none_or(|ordinal| !ordinals(set).contains(&ordinal));
    let owner: Option<&dyn ApiObject> = if retention.delete_when_scaled && is_condemned {
        Some(pod)
    } else if retention.delete_when_deleted {
        Some(set)
    } else {
        None
    };
    let is_ours = |reference: &&OwnerReference| reference.uid == set.uid() || reference.uid == pod.uid();
    let mut writes = Vec::new();
    // A claim with a stale owner is about to be deleted, and must not be adopted.
    let claims = existing_claims(set, pod, view);
    for claim in claims.filter(|claim| !has_stale_owner(claim, set) && !has_stale_owner(claim, pod)) {
        let (ours, others): (Vec<_>, Vec<_>) = claim.metadata.owner_references.iter().partition(is_ours);
        // A claim can have only one controller.
        let owner = owner.filter(|_| others.iter().all(|reference| reference.controller != Some(true)));
        let is_up_to_date = match (owner, &ours[..]) {
            (None, []) => true,
            (Some(owner), [only]) => only.uid == owner.uid() && only.controller == Some(true),
            _ => false,
        };
        if !is_up_to_date {
            let mut updated = (*claim).clone();
            updated.metadata.owner_references =
                others.into_iter().cloned().chain(owner.map(ApiObject::controller_reference)).collect();
            writes.push(Write::update(updated));
        }
    }
    writes
}

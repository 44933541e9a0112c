//! Finalizers that hold a claim while a pod uses it, a volume while it is bound, and an attributes class while either
//! refers to it (`volume/pvcprotection`, `volume/pvprotection`, `volume/vacprotection`).

use std::{collections::BTreeMap, sync::Arc};

use api_client::{Delta, Key, Selection};
use api_types::{
    ApiObject, BuiltIn, Str,
    core::{PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase, Pod},
    storage::VolumeAttributesClass,
};
use time::OffsetDateTime;

use super::{claim_names, finalizers, pods_of_claim, references_claim, unused};
use crate::runner::{Controller, LIVE_OBJECT_COST, Plan, Planned, Read, Step, View, Watch};

const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";

pub struct ClaimProtection {
    /// Whether bound claims get the condition `Unused`.
    pub reports_unused: bool,
}

pub struct VolumeProtection;
pub struct AttributesClassProtection;

/// Adds the finalizer to a live object, and removes it from a deleted one that is not in use.
fn protect<K: BuiltIn>(object: Option<Arc<K>>, finalizer: &str, is_used: impl FnOnce(&K) -> bool) -> Planned {
    let Some(object) = object.as_deref() else { return Ok(Plan::none()) };
    Ok(match (object.is_deleted(), object.has_finalizer(finalizer)) {
        (false, false) => finalizers::add(object, finalizer).into(),
        (true, true) if !is_used(object) => finalizers::remove(object, finalizer).into(),
        _ => Plan::none(),
    })
}

impl Controller for ClaimProtection {
    /// A key without a name stands for all terminating claims of its namespace, which share one live list of its pods.
    fn watches(&self) -> Vec<Watch> {
        let reports_unused = self.reports_unused;
        let claims = Watch::new(|delta: &Delta<PersistentVolumeClaim>, _: &View| match &delta.new {
            Some(claim) if claim.is_deleted() => vec![Key::new(claim.namespace(), "")],
            _ => vec![delta.key()],
        });
        let pods = Watch::new(move |delta: &Delta<Pod>, view: &View| {
            let namespace = delta.object().namespace();
            let names = delta.states().flat_map(claim_names);
            let claims = names.filter_map(|name| view.get::<PersistentVolumeClaim>(namespace, &name));
            let affected = claims.filter(|claim| reports_unused || claim.is_deleted());
            affected.map(|claim| Key::new(namespace, if claim.is_deleted() { "" } else { claim.name() })).collect()
        });
        vec![claims, pods]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        if !key.name.is_empty() {
            return match view.by_key::<PersistentVolumeClaim>(key) {
                Some(claim) if self.reports_unused && claim.has_finalizer(CLAIM_FINALIZER) => {
                    Ok(unused::update_condition(&claim, view, now).map_or_else(Plan::none, Plan::from))
                }
                claim => protect(claim, CLAIM_FINALIZER, |_| true),
            };
        }
        let namespace = &key.namespace;
        let mut unused = view.by_index(terminating_claims, namespace);
        unused.retain(|claim| !pods_of_claim(namespace, claim.name(), view).iter().any(|pod| uses(pod, claim)));
        if unused.is_empty() {
            return Ok(Plan::none());
        }
        // The cache may be stale, and data is at stake.
        let unused = view.read(confirm_unused(namespace, unused))??;
        view.add_cost(view.count::<Pod>(namespace) * LIVE_OBJECT_COST);
        Ok(Step::Parallel(unused.iter().map(|claim| finalizers::remove(&**claim, CLAIM_FINALIZER)).collect()).into())
    }
}

#[inline(never)]
fn terminating_claims(claim: &PersistentVolumeClaim) -> Vec<Str> {
    let is_held = claim.is_deleted() && claim.has_finalizer(CLAIM_FINALIZER);
    if is_held { vec![claim.metadata.namespace.clone()] } else { Vec::new() }
}

/// Those of the claims that no pod in the API server uses. The claims are part of the read, because the list says
/// nothing about one that is deleted after it has begun.
fn confirm_unused(namespace: &str, claims: Vec<Arc<PersistentVolumeClaim>>) -> Read<Vec<Arc<PersistentVolumeClaim>>> {
    let selection = Selection::all().namespace(namespace);
    Read::new(format!("unused claims of {namespace}"), |client| async move {
        let mut claims: BTreeMap<Str, _> =
            claims.into_iter().map(|claim| (claim.metadata.name.clone(), claim)).collect();
        let is_user = |pod: &Pod| claim_names(pod).any(|name| claims.contains_key(&name));
        let users = client.api::<Pod>().list_matching(&selection, is_user).await?;
        for (pod, name) in users.iter().flat_map(|pod| claim_names(pod).map(move |name| (pod, name))) {
            if claims.get(&name).is_some_and(|claim| uses(pod, claim)) {
                claims.remove(&name);
            }
        }
        Ok(claims.into_values().collect())
    })
}

/// An unscheduled pod does not count, because it cannot start with a terminating claim. A pod that has stopped does not
/// hold its own ephemeral claims, because a foreground deletion keeps the pod until they are gone.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let has_stopped = pod.is_terminal() || pod.is_deleted() && pod.metadata.deletion_grace_period_seconds == Some(0);
    let is_owner = claim.controller().is_some_and(|owner| owner.uid == pod.uid());
    !pod.spec.node_name.is_empty()
        && (references_claim(pod, claim.name())
            || is_owner && !has_stopped && claim_names(pod).any(|name| name == claim.name()))
}

impl Controller for VolumeProtection {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<PersistentVolume>()]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        protect(view.by_key::<PersistentVolume>(key), "kubernetes.io/pv-protection", |volume| {
            volume.status.phase == PersistentVolumePhase::Bound
        })
    }
}

impl Controller for AttributesClassProtection {
    fn watches(&self) -> Vec<Watch> {
        let keys = |names: Option<Vec<Str>>| names.into_iter().flatten().map(|name| Key::new("", name)).collect();
        vec![
            Watch::each::<VolumeAttributesClass>(),
            Watch::new(move |delta: &Delta<PersistentVolumeClaim>, _: &View| {
                keys(delta.old.as_deref().map(claims_by_attributes_class))
            }),
            Watch::new(move |delta: &Delta<PersistentVolume>, _: &View| {
                keys(delta.old.as_deref().map(volumes_by_attributes_class))
            }),
        ]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        protect(view.by_key::<VolumeAttributesClass>(key), "kubernetes.io/vac-protection", |class| {
            view.count_by_index(claims_by_attributes_class, class.name()) > 0
                || view.count_by_index(volumes_by_attributes_class, class.name()) > 0
        })
    }
}

#[inline(never)]
fn claims_by_attributes_class(claim: &PersistentVolumeClaim) -> Vec<Str> {
    let names = [
        claim.spec.volume_attributes_class_name.as_ref(),
        claim.status.current_volume_attributes_class_name.as_ref(),
        claim.status.modify_volume_status.as_ref().map(|status| &status.target_volume_attributes_class_name),
    ];
    names.into_iter().flatten().filter(|name| !name.is_empty()).cloned().collect()
}

#[inline(never)]
fn volumes_by_attributes_class(volume: &PersistentVolume) -> Vec<Str> {
    volume.spec.volume_attributes_class_name.iter().filter(|name| !name.is_empty()).cloned().collect()
}

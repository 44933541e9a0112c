//! A claim stays while a pod uses it, a volume while it is bound, an attributes class while either names it
//! (`volume/pvcprotection`, `volume/pvprotection`, `volume/vacprotection`).

use api_client::{
    Change, Key, Resource,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, VOLUME_ATTRIBUTES_CLASSES},
};
use schema::{Object, ObjectExt};
use time::OffsetDateTime;

use super::{claims_of, finalizers};
use crate::{Controller, Plan, Planned, Question, Stop, View, Watch, pods::is_finished};

pub struct ClaimProtection;
pub struct VolumeProtection;
pub struct AttributesClassProtection;

/// Adds the finalizer to a live object, and removes it from a deleted one that is not in use.
fn protect(
    resource: &Resource,
    object: &Object,
    finalizer: &str,
    is_used: impl FnOnce() -> Result<bool, Stop>,
) -> Planned {
    Ok(match (object.is_deleted(), finalizers::has(object, finalizer)) {
        (false, false) => finalizers::set(resource, object, finalizer, true).into(),
        (true, true) if !is_used()? => finalizers::set(resource, object, finalizer, false).into(),
        _ => Plan::none(),
    })
}

impl Controller for ClaimProtection {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(&PODS, |change, view| {
            let pods = [&change.old, &change.new].into_iter().flatten();
            let claims = pods.flat_map(|pod| claims_of(pod).map(|name| Key::new(pod.namespace(), name)));
            // Only those that want to go.
            let is_waiting = |key: &Key| {
                view.get(&PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name).is_some_and(|claim| claim.is_deleted())
            };
            claims.filter(is_waiting).collect()
        });
        vec![Watch::each(&PERSISTENT_VOLUME_CLAIMS), pods]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let Some(claim) = view.get(&PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name) else {
            return Ok(Plan::none());
        };
        protect(&PERSISTENT_VOLUME_CLAIMS, &claim, "kubernetes.io/pvc-protection", || {
            if view.list(&PODS, &key.namespace).iter().any(|pod| uses(pod, &claim)) {
                return Ok(true);
            }
            // The cache may be behind, and data is at stake.
            match &*view.ask(Question::list(&PODS, &key.namespace))? {
                Ok(pods) => Ok(pods.items("/items").iter().any(|pod| uses(pod, &claim))),
                Err(error) => Err(Stop::Retry(error.to_string())),
            }
        })
    }
}

/// A pod without a node cannot start any more with a claim that ends. A pod that has stopped does not hold its own
/// ephemeral claims, because a foreground deletion keeps the pod until they are gone.
fn uses(pod: &Object, claim: &Object) -> bool {
    let has_stopped =
        is_finished(pod) || pod.is_deleted() && pod.int("/metadata/deletionGracePeriodSeconds") == Some(0);
    let is_owner = claim.controller().is_some_and(|owner| owner["uid"] == pod.uid());
    let is_named = |volume: &Object| volume["persistentVolumeClaim"]["claimName"] == claim.name();
    !pod.text("/spec/nodeName").is_empty()
        && (pod.items("/spec/volumes").iter().any(is_named)
            || is_owner && !has_stopped && claims_of(pod).any(|name| name == claim.name()))
}

impl Controller for VolumeProtection {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each(&PERSISTENT_VOLUMES)]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let Some(volume) = view.get(&PERSISTENT_VOLUMES, "", &key.name) else { return Ok(Plan::none()) };
        protect(
            &PERSISTENT_VOLUMES,
            &volume,
            "kubernetes.io/pv-protection",
            || Ok(volume["status"]["phase"] == "Bound"),
        )
    }
}

impl Controller for AttributesClassProtection {
    fn watches(&self) -> Vec<Watch> {
        let named_before = |change: &Change, _: &dyn View| {
            change.old.iter().flat_map(|old| attributes_classes(old)).map(|name| Key::new("", name)).collect()
        };
        vec![
            Watch::each(&VOLUME_ATTRIBUTES_CLASSES),
            Watch::new(&PERSISTENT_VOLUME_CLAIMS, named_before),
            Watch::new(&PERSISTENT_VOLUMES, named_before),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let Some(class) = view.get(&VOLUME_ATTRIBUTES_CLASSES, "", &key.name) else { return Ok(Plan::none()) };
        protect(&VOLUME_ATTRIBUTES_CLASSES, &class, "kubernetes.io/vac-protection", || {
            let is_named_by = |resource: &Resource| !view.find(resource, attributes_classes, &key.name).is_empty();
            Ok(is_named_by(&PERSISTENT_VOLUME_CLAIMS) || is_named_by(&PERSISTENT_VOLUMES))
        })
    }
}

/// An index: claims and volumes by the attributes classes that they name.
fn attributes_classes(object: &Object) -> Vec<String> {
    let fields = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    fields.into_iter().map(|field| object.text(field)).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

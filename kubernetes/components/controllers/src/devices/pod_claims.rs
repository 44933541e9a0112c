//! Creates a pod's claims from their templates and records them in its status (`resourceclaim/controller.go`).

use api_client::Patch;
use api_types::{
    ApiObject, Str,
    core::{Pod, PodResourceClaim},
    meta::{ObjectMeta, OwnerReference},
    resource::{ResourceClaim, ResourceClaimTemplate},
};
use resource_claims::{can_be_reserved, claim_of, claims_of, is_reserved_for, reservation};
use serde_json::json;

use crate::runner::{Event, Plan, Planned, Step, Stop, View, Write};

/// Names the entry of `spec.resourceClaims` that a claim was generated for.
const ENTRY_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// With its random suffix, a generated name has at most 63 characters.
const NAME_PREFIX_MAX: usize = 57;
/// The scheduler has the same limit.
const CLAIMS_MAX: usize = 256;
/// How many claims one plan creates. Each new claim queues its pod again.
const BURST: usize = 16;

pub fn plan(pod: &Pod, view: &View) -> Planned {
    let mut plan = Plan::none();
    if pod.is_deleted() || pod.is_terminal() {
        return Ok(plan);
    }
    let count = pod.spec.resource_claims.len();
    if count > CLAIMS_MAX {
        let message = format!("the pod has {count} resource claims, and the limit is {CLAIMS_MAX}");
        plan.events.push(Event::warning(pod, "FailedResourceClaimCreation", message));
        return Ok(plan);
    }
    let owned = view.by_index(super::claims_by_pod, pod.uid());
    let mut statuses = Vec::new();
    for entry in &pod.spec.resource_claims {
        let Some(template) = &entry.resource_claim_template_name else { continue };
        if has_its_claim(pod, entry, view)? {
            continue;
        }
        let is_for_entry = |claim: &ResourceClaim| {
            claim.annotation(ENTRY_ANNOTATION) == Some(&entry.name)
                && super::owning_pod(claim).is_some_and(|(_, uid)| *uid == pod.uid())
        };
        let failure = |cause: &str| {
            Event::warning(pod, "FailedResourceClaimCreation", format!("PodResourceClaim {}: {cause}", entry.name))
        };
        if let Some(claim) = owned.iter().find(|claim| is_for_entry(claim)) {
            statuses.push(json!({"name": entry.name.as_str(), "resourceClaimName": claim.name()}));
        } else if plan.steps.len() == BURST {
            continue;
        } else if let Some(template) = view.get::<ResourceClaimTemplate>(pod.namespace(), template) {
            let create = Write::create(new_claim(pod, entry, &template));
            plan.attempt(Step::One(create.on_failure(failure("create ResourceClaim: "))));
        } else {
            plan.events.push(failure(&format!("resource claim template {template:?} not found")));
        }
    }
    if !statuses.is_empty() {
        plan.write(Write::patch_status(pod, Patch::Strategic(json!({"status": {"resourceClaimStatuses": statuses}}))));
    }
    if !pod.spec.node_name.is_empty() {
        reserve_claims(pod, view, &mut plan);
    }
    Ok(plan)
}

/// Whether the pod's status names a claim of its own for the entry, or says that it needs none.
fn has_its_claim(pod: &Pod, entry: &PodResourceClaim, view: &View) -> Result<bool, Stop> {
    let reference = match claim_of(pod, entry) {
        Ok(Some(reference)) => reference,
        Ok(None) => return Ok(true),
        Err(_) => return Ok(false),
    };
    let claim = match view.get::<ResourceClaim>(pod.namespace(), reference.name) {
        None => view.get_live(pod.namespace(), reference.name)?,
        cached => cached,
    };
    Ok(claim.is_some_and(|claim| reference.check_owner(pod, &claim).is_ok()))
}

fn new_claim(pod: &Pod, entry: &PodResourceClaim, template: &ResourceClaimTemplate) -> ResourceClaim {
    let mut metadata = ObjectMeta {
        generate_name: name_prefix(pod.name(), &entry.name),
        labels: template.spec.metadata.labels.clone(),
        annotations: template.spec.metadata.annotations.clone(),
        owner_references: [OwnerReference { controller: Some(true), ..pod.owner_reference() }].into(),
        ..ObjectMeta::named(pod.namespace(), "")
    };
    metadata.annotations.insert(ENTRY_ANNOTATION, &entry.name);
    ResourceClaim { metadata, spec: template.spec.spec.clone(), ..Default::default() }
}

/// Long names are shortened in proportion, so that both stay recognizable.
fn name_prefix(pod: &str, entry: &str) -> Str {
    let whole = format!("{pod}-{entry}-");
    if whole.len() <= NAME_PREFIX_MAX {
        return whole.into();
    }
    let shorten = |name: &str| name.chars().take(name.len() * NAME_PREFIX_MAX / whole.len()).collect::<String>();
    // A label of a DNS name cannot start with the hyphen.
    format!("{}-{}", shorten(pod).trim_end_matches('.'), shorten(entry)).trim_start_matches('-').into()
}

/// A pod that was created with a `nodeName` has not passed the scheduler, which would have reserved its claims.
fn reserve_claims(pod: &Pod, view: &View, plan: &mut Plan) {
    for reference in claims_of(pod) {
        if let Some(claim) = view.get::<ResourceClaim>(pod.namespace(), reference.name)
            && reference.check_owner(pod, &claim).is_ok()
            && claim.status.allocation.is_some()
            && !claim.is_deleted()
            && !is_reserved_for(&claim, pod)
            && can_be_reserved(&claim)
        {
            let mut claim = (*claim).clone();
            claim.status.reserved_for.push(reservation(pod));
            plan.write(Write::update_status(claim));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_shortened_to_a_valid_prefix() {
        assert_eq!(name_prefix("web", "gpu"), "web-gpu-");
        assert_eq!(
            name_prefix(&"p".repeat(63), &"c".repeat(63)),
            format!("{}-{}", "p".repeat(28), "c".repeat(28)).as_str()
        );
        assert!(!name_prefix(&"a.".repeat(41), "gpu").contains(".-"));
        assert!(name_prefix("p", &"c".repeat(63)).starts_with('c'));
    }

    #[test]
    fn many_claims_are_created_in_bursts_up_to_a_limit() {
        let template = ResourceClaimTemplate { metadata: ObjectMeta::named("n", "t"), ..Default::default() };
        let view = View::fixed().with(template);
        let planned = |count: usize| {
            let entry = |number| json!({"name": format!("c{number}"), "resourceClaimTemplateName": "t"});
            let spec = json!({"resourceClaims": (0..count).map(entry).collect::<Vec<_>>()});
            let pod: Pod = api_types::Json::from_json(&json!({"metadata": {"namespace": "n"}, "spec": spec})).unwrap();
            let plan = plan(&pod, &view).unwrap();
            (plan.steps.len(), plan.events.len())
        };
        assert_eq!([2, 256, 257].map(planned), [(2, 0), (16, 0), (0, 1)]);
    }
}

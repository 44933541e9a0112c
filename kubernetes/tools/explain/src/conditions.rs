//! The check for kinds without one of their own, such as custom resources. It relies on the API's conventions.

use schema::{Object, ObjectExt as _};

use crate::{Finding, ObjectRef, explanation::Diagnosis, reader::Reader, text};

/// The types of conditions that say that an object works.
const GOOD: &[&str] = &[
    "AbleToScale",
    "Accepted",
    "Available",
    "Established",
    "Healthy",
    "NamesAccepted",
    "Programmed",
    "Ready",
    "ResolvedRefs",
    "ScalingActive",
    "Synced",
];
/// The endings of the types of conditions that say that it does not.
const BAD: &[&str] = &["Conflicted", "Degraded", "Denied", "Error", "Failed", "Failure", "PartiallyInvalid", "Stalled"];
/// The Gateway API has conditions for each item of these lists.
const PARTS: [&str; 3] = ["/status/listeners", "/status/parents", "/status/ancestors"];

/// An autoscaler says this for a while after each rollout, until the new pods have been measured.
const UNMEASURED: [&str; 2] = ["no metrics returned from resource metrics API", "did not receive metrics for"];

/// The reason for a condition that is `Unknown`, as it is during each reconciliation of many controllers.
const UNKNOWN: &str = "ConditionUnknown";

pub fn diagnose(reader: &mut Reader<'_>, this: &ObjectRef, object: &Object) -> Diagnosis {
    let (mut findings, good) = of_status(this, object);
    reader.checked("its conditions");
    reader.hint(this, findings.extract_if(.., |finding| finding.reason == UNKNOWN));
    let state = match findings.len() {
        0 if good.is_empty() => "no condition says whether it works".to_owned(),
        0 => format!("it is {}", text::list(good)),
        number => format!("its status reports {}", text::count(number, "problem")),
    };
    Diagnosis { state, findings }
}

/// Returns the problems, and what says that the object works.
fn of_status<'a>(this: &ObjectRef, object: &'a Object) -> (Vec<Finding>, Vec<&'a str>) {
    let next = format!("{} shows the whole status.", this.kubectl("describe"));
    let mut findings = Vec::new();
    let mut good = Vec::new();
    let of_parts = PARTS.iter().flat_map(|list| object.items(list)).flat_map(|part| part.items("/conditions"));
    for condition in object.items("/status/conditions").iter().chain(of_parts) {
        let type_ = condition.text("/type");
        let status = condition.text("/status");
        let reason = condition.text("/reason");
        // An autoscaler rests while its target is scaled to zero.
        if reason == "ScalingDisabled" {
            continue;
        }
        let is_bad = match GOOD.contains(&type_) {
            true => status != "True",
            false => status == "True" && BAD.iter().any(|ending| type_.ends_with(ending)),
        };
        if is_bad {
            let parts = [reason, condition.text("/message")];
            let details = [parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")];
            // `rudder status` prints the cause without the details.
            let because = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
            let cause = format!("Its condition {type_} is {status}{because}.");
            let is_unknown = status == "Unknown" || UNMEASURED.iter().any(|words| details[0].contains(words));
            findings.push(Finding::new(if is_unknown { UNKNOWN } else { "Condition" }, cause, &next).with(details));
        } else if GOOD.contains(&type_) && !good.contains(&type_) {
            good.push(type_);
        }
    }
    match object.text("/status/phase") {
        phase @ ("Error" | "Failed" | "Lost") => {
            let finding = Finding::new("Condition", format!("Its phase is {phase}."), &next);
            findings.push(finding.with([object.text("/status/message")]));
        }
        "Released" if this.kind == "PersistentVolume" => {
            let cause = "Its claim was deleted, and it is not bound to a new one while it remembers the old one.";
            let next = format!("To use its data again, remove spec.claimRef with {}.", this.kubectl("edit"));
            findings.push(Finding::new("VolumeReleased", cause, next));
        }
        phase @ ("Available" | "Bound") => good.push(phase),
        _ => {}
    }
    if this.kind.ends_with("Route") && object["spec"]["parentRefs"].is_array() && findings.is_empty() && good.is_empty()
    {
        let next = "Check that the Gateway in spec.parentRefs exists, and ask about it.";
        findings.push(Finding::new("Condition", "No Gateway has accepted it.", next));
    }
    (findings, good)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reasons(kind: &str, object: &Object) -> Vec<&'static str> {
        of_status(&ObjectRef::new(kind, "a", "b"), object).0.iter().map(|finding| finding.reason).collect()
    }

    #[test]
    fn problems_are_found_in_all_parts_of_a_status() {
        let unresolved = json!({"conditions": [{"type": "ResolvedRefs", "status": "False"}]});
        assert_eq!(reasons("HTTPRoute", &json!({"status": {"parents": [unresolved]}})), ["Condition"]);
        assert_eq!(reasons("HTTPRoute", &json!({"spec": {"parentRefs": [{"name": "absent"}]}})), ["Condition"]);
        assert_eq!(reasons("PersistentVolume", &json!({"status": {"phase": "Released"}})), ["VolumeReleased"]);
        let reconciling = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
        assert_eq!(reasons("Kustomization", &reconciling), [UNKNOWN]);
        let resting = json!({"type": "ScalingActive", "status": "False", "reason": "ScalingDisabled"});
        assert!(reasons("HorizontalPodAutoscaler", &json!({"status": {"conditions": [resting]}})).is_empty());
    }

    #[test]
    fn an_autoscaler_may_wait_for_the_metrics_of_new_pods() {
        let with = |message: &str| {
            let condition = json!({"type": "ScalingActive", "status": "False", "message": message});
            reasons("HorizontalPodAutoscaler", &json!({"status": {"conditions": [condition]}}))
        };
        assert_eq!(with("did not receive metrics for targeted pods (pods might be unready)"), [UNKNOWN]);
        assert_eq!(with("missing request for cpu"), ["Condition"]);
    }

    #[test]
    fn the_cause_has_the_reason_of_the_condition() {
        let condition = json!({"type": "ResolvedRefs", "status": "False", "reason": "BackendNotFound"});
        let route = json!({"status": {"parents": [{"conditions": [condition]}]}});
        let (findings, _) = of_status(&ObjectRef::new("HTTPRoute", "a", "b"), &route);
        assert_eq!(findings[0].cause, "Its condition ResolvedRefs is False (BackendNotFound).");
    }
}

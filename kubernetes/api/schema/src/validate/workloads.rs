//! Validation of Deployment, ReplicaSet, ReplicationController, StatefulSet, DaemonSet and ControllerRevision
//! (`pkg/apis/apps/validation`).

use std::collections::HashSet;

use serde_json::{Value, json};

use super::at::At;
use super::{formats, internal, meta, pod, pvc};
use crate::{LabelSelector, ObjectExt};

/// Validates a non-negative integer or a percentage.
pub fn int_or_percent(at: At<'_>) {
    match at.value {
        Value::String(text) => at.each(formats::percent(text)),
        _ => at.not_negative(),
    }
}

fn percent(at: At<'_>) -> Option<i64> {
    at.text().strip_suffix('%')?.parse().ok()
}

pub fn at_most_100_percent(at: At<'_>) {
    if percent(at).is_some_and(|percent| percent > 100) {
        at.invalid("must not be greater than 100%");
    }
}

fn is_zero(at: At<'_>) -> bool {
    percent(at).or_else(|| at.text().parse().ok()).unwrap_or(at.int()) == 0
}

fn is_empty_selector(selector: At<'_>) -> bool {
    selector.at("matchLabels").is_empty() && selector.at("matchExpressions").is_empty()
}

/// Requires `restartPolicy: Always` and forbids `activeDeadlineSeconds`.
fn long_running_template(template: At<'_>, kind: &str) {
    let restart = template.at("spec").at("restartPolicy");
    let deadline = template.at("spec").at("activeDeadlineSeconds");
    if restart.text() != "Always" {
        restart.unsupported(&["Always"]);
    }
    if deadline.is_set() {
        deadline.forbidden(&format!("activeDeadlineSeconds in {kind} is not Supported"));
    }
}

fn not_decremented(new: At<'_>, old: At<'_>) {
    let new = new.at("status").at("collisionCount");
    let old = old.at("status").at("collisionCount");
    if old.is_set() && new.int() < old.int() {
        new.invalid_as(new.int(), "cannot be decremented");
    }
}

fn not_negative(at: At<'_>, names: &[&'static str]) {
    names.iter().for_each(|name| at.at_unchecked(name).not_negative());
}

/// Checks that none of the counters in `parts` exceeds the counter `total`.
fn at_most(status: At<'_>, parts: &[&'static str], total: &'static str, named: &str) {
    let max = status.at(total).int();
    for part in parts.iter().map(|part| status.at(part)).filter(|part| part.int() > max) {
        part.invalid_as(part.int(), &format!("cannot be greater than {named}"));
    }
}

pub fn deployment(deployment: At<'_>, old: Option<At<'_>>) {
    let spec = deployment.at("spec");
    metadata(deployment, old, formats::dns_subdomain);
    replicated_spec(spec, old, "deployment");
    let strategy = spec.at("strategy");
    let rolling = spec.at("strategy").at("rollingUpdate");
    match strategy.at("type").text() {
        "Recreate" => {
            if rolling.is_set() {
                rolling.forbidden("may not be specified when strategy `type` is 'Recreate'");
            }
        }
        "RollingUpdate" if !rolling.is_set() => rolling.required("this should be defaulted and never be nil"),
        "RollingUpdate" => {
            let unavailable = rolling.at("maxUnavailable");
            let surge = rolling.at("maxSurge");
            int_or_percent(unavailable);
            int_or_percent(surge);
            if is_zero(unavailable) && is_zero(surge) {
                unavailable.invalid_as(unavailable.value.clone(), "may not be 0 when `maxSurge` is 0");
            }
            at_most_100_percent(unavailable);
        }
        _ => strategy.unsupported_as(
            internal::rendered(strategy.value, "apps/v1.DeploymentStrategy"),
            &["Recreate", "RollingUpdate"],
        ),
    }
    not_negative(spec, &["minReadySeconds", "revisionHistoryLimit"]);
    let deadline = spec.at("progressDeadlineSeconds");
    if deadline.is_set() {
        deadline.not_negative();
        if deadline.int() <= spec.at("minReadySeconds").int() {
            deadline.invalid("must be greater than minReadySeconds");
        }
    }
    immutable_selector(spec, old);
}

fn metadata(object: At<'_>, old: Option<At<'_>>, name: meta::Name) {
    match old {
        Some(old) => meta::update(object.at("metadata"), old.at("metadata")),
        None => meta::create(object.at("metadata"), true, name),
    }
}

fn immutable_selector(spec: At<'_>, old: Option<At<'_>>) {
    if let Some(old) = old {
        spec.at("selector").immutable(old.at("spec").at("selector"));
    }
}

/// Validates the spec fields that Deployment and ReplicaSet share.
fn replicated_spec(spec: At<'_>, old: Option<At<'_>>, kind: &str) {
    spec.at("replicas").not_negative();
    if kind == "replicaset" {
        spec.at("minReadySeconds").not_negative();
    }
    let selector = spec.at("selector");
    let template = spec.at("template");
    if selector.is_set() {
        meta::label_selector(selector, meta::Options::default());
        if is_empty_selector(selector) {
            selector.invalid("empty selector is invalid for deployment");
        }
    } else {
        selector.required("");
    }
    if LabelSelector::from_object(selector.value).is_err() {
        return selector.invalid("invalid label selector");
    }
    meta::selects_template(selector, template);
    pod::template(template, old.map(|old| old.at("spec").at("template").value));
    long_running_template(template, "ReplicaSet");
}

pub fn deployment_status(deployment: At<'_>, old: At<'_>) {
    meta::update(deployment.at("metadata"), old.at("metadata"));
    let status = deployment.at("status");
    const COUNTS: [&str; 8] = [
        "observedGeneration",
        "replicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
        "unavailableReplicas",
        "terminatingReplicas",
        "collisionCount",
    ];
    not_negative(status, &COUNTS);
    at_most(status, &["updatedReplicas", "readyReplicas", "availableReplicas"], "replicas", "status.replicas");
    at_most(status, &["availableReplicas"], "readyReplicas", "readyReplicas");
    not_decremented(deployment, old);
}

pub fn replica_set(set: At<'_>, old: Option<At<'_>>) {
    metadata(set, old, formats::dns_subdomain);
    replicated_spec(set.at("spec"), old, "replicaset");
    immutable_selector(set.at("spec"), old);
}

pub fn replica_set_status(set: At<'_>, old: At<'_>) {
    meta::update(set.at("metadata"), old.at("metadata"));
    let status = set.at("status");
    const COUNTS: [&str; 6] = [
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "observedGeneration",
        "terminatingReplicas",
    ];
    not_negative(status, &COUNTS);
    at_most(status, &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"], "replicas", "status.replicas");
    at_most(status, &["availableReplicas"], "readyReplicas", "readyReplicas");
}

pub fn replication_controller(controller: At<'_>, old: Option<At<'_>>) {
    metadata(controller, old, formats::long_name);
    let spec = controller.at("spec");
    spec.at("minReadySeconds").not_negative();
    spec.at("selector").require();
    if spec.at("replicas").is_set() {
        spec.at("replicas").not_negative();
    } else {
        spec.at("replicas").required("");
    }
    let template = spec.at("template");
    if !template.is_set() {
        return template.required("");
    }
    let labels = template.at("metadata").at("labels");
    let selects = spec.at("selector").entries().all(|(key, value)| labels.value.get(key) == Some(value.value));
    if !selects {
        labels.invalid_as(labels.value.clone(), "`selector` does not match template `labels`");
    }
    pod::template(template, old.map(|old| old.at("spec").at("template").value));
    long_running_template(template, "ReplicationController");
}

pub fn stateful_set(set: At<'_>, old: Option<At<'_>>) {
    metadata(set, old, formats::dns_label);
    let spec = set.at("spec");
    let management = spec.at("podManagementPolicy");
    if management.require() && !["OrderedReady", "Parallel"].contains(&management.text()) {
        management.invalid("must be 'OrderedReady' or 'Parallel'");
    }
    stateful_strategy(spec.at("updateStrategy"));
    let retention = spec.at("persistentVolumeClaimRetentionPolicy");
    if retention.is_set() {
        for when in ["whenDeleted", "whenScaled"] {
            retention.at(when).one_of(&["Retain", "Delete"]);
        }
    }
    if old.is_none() {
        for claim in spec.at("volumeClaimTemplates").items() {
            pvc::spec_create(claim.at("spec"));
        }
    }
    not_negative(spec, &["replicas", "minReadySeconds"]);
    if spec.at("ordinals").is_set() {
        spec.at("ordinals").at("start").not_negative();
    }
    if old.is_none() {
        spec.at("serviceName").check_format_if_set(formats::dns_label);
    }
    let selector = spec.at("selector");
    if selector.is_set() {
        meta::label_selector(selector, meta::Options::default());
        if is_empty_selector(selector) {
            selector.invalid("empty selector is invalid for statefulset");
        }
    } else {
        selector.required("");
    }
    if LabelSelector::from_object(selector.value).is_err() {
        selector.invalid("");
    } else {
        stateful_template(spec, old);
    }
    long_running_template(spec.at("template"), "StatefulSet");
    let Some(old) = old.map(|old| old.at("spec")) else { return };
    let mut rest = spec.value.clone();
    const MUTABLE_FIELDS: [&str; 7] = [
        "replicas",
        "template",
        "updateStrategy",
        "minReadySeconds",
        "ordinals",
        "revisionHistoryLimit",
        "persistentVolumeClaimRetentionPolicy",
    ];
    MUTABLE_FIELDS.iter().for_each(|name| pod::reset_field(&mut rest, old.value, name));
    if rest != *old.value {
        spec.forbidden("updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden");
    }
}

fn stateful_strategy(at: At<'_>) {
    let rolling = at.at("rollingUpdate");
    match at.at("type").text() {
        "" => at.required(""),
        "OnDelete" => {
            if rolling.is_set() {
                let rendered = internal::rendered(rolling.value, "apps/v1.RollingUpdateStatefulSetStrategy");
                rolling.invalid_text(&rendered, "only allowed for updateStrategy 'RollingUpdate'");
            }
        }
        "RollingUpdate" => {
            rolling.at("partition").not_negative();
            let unavailable = rolling.at("maxUnavailable");
            if unavailable.is_set() {
                int_or_percent(unavailable);
                if is_zero(unavailable) {
                    unavailable.invalid("cannot be 0");
                }
                at_most_100_percent(unavailable);
            }
        }
        _ => {
            let rendered = internal::rendered(at.value, "apps/v1.StatefulSetUpdateStrategy");
            at.invalid_text(&rendered, "must be 'RollingUpdate' or 'OnDelete'");
        }
    }
}

/// Validates a StatefulSet's pod template, with a volume added for each volume claim template.
fn stateful_template(spec: At<'_>, old: Option<At<'_>>) {
    let template = spec.at("template");
    meta::selects_template(spec.at("selector"), template);
    let complete = |spec: &Value| {
        let mut template = spec.get("template").cloned().unwrap_or_default();
        let mut claims: Vec<&str> = spec.items("/volumeClaimTemplates").iter().map(ObjectExt::name).collect();
        let mut seen = HashSet::new();
        claims.retain(|name| seen.insert(*name));
        let Some(pod) = template.get_mut("spec").and_then(Value::as_object_mut) else { return template };
        pod.remove("subdomain");
        pod.remove("hostname");
        if !claims.is_empty() {
            let own = pod.get("volumes").and_then(Value::as_array).into_iter().flatten();
            let own = own.filter(|volume| !seen.contains(volume.text("/name"))).cloned();
            let all: Vec<Value> = claims
                .iter()
                .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
                .chain(own)
                .collect();
            pod.insert("volumes".to_owned(), all.into());
        }
        template
    };
    let completed = complete(spec.value);
    let check = |value: &Value, old: Option<&Value>| {
        let report = super::Report::default();
        pod::template(report.root(value), old);
        report.take()
    };
    let before = old.map(|old| complete(old.at("spec").value));
    // The template is not validated if the old one was already invalid.
    if before.as_ref().is_some_and(|before| !check(before, Some(before)).is_empty()) {
        return;
    }
    for cause in check(&completed, before.as_ref()) {
        template.adopt(cause);
    }
    // Upstream validates the labels and annotations twice.
    let metadata = template.at("metadata");
    meta::labels(metadata.at("labels").under(template, "labels"));
    meta::annotations(metadata.at("annotations").under(template, "annotations"));
}

pub fn stateful_set_status(set: At<'_>, old: At<'_>) {
    let status = set.at("status");
    const COUNTS: [&str; 7] = [
        "replicas",
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
        "observedGeneration",
        "collisionCount",
    ];
    not_negative(status, &COUNTS);
    at_most(status, &COUNTS[1..5], "replicas", "status.replicas");
    at_most(status, &["availableReplicas"], "readyReplicas", "status.readyReplicas");
    meta::update(set.at("metadata"), old.at("metadata"));
    not_decremented(set, old);
}

pub fn daemon_set(set: At<'_>, old: Option<At<'_>>) {
    metadata(set, old, formats::dns_subdomain);
    immutable_selector(set.at("spec"), old);
    let spec = set.at("spec");
    let selector = set.at("spec").at("selector");
    meta::label_selector(selector, meta::Options::default());
    let template = spec.at("template");
    if let Ok(found) = LabelSelector::from_object(selector.value) {
        let labels = template.at("metadata").at("labels");
        if !found.matches_labels(labels.value.as_object()) {
            labels.invalid_as(labels.value.clone(), "`selector` does not match template `labels`");
        }
    }
    if selector.is_set() && is_empty_selector(selector) {
        selector.invalid("empty selector is invalid for daemonset");
    }
    pod::template(template, old.map(|old| old.at("spec").at("template").value));
    long_running_template(template, "DaemonSet");
    spec.at("minReadySeconds").not_negative();
    let strategy = spec.at("updateStrategy");
    let rolling = spec.at("updateStrategy").at("rollingUpdate");
    match strategy.at("type").text() {
        "OnDelete" => {}
        "RollingUpdate" if !rolling.is_set() => rolling.required(""),
        "RollingUpdate" => {
            let unavailable = rolling.at("maxUnavailable");
            let surge = rolling.at("maxSurge");
            for at in [unavailable, surge] {
                int_or_percent(at);
            }
            for at in [unavailable, surge] {
                at_most_100_percent(at);
            }
            match (is_zero(unavailable), is_zero(surge)) {
                (false, false) => surge.invalid("may not be set when maxUnavailable is non-zero"),
                (true, true) => unavailable.required("cannot be 0 when maxSurge is 0"),
                _ => {}
            }
        }
        _ => strategy.unsupported_as(
            internal::rendered(strategy.value, "apps/v1.DaemonSetUpdateStrategy"),
            &["RollingUpdate", "OnDelete"],
        ),
    }
    spec.at("revisionHistoryLimit").not_negative();
}

pub fn daemon_set_status(set: At<'_>, old: At<'_>) {
    meta::update(set.at("metadata"), old.at("metadata"));
    const COUNTS: [&str; 9] = [
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ];
    not_negative(set.at("status"), &COUNTS);
    not_decremented(set, old);
}

pub fn controller_revision(revision: At<'_>, old: Option<At<'_>>) {
    if let Some(old) = old {
        meta::update(revision.at("metadata"), old.at("metadata"));
    }
    meta::create(revision.at("metadata"), true, formats::dns_subdomain);
    revision.at("revision").not_negative();
    let data = revision.at("data");
    match old {
        Some(old) => data.immutable(old.at("data")),
        None if !data.is_set() => data.required("data is mandatory"),
        None if !data.value.is_object() => data.required("data must be a valid JSON object"),
        None => {}
    }
}

//! Runs the check for an object's kind.

use api_client::Resource;
use api_types::{
    Json, Time,
    core::{Node, PersistentVolumeClaim, PersistentVolumeClaimPhase, Pod},
    meta::{ObjectMeta, PartialObjectMetadata},
};
use schema::{Object, ObjectExt as _};

use crate::{
    Error, Finding, ObjectRef, binding, budget, claim, conditions, configuration, deletion,
    events::{self, Events},
    explanation::Diagnosis,
    namespace, node, pod,
    reader::Reader,
    severity, stranded, text,
    traffic::{connection, ingress, route, service},
    webhook,
    workloads::{deployment, job, progress, sets},
};

pub async fn diagnose(
    reader: &mut Reader<'_>,
    resource: &Resource,
    this: &ObjectRef,
    object: &Object,
) -> Result<Diagnosis, Error> {
    let metadata = decode::<PartialObjectMetadata>(object)?.metadata;
    let kind = (&*resource.group, &*resource.kind);
    if metadata.deletion_timestamp.is_some() {
        let findings = match kind {
            ("", "Namespace") => namespace::findings(reader, &decode(object)?).await,
            ("", "Pod") => pod::findings(reader, &decode(object)?).await,
            _ => deletion::findings(reader, this, &metadata).await,
        };
        return Ok(Diagnosis { state: "it is being deleted".into(), findings });
    }
    let mut diagnosis = match kind {
        ("", "Pod") => pod_and_dns(reader, &decode(object)?).await,
        ("", "Node") => node_and_budgets(reader, &decode(object)?).await,
        ("", "PersistentVolumeClaim") => claim_and_consumers(reader, &decode(object)?).await,
        ("", "PersistentVolume") => {
            let mut diagnosis = conditions::diagnose(reader, this, object);
            diagnosis.findings.splice(..0, stranded::findings(reader, &decode(object)?).await);
            diagnosis
        }
        ("", "Service") => service::diagnose(reader, &decode(object)?).await,
        ("", "ReplicationController") => sets::replication_controller(reader, &decode(object)?).await,
        ("apps", "Deployment") => deployment::diagnose(reader, &decode(object)?).await,
        ("apps", "ReplicaSet") => sets::replica_set(reader, &decode(object)?, false).await,
        ("apps", "StatefulSet") => sets::stateful_set(reader, &decode(object)?).await,
        ("apps", "DaemonSet") => sets::daemon_set(reader, &decode(object)?).await,
        ("batch", "Job") => job::diagnose(reader, &decode(object)?).await,
        ("batch", "CronJob") => job::cron_job(reader, &decode(object)?).await,
        ("networking.k8s.io", "Ingress") => ingress::diagnose(reader, &decode(object)?).await,
        ("policy", "PodDisruptionBudget") => budget::diagnose(reader, &decode(object)?).await,
        ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => binding::diagnose(reader, object).await,
        ("admissionregistration.k8s.io", "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration") => {
            webhook::diagnose(reader, this, object).await
        }
        ("", "ConfigMap") if configuration::is_settings(this) => {
            reader.checked("its events");
            let findings = configuration::invalid_entries(reader, &decode(object)?).await;
            return Ok(Diagnosis { state: "Rudder reads settings from it".into(), findings });
        }
        _ => conditions::diagnose(reader, this, object),
    };
    if progress::rolls_out(resource) {
        progress::allow_for_reaction(object, &mut diagnosis.findings);
    }
    diagnosis.findings.extend(crate::failing_parts::findings(reader, kind, object).await);
    if kind.0 == "gateway.networking.k8s.io" {
        diagnosis.findings.extend(route::backends(reader, object).await);
    }
    reader.checked("its events");
    // These two checks handle their own warnings.
    if !matches!(kind, ("batch", "CronJob") | ("networking.k8s.io", "Ingress")) {
        add_warnings(reader, this, &metadata, object, &mut diagnosis.findings).await;
    }
    Ok(diagnosis)
}

pub fn decode<K: Json + Default>(object: &Object) -> Result<K, Error> {
    K::from_json(object).map_err(|error| Error::Api(error.into()))
}

/// A ready pod may be unable to look up any name, and may not need to.
async fn pod_and_dns(reader: &mut Reader<'_>, pod: &Pod) -> Diagnosis {
    let diagnosis = pod::diagnose(reader, pod).await;
    if diagnosis.findings.is_empty() && pod.is_ready() {
        let blocked = connection::blocked_dns(reader, pod).await;
        reader.hint(&ObjectRef::of(pod), blocked);
        pod::running::add_hints(reader, pod).await;
    }
    diagnosis
}

/// A cordoned node may be in a drain that cannot finish.
async fn node_and_budgets(reader: &mut Reader<'_>, node: &Node) -> Diagnosis {
    let mut diagnosis = node::diagnose(reader, node).await;
    if node.spec.unschedulable {
        diagnosis.findings.extend(budget::blocking_drain(reader, &node.metadata.name).await);
    }
    diagnosis
}

/// A claim that waits for its first consumer has the problems of the pods that are not scheduled.
async fn claim_and_consumers(reader: &mut Reader<'_>, claim: &PersistentVolumeClaim) -> Diagnosis {
    let mut findings = claim::findings(reader, claim).await;
    if findings.iter().any(|finding| finding.reason == claim::WAITING_FOR_POD) {
        let users = claim::users(reader, &claim.metadata).await;
        if !users.is_empty() {
            findings = pod::group::findings(reader, &users).await;
        }
    }
    if findings.is_empty() {
        findings.extend(claim::unexpanded(claim));
        findings.extend(claim::degraded(reader, claim).await);
    }
    let mut state = format!("its phase is {}", claim.status.phase);
    if claim.status.phase == PersistentVolumeClaimPhase::Bound && !findings.is_empty() {
        state = format!("it is Bound, but has {}", text::count(findings.len(), "problem"));
    }
    Diagnosis { state, findings }
}

/// Adds the Warning events that the kind's check has not told.
pub async fn add_warnings(
    reader: &mut Reader<'_>,
    this: &ObjectRef,
    metadata: &ObjectMeta,
    object: &Object,
    findings: &mut Vec<Finding>,
) {
    let changes = object.items("/status/conditions").iter().map(|condition| condition.text("/lastTransitionTime"));
    let settled = changes.filter_map(schema::time::parse).map(Time::from).max();
    let events = match this.kind.as_str() {
        "Node" => Events::of_node(reader, metadata).await,
        _ => Events::of(reader, metadata).await,
    };
    // Findings that end up as hints must not hide a warning.
    let is_survey = reader.surveyed.is_some();
    let is_fault = |it: &Finding| if is_survey { severity::is_fault(it) } else { !severity::IDLE.contains(&it.reason) };
    for event in [events.standing(), events.current(settled)].concat() {
        let mut details = findings.iter().filter(|it| is_fault(it)).flat_map(|it| &it.details);
        if details.any(|detail| detail.contains(event.message.trim())) {
            continue;
        }
        if events::is_standing(event) {
            findings.push(events::finding(event));
        } else if !findings.iter().any(is_fault) {
            reader.hint(this, [events::finding(event)]);
        } else if !is_survey {
            // The survey groups findings, and one object's events do not belong to the group.
            findings[0].details.push(events::describe(event));
        }
    }
}

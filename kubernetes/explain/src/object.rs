//! Reads the object that was asked about, and runs the check for its kind.

use api_client::{Client, Resource};
use api_types::{
    Json,
    core::PersistentVolumeClaim,
    meta::{ObjectMeta, PartialObjectMetadata},
};
use schema::{Object, ObjectExt as _};

use crate::{
    Error, Explanation, Finding, ObjectRef, Target, claim, deletion,
    events::{self, Events},
    explanation::{Diagnosis, through},
    kinds, namespace, node, pod,
    question::is_name,
    reader::Reader,
    text,
    traffic::{ingress, service},
    workloads::{deployment, job, sets},
};

/// The types of conditions that say that an object works.
const GOOD_CONDITIONS: &[&str] = &[
    "AbleToScale",
    "Accepted",
    "Available",
    "Established",
    "Healthy",
    "NamesAccepted",
    "Programmed",
    "Ready",
    "ScalingActive",
    "Synced",
];
/// The endings of the types of conditions that say that it does not.
const BAD_CONDITIONS: &[&str] = &["Degraded", "Denied", "Error", "Failed", "Failure", "Stalled"];

pub async fn explain(client: &Client, target: &Target) -> Result<Explanation, Error> {
    let resource = kinds::resolve(client, &target.kind).await?;
    let namespace = if resource.namespaced { target.namespace.as_str() } else { "" };
    if !is_name(&target.name) || resource.namespaced && !is_name(namespace) {
        return Err(Error::Invalid(format!("{namespace:?} and {:?} are not a namespace and a name", target.name)));
    }
    let this = ObjectRef::new(&resource.kind, namespace, &target.name);
    let object = client.get(&resource, namespace, &target.name).await;
    let object = object.map_err(|error| Error::reading(this.clone(), error))?;

    let mut reader = Reader::new(client);
    let Diagnosis { state, findings } = diagnose(&mut reader, &resource, &this, &object).await?;
    let summary = match (findings.is_empty(), reader.not_checked.is_empty()) {
        (true, true) => format!("{this} is healthy: {state}."),
        (true, false) => format!("{this} shows no problem in what could be read: {state}."),
        (false, _) => format!("{this} is not healthy: {state}."),
    };
    let findings = through(&this, findings);
    Ok(Explanation::new(this, summary, findings, reader.not_checked))
}

async fn diagnose(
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
    Ok(match kind {
        ("", "Pod") => pod::diagnose(reader, &decode(object)?).await,
        ("", "Node") => node::diagnose(&decode(object)?),
        ("", "PersistentVolumeClaim") => claim_and_consumers(reader, &decode(object)?).await,
        ("", "Service") => service::diagnose(reader, &decode(object)?).await,
        ("", "ReplicationController") => sets::replication_controller(reader, &decode(object)?).await,
        ("apps", "Deployment") => deployment::diagnose(reader, &decode(object)?).await,
        ("apps", "ReplicaSet") => sets::replica_set(reader, &decode(object)?).await,
        ("apps", "StatefulSet") => sets::stateful_set(reader, &decode(object)?).await,
        ("apps", "DaemonSet") => sets::daemon_set(reader, &decode(object)?).await,
        ("batch", "Job") => job::diagnose(reader, &decode(object)?).await,
        ("batch", "CronJob") => job::cron_job(reader, &decode(object)?).await,
        ("networking.k8s.io", "Ingress") => ingress::diagnose(reader, &decode(object)?).await,
        _ => any_kind(reader, this, &metadata, object).await,
    })
}

fn decode<K: Json + Default>(object: &Object) -> Result<K, Error> {
    K::from_json(object).map_err(|error| Error::Api(error.into()))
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
    Diagnosis { state: format!("its phase is {}", claim.status.phase), findings }
}

/// The check for kinds without one of their own, such as custom resources. It relies on the API's conventions.
async fn any_kind(reader: &mut Reader<'_>, this: &ObjectRef, metadata: &ObjectMeta, object: &Object) -> Diagnosis {
    let next = format!("Correct what the message names. {} shows the whole status.", this.kubectl("describe"));
    let (mut findings, mut good) = (Vec::new(), Vec::new());
    for condition in object.items("/status/conditions") {
        let (type_, status) = (condition.text("/type"), condition.text("/status"));
        let is_bad = match GOOD_CONDITIONS.contains(&type_) {
            true => status != "True",
            false => status == "True" && BAD_CONDITIONS.iter().any(|ending| type_.ends_with(ending)),
        };
        if is_bad {
            let parts = [condition.text("/reason"), condition.text("/message")];
            let details = [parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ")];
            findings
                .push(Finding::new("Condition", format!("Its condition {type_} is {status}."), &next).with(details));
        } else if GOOD_CONDITIONS.contains(&type_) {
            good.push(type_);
        }
    }
    let phase = object.text("/status/phase");
    if matches!(phase, "Error" | "Failed" | "Lost") {
        let finding = Finding::new("Condition", format!("Its phase is {phase}."), &next);
        findings.push(finding.with([object.text("/status/message")]));
    }
    if findings.is_empty() && !good.is_empty() {
        return Diagnosis { state: format!("it is {}", text::list(good)), findings };
    }
    let events = Events::of(reader, metadata).await;
    findings.extend(events.warnings().into_iter().map(events::finding));
    let state = match findings.len() {
        0 => "no condition or event reports a problem".to_owned(),
        number => format!("its status and events report {}", text::count(number, "problem")),
    };
    Diagnosis { state, findings }
}

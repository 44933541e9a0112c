//! The ConfigMaps, Secrets and claims without which a pod does not start.

use std::collections::BTreeSet;

use api_types::{
    ApiObject, Str,
    core::{ConfigMap, KeyToPath, PersistentVolumeClaim, Pod, Secret},
};

use crate::{
    Finding, ObjectRef, claim,
    events::Events,
    explanation::through,
    machine, overview,
    reader::{Lookup, Reader},
    text,
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    ConfigMap,
    Secret,
}

struct Reference<'a> {
    source: Source,
    name: &'a str,
    keys: Vec<&'a Str>,
    /// The part of the pod that has the reference, such as `The volume data`.
    user: String,
}

pub async fn claims(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    let mut findings = Vec::new();
    // A protected claim stays usable for the pods that have a node already.
    let is_kept = |claim: &PersistentVolumeClaim| {
        !pod.spec.node_name.is_empty() && claim.has_finalizer("kubernetes.io/pvc-protection")
    };
    for name in claim::names(pod) {
        let found = match reader.get::<PersistentVolumeClaim>(pod.namespace(), &name).await {
            Lookup::Found(claim) if claim.is_deleted() && !is_kept(&claim) => {
                let cause = format!("The pod uses the claim {name}, which is being deleted.");
                vec![Finding::new("MissingClaim", cause, "Create the claim again when it is gone.")]
            }
            Lookup::Found(claim) => claim::findings(reader, &claim).await,
            Lookup::Missing => {
                let cause = format!("The pod uses the claim {name}, which does not exist.");
                vec![Finding::new(
                    "MissingClaim",
                    cause,
                    "Create the claim in the pod's namespace, or correct the name.",
                )]
            }
            Lookup::Unknown => Vec::new(),
        };
        findings.extend(through(&ObjectRef::named::<PersistentVolumeClaim>(pod.namespace(), &name), found));
    }
    for finding in &mut findings {
        // The scheduler binds a pod only after its claims, so this node was named in the spec.
        if finding.reason == claim::WAITING_FOR_POD && !pod.spec.node_name.is_empty() {
            finding.reason = "NodeNameSkipsScheduler";
            finding.cause = "The claim waits for the scheduler, which never sees a pod that has a nodeName.".into();
            finding.next_step = "Replace nodeName with a nodeSelector for kubernetes.io/hostname.".into();
        }
    }
    findings.retain(|finding| finding.reason != claim::WAITING_FOR_POD);
    // Several claims may be on one silent node.
    let mut nodes = BTreeSet::new();
    findings.retain(|finding| finding.reason != overview::NOT_READY || nodes.insert(finding.cause.clone()));
    findings
}

/// The silent nodes that keep a volume of the pod attached for another pod.
pub async fn attached_elsewhere(reader: &mut Reader<'_>, pod: &Pod, events: &Events) -> Vec<Finding> {
    let refusal = events.newest("FailedAttachVolume").filter(|event| event.message.starts_with("Multi-Attach error"));
    let Some(refusal) = refusal else { return Vec::new() };
    let own = claim::names(pod);
    let mut others = reader.list::<Pod>(pod.namespace()).await.unwrap_or_default();
    others.retain(|other| claim::names(other).iter().any(|name| own.contains(name)));
    let findings = machine::of_pods(reader, &others).await;
    findings.into_iter().map(|finding| finding.with([crate::events::describe(refusal)])).collect()
}

/// Finds missing ConfigMaps and Secrets, and missing keys.
pub async fn configuration(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    let namespace = pod.namespace();
    let mut findings = Vec::new();
    let mut reported = BTreeSet::new();
    for Reference { source, name, keys, user } in required(pod) {
        let (reason, kind, present): (_, _, Option<Vec<Str>>) = match source {
            Source::ConfigMap => match reader.get::<ConfigMap>(namespace, name).await {
                Lookup::Found(it) => {
                    let keys = it.data.keys().chain(it.binary_data.keys()).cloned().collect();
                    ("MissingKey", "ConfigMap", Some(keys))
                }
                Lookup::Missing => ("MissingConfigMap", "ConfigMap", None),
                Lookup::Unknown => continue,
            },
            Source::Secret => match reader.get::<Secret>(namespace, name).await {
                Lookup::Found(it) => ("MissingKey", "Secret", Some(it.data.keys().cloned().collect())),
                Lookup::Missing => ("MissingSecret", "Secret", None),
                Lookup::Unknown => continue,
            },
        };
        let this = ObjectRef::new(kind, namespace, name);
        let Some(present) = present else {
            let cause = format!("{user} needs the {kind} {name}, which does not exist.");
            findings.extend(reported.insert((source, name)).then(|| missing(reason, cause, this)));
            continue;
        };
        for key in keys.into_iter().filter(|key| !present.contains(key)) {
            let cause = format!("{user} needs the key {key}, which the {kind} {name} does not have.");
            let next = format!("Add the key with {}, or correct it in the pod.", this.kubectl("edit"));
            let detail = (!present.is_empty()).then(|| format!("Its keys: {}", text::list(&present)));
            findings.push(Finding::new(reason, cause, next).with(detail).at(this.clone()));
        }
    }
    findings
}

/// For a user who may not read the ConfigMap or Secret, the kubelet's message tells that it is missing.
pub async fn from_message(reader: &mut Reader<'_>, pod: &Pod, message: &str) -> Option<Finding> {
    let namespace = pod.namespace();
    let start = message.strip_suffix("\" not found")?;
    let (resource, name) = start.rsplit_once(" \"")?;
    let (reason, kind, is_unknown) = match resource.rsplit(' ').next()? {
        "configmap" => {
            ("MissingConfigMap", "ConfigMap", matches!(reader.get::<ConfigMap>(namespace, name).await, Lookup::Unknown))
        }
        "secret" => ("MissingSecret", "Secret", matches!(reader.get::<Secret>(namespace, name).await, Lookup::Unknown)),
        _ => return None,
    };
    let cause = format!("The kubelet reports that the {kind} {name} does not exist.");
    is_unknown.then(|| missing(reason, cause, ObjectRef::new(kind, namespace, name)))
}

fn missing(reason: &'static str, cause: String, object: ObjectRef) -> Finding {
    let next =
        format!("Create the {} in the namespace {}, or correct the name in the pod.", object.kind, object.namespace);
    Finding::new(reason, cause, next).at(object)
}

/// The references that are not optional.
fn required<'a>(pod: &'a Pod) -> Vec<Reference<'a>> {
    let mut all = Vec::new();
    let mut add = |source: Source, name: &'a Str, optional: Option<bool>, keys: Vec<&'a Str>, user: &str| {
        if optional != Some(true) {
            all.push(Reference { source, name, keys, user: user.to_owned() });
        }
    };
    let keys = |items: &'a [KeyToPath]| items.iter().map(|item| &item.key).collect::<Vec<_>>();
    for volume in &pod.spec.volumes {
        let user = format!("The volume {}", volume.name);
        if let Some(it) = &volume.config_map {
            add(Source::ConfigMap, &it.name, it.optional, keys(&it.items), &user);
        }
        if let Some(it) = &volume.secret {
            add(Source::Secret, &it.secret_name, it.optional, keys(&it.items), &user);
        }
        // The projected volume with the service account's token is not the user's, and the cluster creates its sources.
        let projected = volume.projected.iter().filter(|_| !volume.name.starts_with("kube-api-access-"));
        for projection in projected.flat_map(|projected| &projected.sources) {
            if let Some(it) = &projection.config_map {
                add(Source::ConfigMap, &it.name, it.optional, keys(&it.items), &user);
            }
            if let Some(it) = &projection.secret {
                add(Source::Secret, &it.name, it.optional, keys(&it.items), &user);
            }
        }
    }
    for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
        let user = format!("The container {}", container.name);
        for from in &container.env_from {
            if let Some(it) = &from.config_map_ref {
                add(Source::ConfigMap, &it.name, it.optional, Vec::new(), &user);
            }
            if let Some(it) = &from.secret_ref {
                add(Source::Secret, &it.name, it.optional, Vec::new(), &user);
            }
        }
        for variable in &container.env {
            let Some(from) = &variable.value_from else { continue };
            let user = format!("The variable {} of the container {}", variable.name, container.name);
            if let Some(it) = &from.config_map_key_ref {
                add(Source::ConfigMap, &it.name, it.optional, vec![&it.key], &user);
            }
            if let Some(it) = &from.secret_key_ref {
                add(Source::Secret, &it.name, it.optional, vec![&it.key], &user);
            }
        }
    }
    all
}

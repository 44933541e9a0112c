//! Deletes objects, immediately or gracefully.
//!
//! Finalizers keep an object until controllers have cleaned up, and a pod stays until its kubelet has stopped it. Until
//! then the object only has a `deletionTimestamp`. The update that removes the last finalizer, or a delete with a grace
//! period of zero, removes it.
//!
//! A terminating object is stored without its [unreadable](super::unreadable) parts, so that the kubelet and the
//! controllers can decode it and finish the deletion.

use std::sync::Arc;

use bytes::Bytes;
use schema::{Deletion, Object, ObjectExt, time};
use serde_json::{Value, json};

use super::{
    Item, WriteContext,
    strategies::{self, custom_resource_definition::mark_terminating},
    unreadable::Salvaged,
};
use crate::{
    api::{Cause, Operation, Status, paths},
    catalog::Resource,
    storage::{Outcome, Storage, Stored},
};

#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    pub grace_seconds: Option<i64>,
    /// `Orphan`, `Background`, `Foreground`, or empty.
    pub propagation: String,
    /// The deprecated `orphanDependents`.
    pub orphan: Option<bool>,
    pub uid: Option<String>,
    pub resource_version: Option<String>,
}

impl DeleteOptions {
    /// Parses and validates a `DeleteOptions` object.
    pub fn read(object: &Object) -> Result<DeleteOptions, Status> {
        let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
        let options = DeleteOptions {
            grace_seconds: object.int("/gracePeriodSeconds"),
            propagation: object.text("/propagationPolicy").to_owned(),
            orphan: object["orphanDependents"].as_bool(),
            uid: text("/preconditions/uid"),
            resource_version: text("/preconditions/resourceVersion"),
        };
        let mut causes = Vec::new();
        if !options.propagation.is_empty() {
            if options.orphan.is_some() {
                let why = "orphanDependents and deletionPropagation cannot be both set";
                causes.push(Cause::invalid("propagationPolicy", options.propagation.as_str(), why));
            }
            let policies = ["Foreground", "Background", "Orphan"];
            if !policies.contains(&options.propagation.as_str()) {
                let mut supported = policies.to_vec();
                supported.push("nil");
                causes.push(Cause::unsupported("propagationPolicy", &options.propagation, &supported));
            }
        }
        if object.items("/dryRun").iter().any(|value| value != "All") {
            let why = format!("Unsupported value: {}: supported values: \"All\"", object["dryRun"]);
            causes.push(Cause::new("FieldValueNotSupported", "dryRun", why));
        }
        if causes.is_empty() { Ok(options) } else { Err(Status::invalid("meta.k8s.io", "DeleteOptions", "", &causes)) }
    }
}

/// The response to a delete.
#[derive(Debug)]
pub enum Deleted {
    /// The object still exists, because of its finalizers or its grace period.
    Terminating(Item),
    /// The deleted object, if its resource returns that.
    Object(Item),
    /// Only the identity of the deleted object.
    Gone { name: String, uid: String },
}

/// What a delete request does to an object.
#[derive(Debug, PartialEq)]
enum Plan {
    /// The object is already terminating, and this request does not shorten its grace period.
    Nothing,
    /// Stores this terminating state. Finalizers or the grace period delay the removal.
    Mark(Object),
    /// Removes the object. This is its final state.
    Remove(Object),
}

pub fn is_system_priority_class(resource: &Resource, name: &str) -> bool {
    resource.is("scheduling.k8s.io", "priorityclasses")
        && ["system-cluster-critical", "system-node-critical"].contains(&name)
}

pub async fn delete(call: &WriteContext<'_>, options: &DeleteOptions) -> Result<Deleted, Status> {
    let resource = call.resource;
    if is_system_priority_class(resource, call.name) {
        let why = "this is a system priority class and cannot be deleted";
        return Err(Status::forbidden(&resource.group, &resource.plural, call.name, why));
    }
    if resource.is("batch", "jobs") && options.orphan.is_none() && options.propagation.is_empty() {
        call.notes.warn(ORPHANED_PODS_WARNING);
    }
    let storage = call.registry.storage_for(resource);
    let key = resource.key(call.namespace, call.name);
    let mut current = call.read_current(&storage, &key).await?;
    loop {
        let stored = current.ok_or_else(|| call.not_found())?;
        let _memory = call.reserve_for(&stored.value).await;
        let (old, salvaged) = resource.salvage(&stored)?;
        let old = Arc::new(old);
        check_preconditions(resource, &old, options)?;
        let planned = match (plan(resource, &old, options, time::now()), salvaged) {
            (_, Salvaged::Name) => Plan::Remove(Object::clone(&old)),
            (Plan::Nothing, Salvaged::Part) => Plan::Mark(Object::clone(&old)),
            (planned, _) => planned,
        };
        if planned != Plan::Nothing {
            let unchanged = call.mutate(Operation::Delete, Value::Null, Some(&old)).await?;
            call.validate(Operation::Delete, unchanged, Some(&old)).await?;
        }
        let (outcome, shown) = match planned {
            Plan::Nothing if resource.delete_returns_object => return Ok(Deleted::Terminating(stored.into())),
            Plan::Nothing => (Outcome::Done(stored.revision), stored.value.clone()),
            Plan::Mark(mut object) => {
                let value = resource.encode(&mut object);
                let is_same = call.options.dry_run || value == stored.value;
                let outcome = if is_same {
                    Outcome::Done(stored.revision)
                } else {
                    // The first mark is always written. Each shorter grace period rewrites the object again.
                    if old.is_deleted() {
                        call.admit_size(Some(value.len()), value.len()).await?;
                    }
                    storage.replace(&stored, value.clone(), call.ttl_seconds()).await?
                };
                if let Outcome::Done(revision) = outcome {
                    return Ok(Deleted::Terminating(Item { value, revision }));
                }
                (outcome, value)
            }
            Plan::Remove(mut object) => {
                let is_newly_marked = object.is_deleted() && !old.is_deleted();
                let value = resource.encode(&mut object);
                let outcome = if call.options.dry_run {
                    Outcome::Done(stored.revision)
                } else if is_newly_marked {
                    Box::pin(mark_and_remove(call, &storage, &stored, &old, value.clone())).await?
                } else {
                    strategies::remove(call, &storage, &stored, &old).await?
                };
                (outcome, value)
            }
        };
        if let Outcome::Lost(found) = outcome {
            current = found;
            continue;
        }
        return Ok(if resource.delete_returns_object {
            Deleted::Object(Item { value: shown, revision: stored.revision })
        } else {
            Deleted::Gone { name: old.name().to_owned(), uid: old.uid().to_owned() }
        });
    }
}

/// Removes a pod that has no grace period. As upstream, its terminating state `marked` is stored first, because operators
/// watch for a `deletionTimestamp`.
async fn mark_and_remove(
    call: &WriteContext<'_>,
    storage: &Storage,
    stored: &Stored,
    pod: &Object,
    marked: Bytes,
) -> Result<Outcome, Status> {
    let mut current = match storage.replace(stored, marked.clone(), call.ttl_seconds()).await {
        Ok(Outcome::Done(revision)) => Stored::new(stored.key.clone(), marked, revision),
        Ok(lost) => return Ok(lost),
        // A full store rejects puts, but it accepts the delete that frees space.
        Err(_) => return strategies::remove(call, storage, stored, pod).await,
    };
    loop {
        // A terminating pod can gain no finalizer, so nothing keeps it. Only a new pod of the same name must stay.
        match strategies::remove(call, storage, &current, pod).await? {
            Outcome::Lost(Some(found)) if call.resource.salvage(&found)?.0.uid() == pod.uid() => current = found,
            Outcome::Lost(_) => return Ok(Outcome::Done(current.revision)),
            done => return Ok(done),
        }
    }
}

fn check_preconditions(resource: &Resource, object: &Object, options: &DeleteOptions) -> Result<(), Status> {
    let conflict = |what: &str, given: &str, found: &str, hint: &str| {
        let why =
            format!("the {what} in the precondition ({given}) does not match the {what} in record ({found}). {hint}");
        Err(Status::conflict(&resource.group, &resource.kind, object.name(), &why))
    };
    if let Some(uid) = options.uid.as_deref().filter(|uid| *uid != object.uid()) {
        return conflict("UID", uid, object.uid(), "The object might have been deleted and then recreated");
    }
    if let Some(version) = options.resource_version.as_deref().filter(|version| *version != object.resource_version()) {
        return conflict("ResourceVersion", version, object.resource_version(), "The object might have been modified");
    }
    Ok(())
}

const ORPHANED_PODS_WARNING: &str = "child pods are preserved by default when jobs are deleted; \
    set propagationPolicy=Background to \
                         remove them or set propagationPolicy=Orphan to suppress this warning";
const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

fn plan(resource: &Resource, old: &Object, options: &DeleteOptions, now: time::Time) -> Plan {
    let mut object = old.clone();
    let is_first = !old.is_deleted();
    if resource.deletion == Deletion::SpecFinalizers {
        if is_first {
            paths::put(&mut object, "metadata.deletionTimestamp", time::format(now).into());
            paths::put(&mut object, "status.phase", "Terminating".into());
            set_finalizers(&mut object, finalizers(resource, old, options));
            return Plan::Mark(object);
        }
        if !old.items("/spec/finalizers").is_empty() {
            return Plan::Nothing;
        }
    }
    if resource.is("apiextensions.k8s.io", "customresourcedefinitions") && is_first {
        paths::put(&mut object, "metadata.deletionTimestamp", time::format(now).into());
        mark_terminating(&mut object);
        return Plan::Mark(object);
    }
    let mut grace = 0;
    if resource.deletion == Deletion::Graceful {
        match graceful(old, options, now) {
            Some(Grace { seconds, deadline }) => {
                grace = seconds;
                paths::put(&mut object, "metadata.deletionTimestamp", time::format(deadline).into());
                paths::put(&mut object, "metadata.deletionGracePeriodSeconds", seconds.into());
                if is_first {
                    bump_generation(&mut object);
                }
            }
            None => return Plan::Nothing,
        }
    }
    let remaining = finalizers(resource, old, options);
    let has_finalizers = !remaining.is_empty();
    set_finalizers(&mut object, remaining);
    if grace > 0 {
        return Plan::Mark(object);
    }
    if !has_finalizers {
        return Plan::Remove(object);
    }
    if resource.deletion != Deletion::Graceful {
        if is_first {
            bump_generation(&mut object);
        }
        let deadline = time::parse(old.text("/metadata/deletionTimestamp"));
        if deadline.is_none_or(|deadline| deadline > now) {
            paths::put(&mut object, "metadata.deletionTimestamp", time::format(now).into());
        }
        paths::put(&mut object, "metadata.deletionGracePeriodSeconds", 0.into());
    }
    Plan::Mark(object)
}

/// Converts seconds to a duration, capped so that a client's value cannot overflow a timestamp.
fn capped_duration(seconds: i64) -> std::time::Duration {
    std::time::Duration::from_secs(seconds.unsigned_abs().min(u32::MAX.into()))
}

struct Grace {
    seconds: i64,
    deadline: time::Time,
}

/// A pod's grace period; `None` if it is already terminating and the request does not shorten the period.
fn graceful(pod: &Object, options: &DeleteOptions, now: time::Time) -> Option<Grace> {
    let requested = options.grace_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds });
    if let Some(deadline) = time::parse(pod.text("/metadata/deletionTimestamp")) {
        let previous = pod.int("/metadata/deletionGracePeriodSeconds").unwrap_or(0);
        if previous == 0 {
            return Some(Grace { seconds: 0, deadline });
        }
        let requested = requested.filter(|requested| *requested < previous)?;
        let deadline = deadline - capped_duration(previous) + capped_duration(requested);
        // The new deadline has already passed. Leave the kubelet one second, unless the request asks for zero.
        let is_past = deadline < now;
        let seconds = if is_past { requested.min(1) } else { requested };
        return Some(Grace { seconds, deadline: deadline.max(now) });
    }
    let is_running =
        !pod.text("/spec/nodeName").is_empty() && !matches!(pod.text("/status/phase"), "Failed" | "Succeeded");
    let seconds = requested.or_else(|| pod.int("/spec/terminationGracePeriodSeconds")).unwrap_or(0);
    let seconds = match (is_running, seconds) {
        (false, _) => 0,
        (true, ..0) => 1,
        (true, seconds) => seconds,
    };
    Some(Grace { seconds, deadline: now + capped_duration(seconds) })
}

fn bump_generation(object: &mut Object) {
    if let Some(generation) = object.int("/metadata/generation").filter(|generation| *generation > 0) {
        paths::put(object, "metadata.generation", generation.saturating_add(1).into());
    }
}

/// The object's finalizers, with the garbage collector's finalizer for the propagation policy.
fn finalizers(resource: &Resource, object: &Object, options: &DeleteOptions) -> Vec<Value> {
    let all = object.items("/metadata/finalizers");
    if resource.propagation.is_empty() || resource.propagation == "none" {
        return all.to_vec();
    }
    let has = |name: &str| all.iter().any(|finalizer| finalizer == name);
    let wanted = match (options.orphan, options.propagation.as_str()) {
        (Some(true), _) | (None, "Orphan") => ORPHAN,
        (Some(false), _) | (None, "Background") => "",
        (None, "Foreground") => FOREGROUND,
        _ if has(ORPHAN) => ORPHAN,
        _ if has(FOREGROUND) => FOREGROUND,
        _ if resource.propagation == "Orphan" => ORPHAN,
        _ => "",
    };
    let others = all.iter().filter(|finalizer| *finalizer != ORPHAN && *finalizer != FOREGROUND).cloned();
    others.chain((!wanted.is_empty()).then(|| json!(wanted))).collect()
}

fn set_finalizers(object: &mut Object, finalizers: Vec<Value>) {
    if finalizers.is_empty() {
        paths::remove(object, "metadata.finalizers");
    } else {
        paths::put(object, "metadata.finalizers", finalizers.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{catalog::Catalog, config::Config};

    fn planned(group: &str, plural: &str, object: Value, options: &DeleteOptions) -> Plan {
        let catalog = Catalog::new(&Config::default());
        plan(catalog.preferred(group, plural).unwrap(), &object, options, time::parse("2026-01-01T00:00:10Z").unwrap())
    }

    #[test]
    fn a_pod_grace_period_can_only_be_shortened() {
        let pod =
            json!({"metadata": {"generation": 1}, "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 30}});
        let Plan::Mark(first) = planned("", "pods", pod.clone(), &DeleteOptions::default()) else { panic!() };
        assert_eq!(
            first["metadata"],
            json!({"generation": 2, "deletionTimestamp": "2026-01-01T00:00:40Z", "deletionGracePeriodSeconds": 30})
        );
        let with_grace = |seconds| DeleteOptions { grace_seconds: Some(seconds), ..DeleteOptions::default() };
        assert_eq!(planned("", "pods", first.clone(), &with_grace(60)), Plan::Nothing);
        let Plan::Mark(second) = planned("", "pods", first.clone(), &with_grace(5)) else { panic!() };
        assert_eq!(second.text("/metadata/deletionTimestamp"), "2026-01-01T00:00:15Z");
        assert!(matches!(planned("", "pods", first, &with_grace(0)), Plan::Remove(_)));
        assert!(matches!(planned("", "pods", json!({"metadata": {}}), &DeleteOptions::default()), Plan::Remove(_)));
    }

    #[test]
    fn a_job_orphans_its_dependents_by_default() {
        let Plan::Mark(job) = planned("batch", "jobs", json!({"metadata": {}}), &DeleteOptions::default()) else {
            panic!()
        };
        assert_eq!(job["metadata"]["finalizers"], json!(["orphan"]));
        let background = DeleteOptions { propagation: "Background".to_owned(), ..DeleteOptions::default() };
        assert!(matches!(planned("batch", "jobs", json!({"metadata": {}}), &background), Plan::Remove(_)));
    }
}

//! The namespace controller (`namespace/deletion/namespaced_resources_deleter.go`). It deletes the pods of a
//! terminating namespace, then all its other objects, and then removes the namespace's `kubernetes` finalizer.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{
    DeleteOptions, Delta, Error, Key, Resource,
    resource::{NAMESPACES, PODS},
};
use api_types::{
    ApiObject, Str, Time,
    core::{Namespace, NamespaceCondition, NamespaceConditionType as ConditionType, Pod},
    meta::PartialObjectMetadata,
};
use time::OffsetDateTime;

use crate::{
    objects::{
        discovery::{Discovery, DiscoveryError, ListErrors},
        status::until,
    },
    runner::{Controller, LIVE_OBJECT_COST, Plan, Planned, Read, Step, Stop, View, Watch, Write},
};

const FINALIZER: &str = "kubernetes";
/// Gives all API servers time to see that the namespace is terminating, so that they reject new objects in it.
const DELETION_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The delay of the check after deletions. Objects without finalizers are gone by then.
const RECHECK_AFTER_DELETES: Duration = Duration::from_millis(50);
/// Each check lists every resource, so a stuck namespace is checked less and less often, within these limits.
const STUCK_RECHECK_MIN: Duration = Duration::from_secs(2);
const STUCK_RECHECK_MAX: Duration = Duration::from_secs(30);

pub struct Namespaces;

impl Controller for Namespaces {
    fn watches(&self) -> Vec<Watch> {
        // The conditions that a plan writes must not trigger the next plan.
        let namespaces = Watch::new(|delta: &Delta<Namespace>, _: &View| match (&delta.old, &delta.new) {
            (Some(old), Some(new)) if old.is_deleted() == new.is_deleted() && old.spec == new.spec => Vec::new(),
            _ => vec![delta.key()],
        });
        let deleted_pods = Watch::metadata(&PODS, |delta: &Delta<dyn ApiObject>, view: &View| {
            let namespace = delta.object().namespace();
            let is_terminating = || view.get::<Namespace>("", namespace).is_some_and(|found| found.is_deleted());
            // Each plan lists all remaining pods, so only the last deletion triggers one before the periodic check.
            let is_last = delta.new.is_none() && view.count::<Pod>(namespace) == 0;
            if is_last && is_terminating() { vec![Key::new("", namespace)] } else { Vec::new() }
        });
        vec![namespaces, deleted_pods]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        if !view.by_key::<Namespace>(key).is_some_and(|namespace| needs_cleanup(&namespace)) {
            return Ok(Plan::none());
        }
        // The cache may still show a deleted namespace whose name is in use again.
        let live = view.get_live::<Namespace>("", &key.name)?;
        let Some(namespace) = live.filter(|namespace| needs_cleanup(namespace)) else { return Ok(Plan::none()) };
        let deleted_at = namespace.metadata.deletion_timestamp.map_or(now, Time::datetime);
        let mut plan = Plan::none();
        if let Some(remaining) = until(deleted_at + DELETION_GRACE_PERIOD, now) {
            plan.requeue_after(remaining);
            return Ok(plan);
        }

        let discovery = Discovery::read(view)?;
        let mut content = Content::list(&key.name, &[&PODS], view)?;
        if content.is_empty() {
            let deletable = discovery.preferred().filter(|served| served.supports(&["delete", "list"]));
            let others = deletable.map(|served| &served.resource).filter(|other| other.namespaced && **other != PODS);
            content = Content::list(&key.name, &others.collect::<Vec<_>>(), view)?;
        }
        // Listing takes time. The content belongs to this namespace only if the namespace still exists afterwards.
        let latest = match view.read(Read::metadata(&NAMESPACES, "", &key.name))? {
            Ok(latest) if latest.uid() == namespace.uid() => latest,
            Err(error) if !error.is_not_found() => return Err(error.into()),
            _ => return Ok(plan),
        };

        let failures = discovery.failures;
        if content.is_empty() && failures.is_empty() {
            if latest.resource_version() != namespace.resource_version() {
                // Finalizing the older version would restore finalizers that others have removed since.
                plan.requeue_after(RECHECK_AFTER_DELETES);
                return Ok(plan);
            }
            plan.steps.extend(update_conditions(&namespace, &content, &failures, now).map(Step::One));
            plan.regardless(Step::One(finalize(&namespace)));
            return Ok(plan);
        }
        if !failures.is_empty() || !content.errors.is_empty() {
            plan.fail(ListErrors { discovery: failures.clone(), lists: content.errors.clone() });
        }
        let delete = |(resource, object): (&Resource, &PartialObjectMetadata)| {
            let options = DeleteOptions { propagation: Some("Background"), ..DeleteOptions::default() };
            Write::delete_of(resource, object, options)
        };
        let deletes: Vec<Write> = content.objects().filter(|(_, object)| !object.is_deleted()).map(delete).collect();
        let has_failed = namespace.status.conditions.is_true(ConditionType::NamespaceDeletionContentFailure);
        plan.requeue_after(if deletes.is_empty() || has_failed {
            Duration::try_from((now - deleted_at) / 10).unwrap_or_default().clamp(STUCK_RECHECK_MIN, STUCK_RECHECK_MAX)
        } else {
            RECHECK_AFTER_DELETES
        });
        plan.steps.push(Step::Parallel(deletes));
        plan.then(move |outcome| {
            content.errors.extend(outcome.error.clone());
            update_conditions(&namespace, &content, &failures, now).into_iter().collect()
        });
        Ok(plan)
    }

    fn workers(&self) -> usize {
        10
    }

    fn max_backoff(&self) -> Duration {
        Duration::from_secs(60)
    }
}

/// Whether the namespace is terminating and waits for this controller.
fn needs_cleanup(namespace: &Namespace) -> bool {
    namespace.is_deleted() && namespace.spec.finalizers.iter().any(|finalizer| finalizer == FINALIZER)
}

/// The objects that remain in a namespace.
#[derive(Default)]
struct Content {
    /// No list is empty.
    lists: Vec<(Resource, Arc<Vec<PartialObjectMetadata>>)>,
    errors: Vec<Arc<Error>>,
}

impl Content {
    fn list(namespace: &str, resources: &[&Resource], view: &View) -> Result<Self, Stop> {
        let reads = resources.iter().map(|resource| Read::metadata_list(resource, namespace)).collect();
        let mut content = Self::default();
        for (&resource, response) in resources.iter().zip(view.read_all(reads)?) {
            match response {
                Ok(list) if list.is_empty() => {}
                Ok(list) => content.lists.push((resource.clone(), list)),
                // The resource was removed after discovery, or does not support lists after all.
                Err(error) if error.is_not_found() || error.code() == Some(405) => {}
                Err(error) => content.errors.push(error),
            }
        }
        view.add_cost(content.objects().count() * LIVE_OBJECT_COST);
        Ok(content)
    }

    fn objects(&self) -> impl Iterator<Item = (&Resource, &PartialObjectMetadata)> {
        self.lists.iter().flat_map(|(resource, list)| list.iter().map(move |object| (resource, object)))
    }

    fn is_empty(&self) -> bool {
        self.lists.is_empty() && self.errors.is_empty()
    }
}

fn finalize(namespace: &Namespace) -> Write {
    let mut next = namespace.clone();
    next.spec.finalizers.retain(|finalizer| finalizer != FINALIZER);
    // The status update just before this write changes the resource version.
    next.metadata.resource_version = Str::default();
    Write::update_subresource("finalize", next)
}

/// The status update, if a condition changes. Changed conditions move to the end of the list.
fn update_conditions(
    namespace: &Namespace,
    content: &Content,
    failures: &[DiscoveryError],
    now: OffsetDateTime,
) -> Option<Write> {
    let mut next = namespace.clone();
    for mut condition in conditions(content, failures) {
        let old = namespace.status.conditions.find(&condition.type_);
        let with_same_status = old.filter(|old| old.status == condition.status);
        if with_same_status.is_some_and(|old| old.reason == condition.reason && old.message == condition.message) {
            continue;
        }
        condition.last_transition_time = with_same_status.map_or(Some(now.into()), |old| old.last_transition_time);
        condition.unknown_fields = old.map(|old| old.unknown_fields.clone()).unwrap_or_default();
        next.status.conditions.unset(&condition.type_);
        next.status.conditions.push(condition);
    }
    (next.status != namespace.status).then(|| Write::update_status(next))
}

/// The conditions of `namespace/deletion/status_condition_utils.go`, without their transition times.
fn conditions(content: &Content, failures: &[DiscoveryError]) -> [NamespaceCondition; 5] {
    let mut by_resource: BTreeMap<String, usize> = BTreeMap::new();
    let mut by_finalizer: BTreeMap<&str, usize> = BTreeMap::new();
    // Objects that this plan deletes for the first time do not count as remaining yet.
    for (resource, object) in content.objects().filter(|(_, object)| object.is_deleted()) {
        *by_resource.entry(format!("{}.{}", resource.plural, resource.group)).or_default() += 1;
        for finalizer in &object.metadata.finalizers {
            *by_finalizer.entry(finalizer).or_default() += 1;
        }
    }
    let resources = join(by_resource.iter().map(|(name, count)| format!("{name} has {count} resource instances")));
    let finalizers = join(by_finalizer.iter().map(|(name, count)| format!("{name} in {count} resource instances")));
    let errors = &content.errors;

    let condition = |type_, problem: Option<(&str, String)>, (reason, message): (&str, &str)| {
        let status = problem.is_some().into();
        let (reason, message) = problem.as_ref().map_or((reason, message), |(reason, message)| (reason, message));
        NamespaceCondition { type_, status, reason: reason.into(), message: message.into(), ..Default::default() }
    };
    [
        condition(
            ConditionType::NamespaceDeletionDiscoveryFailure,
            join(failures).map(|all| {
                ("DiscoveryFailed", format!("Discovery failed for some groups, {} failing: {all}", failures.len()))
            }),
            ("ResourcesDiscovered", "All resources successfully discovered"),
        ),
        condition(
            ConditionType::NamespaceDeletionGroupVersionParsingFailure,
            None,
            ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
        ),
        condition(
            ConditionType::NamespaceDeletionContentFailure,
            join(errors).map(|all| {
                let message = format!("Failed to delete all resource types, {} remaining: {all}", errors.len());
                ("ContentDeletionFailed", message)
            }),
            ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
        ),
        condition(
            ConditionType::NamespaceContentRemaining,
            resources.map(|all| ("SomeResourcesRemain", format!("Some resources are remaining: {all}"))),
            ("ContentRemoved", "All content successfully removed"),
        ),
        condition(
            ConditionType::NamespaceFinalizersRemaining,
            finalizers.map(|all| {
                ("SomeFinalizersRemain", format!("Some content in the namespace has finalizers remaining: {all}"))
            }),
            ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
        ),
    ]
}

/// The items separated by commas, or `None` if there are none.
fn join(items: impl IntoIterator<Item: ToString>) -> Option<String> {
    items.into_iter().map(|item| item.to_string()).reduce(|all, item| all + ", " + &item)
}

#[cfg(test)]
mod tests {
    use api_types::{
        Json,
        meta::{APIGroupList, APIResourceList},
    };
    use serde_json::json;

    use super::*;

    /// The runner limits how often one plan may stop for reads. One of the kinds has the plural of the built-in pods.
    #[test]
    fn all_kinds_are_listed_in_one_round_of_reads() {
        let metadata = json!({"name": "team", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let namespace =
            Namespace::from_json(&json!({"metadata": metadata, "spec": {"finalizers": [FINALIZER]}})).unwrap();
        let version = json!({"groupVersion": "example.com/v1"});
        let groups = json!({"groups": [{"preferredVersion": version, "versions": [version]}]});
        let served = |version: &str, plurals: &[&str]| {
            let resource = |name| json!({"name": name, "kind": "Pod", "namespaced": true, "verbs": ["delete", "list"]});
            let resources: Vec<_> = plurals.iter().map(resource).collect();
            Ok(APIResourceList::from_json(&json!({"groupVersion": version, "resources": resources})).unwrap())
        };
        let view = View::fixed()
            .with(namespace.clone())
            .with_response(Read::object("", "team"), Ok(namespace))
            .with_response(Read::path("/apis".into()), Ok(APIGroupList::from_json(&groups).unwrap()))
            .with_response(Read::path("/api/v1".into()), served("v1", &["pods"]))
            .with_response(Read::path("/apis/example.com/v1".into()), served("example.com/v1", &["pods", "as", "bs"]))
            .with_response(Read::metadata_list(&PODS, "team"), Ok(Vec::new()));
        let planned =
            Namespaces.plan(&Key::new("", "team"), &view, schema::time::parse("2026-01-02T00:00:00Z").unwrap());
        assert!(matches!(planned, Err(Stop::Read(reads)) if reads.len() == 3));
    }
}

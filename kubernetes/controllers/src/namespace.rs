//! A namespace that ends takes all it has with it: pods first, then the rest, then itself
//! (`namespace/deletion/namespaced_resources_deleter.go`).

use std::{collections::BTreeMap, time::Duration};

use api_client::{
    DeleteOptions, Key, Resource,
    resource::{NAMESPACES, PODS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::{Action, Controller, Plan, Planned, Question, Step, Stop, View, Watch, Write, discovery::Discovery};

/// Other API servers may not have heard yet that nothing new may be made there.
const REST: Duration = Duration::from_secs(1);
/// What is deleted goes at once, unless something holds it.
const SOON: Duration = Duration::from_millis(50);
/// Who holds it may take longer.
const LATER: Duration = Duration::from_secs(2);
/// Each check lists every kind, so a namespace that has been stuck for long is checked less often, down to this.
const LATEST: Duration = Duration::from_secs(30);
const CONTENT_FAILURE: &str = "NamespaceDeletionContentFailure";

pub struct Namespaces;

impl Controller for Namespaces {
    fn watches(&self) -> Vec<Watch> {
        let last_pods = Watch::new(&PODS, |change, view| {
            let namespace = change.object().namespace();
            let is_ending = view.get(&NAMESPACES, "", namespace).is_some_and(|namespace| namespace.is_deleted());
            if change.new.is_none() && is_ending { vec![Key::new("", namespace)] } else { Vec::new() }
        });
        // The conditions that a plan writes are no reason for another one.
        let namespaces = Watch::new(&NAMESPACES, |change, _| {
            let is_same = change.old.as_ref().zip(change.new.as_ref()).is_some_and(|(old, new)| {
                old.uid() == new.uid() && old.is_deleted() == new.is_deleted() && old["spec"] == new["spec"]
            });
            if is_same { Vec::new() } else { vec![change.key()] }
        });
        vec![namespaces, last_pods]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        if !view.get(&NAMESPACES, "", &key.name).is_some_and(|namespace| is_due(&namespace)) {
            return Ok(Plan::none());
        }
        // The cache may still show a predecessor of a namespace that is in use.
        let live = read(view, Question::object(&NAMESPACES, "", &key.name))?;
        let Some(namespace) = live.filter(is_due) else { return Ok(Plan::none()) };
        let deleted = schema::time::parse(namespace.text("/metadata/deletionTimestamp")).unwrap_or(now);
        let mut plan = Plan::none();
        if let Ok(rest) = Duration::try_from(deleted + REST - now)
            && !rest.is_zero()
        {
            plan.again_in(rest);
            return Ok(plan);
        }

        let discovery = Discovery::ask(view)?;
        let failed = discovery.failures();
        let mut content = Content::of(&key.name, &[&PODS], view)?;
        if content.is_empty() {
            let rest = discovery.preferred().filter(|found| found.can("delete") && found.can("list"));
            let rest = rest.map(|found| &found.resource).filter(|resource| resource.namespaced && **resource != PODS);
            content = Content::of(&key.name, &rest.collect::<Vec<_>>(), view)?;
        }
        // Listing takes time. The content is this namespace's only if the namespace is still there afterwards.
        let after = read(view, Question::Metadata(NAMESPACES.path("", &key.name)))?;
        let Some(after) = after.filter(|after| after.uid() == namespace.uid()) else { return Ok(plan) };

        if content.is_empty() && failed.is_empty() {
            if after.resource_version() != namespace.resource_version() {
                // Finalizing the older state would bring back finalizers that others have removed since.
                plan.again_in(SOON);
                return Ok(plan);
            }
            plan.steps.extend(report(&namespace, &content, &failed, now).map(Step::One));
            plan.regardless(Step::One(finalize(&namespace)));
            return Ok(plan);
        }
        plan.error = Some([failed.as_slice(), &content.errors].concat().join(", ")).filter(|text| !text.is_empty());
        let delete = |(resource, object): &(Resource, Object)| {
            let options = DeleteOptions { propagation: Some("Background"), ..DeleteOptions::default() };
            Write::delete_with(resource, object, options)
        };
        let new = content.items.iter().filter(|(_, object)| !object.is_deleted());
        let deletes: Vec<Write> = new.map(delete).collect();
        let is_stuck = deletes.is_empty() || namespace.is_condition_true(CONTENT_FAILURE);
        let later = Duration::try_from((now - deleted) / 10).unwrap_or(LATER).clamp(LATER, LATEST);
        plan.again_in(if is_stuck { later } else { SOON });
        plan.steps.push(Step::Together(deletes));
        plan.then = Some(Box::new(move |outcome| {
            content.errors.extend(outcome.error.clone());
            report(&namespace, &content, &failed, now).into_iter().collect()
        }));
        Ok(plan)
    }

    fn workers(&self) -> usize {
        10
    }

    fn longest_retry(&self) -> Duration {
        Duration::from_secs(60)
    }
}

/// Whether the namespace is being deleted and waits for this controller.
fn is_due(namespace: &Object) -> bool {
    namespace.is_deleted() && namespace.items("/spec/finalizers").iter().any(|finalizer| finalizer == "kubernetes")
}

fn read(view: &dyn View, question: Question) -> Result<Option<Object>, Stop> {
    match &*view.ask(question)? {
        Ok(namespace) => Ok(Some(namespace.clone())),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(Stop::Retry(error.to_string())),
    }
}

/// What a namespace still has.
#[derive(Default)]
struct Content {
    items: Vec<(Resource, Object)>,
    errors: Vec<String>,
}

impl Content {
    fn of(namespace: &str, resources: &[&Resource], view: &dyn View) -> Result<Self, Stop> {
        let lists = view.ask_all(resources.iter().map(|of| Question::list_metadata(of, namespace)).collect())?;
        let mut content = Self::default();
        for (&resource, list) in resources.iter().zip(lists) {
            match &*list {
                Ok(list) => {
                    content.items.extend(list.items("/items").iter().map(|item| (resource.clone(), item.clone())));
                }
                // It went since, or is in no state to be listed.
                Err(error) if error.is_not_found() || error.code() == Some(405) => {}
                Err(error) => content.errors.push(error.to_string()),
            }
        }
        Ok(content)
    }

    fn is_empty(&self) -> bool {
        self.items.is_empty() && self.errors.is_empty()
    }
}

/// The status update, if a condition changes.
fn report(namespace: &Object, content: &Content, failed: &[String], now: OffsetDateTime) -> Option<Write> {
    let conditions = conditions(namespace, content, failed, now);
    if conditions.is_empty() {
        return None;
    }
    let mut next = namespace.clone();
    let others = namespace.items("/status/conditions").iter();
    let others = others.filter(|old| conditions.iter().all(|new| new["type"] != old["type"])).cloned();
    next["status"]["conditions"] = others.chain(conditions.iter().cloned()).collect();
    Some(Write::update_status(&NAMESPACES, next))
}

fn finalize(namespace: &Object) -> Write {
    let mut next = namespace.clone();
    if let Some(finalizers) = next["spec"]["finalizers"].as_array_mut() {
        finalizers.retain(|finalizer| finalizer != "kubernetes");
    }
    // The conditions were written a moment ago; nothing else is changed here.
    if let Some(metadata) = next["metadata"].as_object_mut() {
        metadata.remove("resourceVersion");
    }
    Write::new(&NAMESPACES, Action::UpdateSubresource("finalize", next))
}

/// Those that are not as the namespace says.
fn conditions(namespace: &Object, content: &Content, failed: &[String], now: OffsetDateTime) -> Vec<Value> {
    let mut by_resource: BTreeMap<String, usize> = BTreeMap::new();
    let mut by_finalizer: BTreeMap<&str, usize> = BTreeMap::new();
    // What is deleted only now is no reason to wait yet.
    for (resource, object) in content.items.iter().filter(|(_, object)| object.is_deleted()) {
        *by_resource.entry(format!("{}.{}", resource.plural, resource.group)).or_default() += 1;
        for finalizer in object.items("/metadata/finalizers").iter().filter_map(Value::as_str) {
            *by_finalizer.entry(finalizer).or_default() += 1;
        }
    }
    let resources: Vec<_> =
        by_resource.iter().map(|(resource, count)| format!("{resource} has {count} resource instances")).collect();
    let finalizers: Vec<_> =
        by_finalizer.iter().map(|(finalizer, count)| format!("{finalizer} in {count} resource instances")).collect();
    let errors = &content.errors;
    let all = [
        (
            "NamespaceDeletionDiscoveryFailure",
            (!failed.is_empty()).then(|| {
                let text = format!("Discovery failed for some groups, {} failing: {}", failed.len(), failed.join(", "));
                ("DiscoveryFailed", text)
            }),
            ("ResourcesDiscovered", "All resources successfully discovered"),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            None,
            ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
        ),
        (
            CONTENT_FAILURE,
            (!errors.is_empty()).then(|| {
                let text =
                    format!("Failed to delete all resource types, {} remaining: {}", errors.len(), errors.join(", "));
                ("ContentDeletionFailed", text)
            }),
            ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
        ),
        (
            "NamespaceContentRemaining",
            (!resources.is_empty())
                .then(|| ("SomeResourcesRemain", format!("Some resources are remaining: {}", resources.join(", ")))),
            ("ContentRemoved", "All content successfully removed"),
        ),
        (
            "NamespaceFinalizersRemaining",
            (!finalizers.is_empty()).then(|| {
                let text = finalizers.join(", ");
                ("SomeFinalizersRemain", format!("Some content in the namespace has finalizers remaining: {text}"))
            }),
            ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
        ),
    ];
    let changed = all.into_iter().filter_map(|(kind, fault, (reason, message))| {
        let status = if fault.is_some() { "True" } else { "False" };
        let (reason, message) = fault.unwrap_or((reason, message.to_owned()));
        let before = namespace.condition(kind);
        let is_same = |before: &Value| {
            before["status"] == status && before["reason"] == reason && before["message"] == message.as_str()
        };
        if before.is_some_and(is_same) {
            return None;
        }
        let since =
            before.filter(|before| before["status"] == status).map(|before| before["lastTransitionTime"].clone());
        let since = since.unwrap_or_else(|| schema::time::format(now).into());
        Some(json!({
            "type": kind,
            "status": status,
            "lastTransitionTime": since,
            "reason": reason,
            "message": message,
        }))
    });
    changed.collect()
}

//! Finds everything that is broken in a cluster or a namespace. It runs the check of each object on lists that are read
//! once, and `causes` groups the findings.

mod answer;
mod causes;

use std::collections::{HashMap, HashSet};

pub use answer::{RootCause, Scope, Survey};
use api_client::{Client, Resource, Selection, resource};
use api_types::core::{Event, Node, Pod};
use http::Method;
use schema::{Object, ObjectExt as _};

use self::causes::Causes;
use crate::{
    Error, Finding, ObjectRef, configuration, events,
    explanation::{is_warning, through},
    kinds, machine, object, pod, printable,
    question::is_name,
    reader::Reader,
    severity::{ORDINARY, is_fault},
    stranded, text,
    traffic::probe,
};

/// The number of pods with different symptoms that are examined.
const PODS_MAX: usize = 200;
const CUSTOM_KINDS_MAX: usize = 100;

/// Pods are examined apart. Budgets show at the cordoned nodes that they hold.
fn built_in_kinds() -> Vec<Resource> {
    let webhooks = |plural: &'static str, kind: &'static str| Resource {
        group: "admissionregistration.k8s.io".into(),
        version: "v1".into(),
        plural: plural.into(),
        kind: kind.into(),
        namespaced: false,
    };
    vec![
        resource::NODES,
        resource::NAMESPACES,
        resource::API_SERVICES,
        webhooks("mutatingwebhookconfigurations", "MutatingWebhookConfiguration"),
        webhooks("validatingwebhookconfigurations", "ValidatingWebhookConfiguration"),
        resource::PERSISTENT_VOLUMES,
        resource::PERSISTENT_VOLUME_CLAIMS,
        resource::DEPLOYMENTS,
        resource::REPLICA_SETS,
        resource::REPLICATION_CONTROLLERS,
        resource::STATEFUL_SETS,
        resource::DAEMON_SETS,
        resource::CRON_JOBS,
        resource::JOBS,
        resource::HORIZONTAL_POD_AUTOSCALERS,
        resource::SERVICES,
        resource::INGRESSES,
        resource::ROLE_BINDINGS,
        resource::CLUSTER_ROLE_BINDINGS,
    ]
}

pub async fn survey(client: &Client, scope: &Scope) -> Result<Survey, Error> {
    let only = match &scope.kind {
        Some(kind) => Some(kinds::resolve(client, kind).await?),
        None => None,
    };
    let namespace = if only.as_ref().is_none_or(|kind| kind.namespaced) { scope.namespace.as_str() } else { "" };
    if !namespace.is_empty() && !is_name(namespace) {
        return Err(Error::Invalid(format!("{namespace:?} is not the name of a namespace")));
    }
    // Without this, a server that is down would look like many lists that fail, and a typo like an empty namespace.
    let path = if namespace.is_empty() { "/api".to_owned() } else { resource::NAMESPACES.path("", namespace) };
    if let Err(error) = client.request_bytes(Method::GET, &path, None).await
        && error.code() != Some(403)
    {
        return Err(Error::reading(ObjectRef::new("Namespace", "", namespace), error));
    }
    let mut reader = Reader::new(client);
    reader.surveyed = Some(namespace.to_owned());
    reader.reads_logs = !scope.is_overview;
    reader.not_tried("the logs of ready pods (ask about their workload)");
    let mut causes = Causes::default();
    let covers = |plural: &str| only.as_ref().is_none_or(|kind| kind.group.is_empty() && kind.plural == plural);
    let covers_nodes = covers("nodes");
    let covers_pods = covers("pods");
    if (scope.connects || scope.is_overview) && namespace.is_empty() && covers_nodes {
        let nodes = reader.list::<Node>("").await.unwrap_or_default();
        causes.add(probe::nodes(&mut reader, &nodes).await);
    }
    let mut checked: Vec<String> = Vec::new();
    if covers_pods {
        checked.extend(pods(&mut reader, namespace, &mut causes).await);
    }
    match &only {
        Some(_) if covers_pods => {}
        Some(kind) => checked.extend(objects(&mut reader, kind, namespace, true, &mut causes).await),
        None => {
            let mut kinds = built_in_kinds();
            kinds.extend(custom_kinds(&mut reader).await);
            kinds.retain(|kind| kind.namespaced || namespace.is_empty());
            for kind in &kinds {
                checked.extend(objects(&mut reader, kind, namespace, false, &mut causes).await);
            }
            other_warnings(&mut reader, namespace, &kinds, &mut causes).await;
            if namespace.is_empty() {
                causes.add(configuration::findings(&mut reader).await);
            }
        }
    }
    describe_silent_nodes(&mut reader, namespace, &mut causes).await;
    checked.extend(reader.evidence.iter().filter(|it| it.starts_with("connections")).cloned());

    let mut guesses = Causes::default();
    guesses.owners = std::mem::take(&mut causes.owners);
    reader.hints.drain(..).for_each(|hint| guesses.add(vec![hint]));
    let (mut hints, causes): (Vec<_>, Vec<_>) =
        causes.finish().into_iter().partition(|it| ORDINARY.contains(&it.reason));
    hints.extend(guesses.finish());
    let place = if namespace.is_empty() { "The cluster".to_owned() } else { format!("The namespace {namespace}") };
    let among = only.as_ref().map(|kind| format!(" among its {}", kind.plural)).unwrap_or_default();
    let warnings = hints.iter().filter(|hint| is_warning(hint.reason)).count();
    let verdict = match (causes.len(), reader.not_checked.is_empty()) {
        (0, _) if warnings > 0 => format!("{place} has {}{among}.", text::count(warnings, "current warning")),
        (0, true) => format!("{place}: no problem found{among}."),
        (0, false) => format!("{place}: no problem found{among} in what could be read."),
        (number, _) => format!("{place} has {}{among}.", text::count(number, "problem")),
    };
    Ok(Survey {
        healthy: causes.is_empty() && reader.not_checked.is_empty(),
        summary: printable(&verdict),
        causes,
        hints,
        checked: checked.iter().map(|line| printable(line)).collect(),
        not_checked: reader.not_checked.iter().map(|line| printable(line)).collect(),
        not_tried: reader.untried.iter().map(|line| printable(line)).collect(),
    })
}

/// A cause has the details of the first object that it affects. A silent node gets its own, with all its claims.
async fn describe_silent_nodes(reader: &mut Reader<'_>, namespace: &str, causes: &mut Causes) {
    for cause in causes.nodes() {
        let name = &cause.object.name;
        if let Some(own) = machine::named(reader, name).await.filter(|own| own.cause == cause.cause) {
            cause.details = own.with(stranded::on_node(reader, name, namespace).await).details;
        }
    }
}

/// Returns what was checked.
async fn pods(reader: &mut Reader<'_>, namespace: &str, causes: &mut Causes) -> Option<String> {
    use api_types::ApiObject as _;

    let pods = reader.list::<Pod>(namespace).await?;
    let down = pod::group::nodes_that_are_down(reader, &pods).await;
    let mut by_symptoms: HashMap<String, Vec<Finding>> = HashMap::new();
    let mut skipped = 0;
    for pod in &pods {
        let this = ObjectRef::of(&**pod);
        let owner = pod.controller();
        causes.owners.extend(owner.map(|owner| (this.to_string(), owner.uid.to_string())));
        // Its controller knows whether a pod that has ended still matters.
        let is_leaving = pod.is_deleted() && text::seconds_since(pod.metadata.deletion_timestamp) < 30;
        if is_leaving || pod.is_terminal() && owner.is_some() {
            continue;
        }
        if pod::is_fine(pod) {
            pod::add_warnings(reader, pod).await;
            continue;
        }
        let symptoms = pod::group::symptoms(pod, &down);
        if !by_symptoms.contains_key(&symptoms) && by_symptoms.len() >= PODS_MAX {
            skipped += 1;
            continue;
        }
        let findings = match by_symptoms.get(&symptoms).cloned() {
            Some(findings) => findings,
            None => pod::findings(reader, pod).await,
        };
        if !findings.iter().any(is_fault) {
            pod::add_warnings(reader, pod).await;
        }
        causes.add(through(&this, findings.clone()));
        by_symptoms.insert(symptoms, findings);
    }
    if skipped > 0 {
        reader.not_checked.push(format!("{} with other symptoms", text::count(skipped, "more pod")));
    }
    Some(text::count(pods.len(), "pod"))
}

/// Examines all objects of one kind, and returns what was checked. `is_alone` says that their owners are not examined.
async fn objects(
    reader: &mut Reader<'_>,
    kind: &Resource,
    namespace: &str,
    is_alone: bool,
    causes: &mut Causes,
) -> Option<String> {
    if reader.has_given_up {
        return None;
    }
    let listed = reader.client.list(kind, &Selection::all().namespace(namespace)).await;
    let items = reader.note_list(&kind.plural, listed)?.items;
    for item in &items {
        if !is_alone && is_left_out(kind, item) {
            continue;
        }
        let this = ObjectRef::new(&kind.kind, item.namespace(), item.name());
        match object::diagnose(reader, kind, &this, item).await {
            Ok(diagnosis) => causes.add(through(&this, diagnosis.findings)),
            Err(error) => reader.not_checked.push(format!("{this}: {error}")),
        }
    }
    let noun: &str = if items.len() == 1 { &kind.kind } else { &kind.plural };
    (!items.is_empty()).then(|| format!("{} {}", items.len(), noun.to_lowercase()))
}

/// An owner reports the ReplicaSets and Jobs that still matter. The API server keeps its own bindings right.
fn is_left_out(kind: &Resource, object: &Object) -> bool {
    let owner = object.controller().map_or("", |owner| owner.text("/kind"));
    match &*kind.kind {
        "ReplicaSet" => owner == "Deployment",
        "Job" => owner == "CronJob",
        "RoleBinding" | "ClusterRoleBinding" => object.name().starts_with("system:"),
        _ => false,
    }
}

/// The kinds of custom resources that have a status.
async fn custom_kinds(reader: &mut Reader<'_>) -> Vec<Resource> {
    if reader.has_given_up {
        return Vec::new();
    }
    let definitions = match reader.client.list(&resource::CUSTOM_RESOURCE_DEFINITIONS, &Selection::all()).await {
        Err(error) if error.code() == Some(403) => {
            reader.not_tried("custom resources (their definitions are forbidden for this user)");
            return Vec::new();
        }
        listed => reader.note_list("custom resources", listed).map(|list| list.items).unwrap_or_default(),
    };
    let mut kinds: Vec<Resource> = definitions.iter().filter_map(custom_kind).collect();
    if kinds.len() > CUSTOM_KINDS_MAX {
        reader.not_tried(format!("{} more kinds of custom resources", kinds.len() - CUSTOM_KINDS_MAX));
        kinds.truncate(CUSTOM_KINDS_MAX);
    }
    kinds
}

fn custom_kind(definition: &Object) -> Option<Resource> {
    let served = definition.items("/spec/versions").iter().filter(|version| version.flag("/served"));
    let version = served.max_by_key(|version| version.flag("/storage"))?;
    let schema = &version["schema"]["openAPIV3Schema"];
    let has_status = schema["properties"]["status"].is_object() || schema.flag("/x-kubernetes-preserve-unknown-fields");
    has_status.then(|| Resource {
        group: definition.text("/spec/group").to_owned().into(),
        version: version.text("/name").to_owned().into(),
        plural: definition.text("/spec/names/plural").to_owned().into(),
        kind: definition.text("/spec/names/kind").to_owned().into(),
        namespaced: definition.text("/spec/scope") == "Namespaced",
    })
}

/// Adds the current warnings about objects of kinds that were not examined.
async fn other_warnings(reader: &mut Reader<'_>, namespace: &str, kinds: &[Resource], causes: &mut Causes) {
    let mut examined: HashSet<&str> = kinds.iter().map(|kind| &*kind.kind).collect();
    examined.extend(["Node", "Pod"]);
    for event in reader.list::<Event>(namespace).await.unwrap_or_default() {
        let about = &event.involved_object;
        let this = ObjectRef::new(&about.kind, &about.namespace, &about.name);
        if examined.contains(about.kind.as_str()) || configuration::is_settings(&this) {
            continue;
        }
        if events::is_standing(&event) {
            causes.add(vec![events::finding(&event).at(this)]);
        } else if events::is_current(&event, None) {
            reader.hint(&this, [events::finding(&event)]);
        }
    }
}

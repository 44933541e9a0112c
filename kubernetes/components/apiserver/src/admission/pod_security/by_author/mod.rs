//! The PodSecurityByAuthor plugin, which upstream does not have: permissions in one namespace do not give root on a
//! node.
//!
//! Invariant: outside namespaces with the enforce level `privileged`, only a trusted author (see [`is_trusted`])
//! chooses what runs in a pod that exceeds `baseline`. The built-in controllers are trusted, so a workload is checked
//! when its author writes the template, and not when its pods are created.

use api_types::core::PodTemplateSpec;
use schema::{Object, ObjectExt};

use super::{
    Settings,
    checks::{FIELDS, Pod, Violation, inline_disks, violations},
    detail, is_significant,
    policy::{Level, Mode, Policy},
    template,
};
use crate::{
    admission::cluster::Cluster,
    api::{Attributes, Operation, Status, typed},
    authorization::Action,
};

const SYSTEM: &str = "kube-system";
const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// A volume backup runs the commands of these annotations in the pod's containers.
const HOOK_PREFIXES: [&str; 2] = ["pre.hook.backup.velero.io/", "post.hook.backup.velero.io/"];

/// The groups and resources that run pods.
const WORKLOADS: [(&str, &str); 8] = [
    ("", "pods"),
    ("", "replicationcontrollers"),
    ("apps", "daemonsets"),
    ("apps", "deployments"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("batch", "cronjobs"),
    ("batch", "jobs"),
];

pub async fn validate(settings: &Settings, cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    if attributes.group.is_empty() && attributes.resource == "namespaces" {
        return check_label(settings, cluster, attributes).await;
    }
    let Some(request) = Request::of(attributes) else { return Ok(()) };
    let namespace = cluster.namespace(&attributes.namespace).await?.unwrap_or_default();
    let level = configured_level(settings, &namespace);
    if level == Some(Level::Privileged) {
        return Ok(());
    }
    let baseline = Mode { level: Level::Baseline, ..Policy::of(&namespace, settings.defaults).0.enforce };
    let stored;
    let (pod, found) = match request {
        Request::Command => {
            stored = cluster.view.get("", "pods", &attributes.namespace, &attributes.name).await?;
            (&*stored, command_violations(baseline, &stored))
        }
        Request::Pod => {
            let old = attributes.old_object.as_deref();
            (&attributes.object, write_violations(baseline, &attributes.object, old, is_significant))
        }
        Request::Template { new, old } => {
            // With a configured level, PodSecurity rejects the template's pods, whoever creates them.
            let mode = if level.is_some() { Mode { level: Level::Privileged, ..baseline } } else { baseline };
            (new, write_violations(mode, new, old, |new, old| new.spec != old.spec))
        }
    };
    if found.is_empty() {
        return Ok(());
    }
    let runtime_class = pod.text("/spec/runtimeClassName");
    if is_exempt(settings, attributes, &attributes.namespace, runtime_class) || is_trusted(cluster, attributes).await {
        return Ok(());
    }
    let what = match request {
        Request::Command => "run commands in such a pod",
        _ if attributes.is_update() => "change what runs with these settings",
        _ => "use these settings",
    };
    let cure = match request {
        Request::Command => "Ask",
        _ if attributes.subresource == "ephemeralcontainers" => "Give kubectl debug --profile=baseline, or ask",
        _ => "Remove the settings, or ask",
    };
    Err(attributes.forbidden(&format!(
        "violates PodSecurity \"{baseline}\": {}. User {:?} may not {what}, because they can give root on a node and \
         the user lacks this permission in {SYSTEM}. {cure} an administrator to do this or to \
         run: kubectl label --overwrite namespace {} {ENFORCE_LABEL}=privileged",
        detail(&found),
        attributes.user.name,
        attributes.namespace,
    )))
}

/// A request that may choose what runs in a pod.
#[derive(Clone, Copy)]
enum Request<'a> {
    /// Runs a command in the existing pod that the request names.
    Command,
    Pod,
    Template {
        new: &'a Object,
        old: Option<&'a Object>,
    },
}

impl<'a> Request<'a> {
    fn of(attributes: &'a Attributes) -> Option<Self> {
        let resource = (attributes.group.as_str(), attributes.resource.as_str());
        let subresource = attributes.subresource.as_str();
        let pointer = match (attributes.operation, resource, subresource) {
            (Operation::Connect, ("", "pods"), "exec" | "attach") => return Some(Self::Command),
            // The annotations of a Binding are copied to its pod.
            (Operation::Create, ("", "pods"), "binding") | (Operation::Create, ("", "bindings"), "") => {
                return hooks(&attributes.object).next().map(|_| Self::Command);
            }
            (Operation::Create, _, "") | (Operation::Update, ..) => template_pointer(resource)?,
            _ => return None,
        };
        let new = attributes.object.pointer(pointer)?;
        let old = attributes.old_object.as_deref().and_then(|old| old.pointer(pointer));
        // Most updates leave the spec and the annotations alone, and need no decoding.
        let is_unchanged = |old: &Object| {
            new["metadata"]["annotations"] == old["metadata"]["annotations"]
                && (subresource == "status" || new["spec"] == old["spec"])
        };
        if old.is_some_and(is_unchanged) {
            return None;
        }
        Some(if pointer.is_empty() { Self::Pod } else { Self::Template { new, old } })
    }
}

/// The JSON pointer to the pod or the pod template in an object.
fn template_pointer((group, resource): (&str, &str)) -> Option<&'static str> {
    match (group, resource) {
        ("", "pods") => Some(""),
        // A StatefulSet adopts revisions, and creates the pods below its partition from one.
        ("apps", "controllerrevisions") => Some("/data/spec/template"),
        _ => template(group, resource),
    }
}

fn hooks(pod: &Object) -> impl Iterator<Item = (&String, &Object)> {
    let annotations = pod.map("/metadata/annotations").into_iter().flatten();
    annotations.filter(|(key, _)| HOOK_PREFIXES.iter().any(|prefix| key.starts_with(prefix)))
}

/// Decodes a pod or a template and finds its violations. One that cannot be decoded has a violation.
fn check(mode: Mode, pod: &Object) -> (PodTemplateSpec, Vec<Violation>) {
    match typed::fields(pod, FIELDS).map(Pod) {
        Ok(pod) => {
            let mut found = violations(mode, &pod);
            found.extend(inline_disks(&pod));
            (pod.0, found)
        }
        Err(error) => {
            let violation = Violation { reason: "cannot be decoded".to_owned(), detail: error.to_string() };
            (PodTemplateSpec::default(), vec![violation])
        }
    }
}

fn command_violations(mode: Mode, pod: &Object) -> Vec<Violation> {
    let (_, mut found) = check(mode, pod);
    // Anyone can write this annotation, and the kubelet then serves another pod of the same name.
    if pod.annotation(MIRROR_ANNOTATION).is_some() {
        found.push(Violation { reason: "mirror pod".to_owned(), detail: "its spec is not what runs".to_owned() });
    }
    found
}

/// The violations of a written pod or template. An update that does not change what runs has none.
fn write_violations(
    mode: Mode,
    new: &Object,
    old: Option<&Object>,
    changes_code: fn(&PodTemplateSpec, &PodTemplateSpec) -> bool,
) -> Vec<Violation> {
    let (pod, found) = check(mode, new);
    let Some(old) = old.filter(|_| !found.is_empty()) else { return found };
    let (old_pod, old_found) = check(mode, old);
    let is_changed = found != old_found || changes_code(&pod, &old_pod) || hooks(new).ne(hooks(old));
    if is_changed { found } else { Vec::new() }
}

/// The enforce level that the namespace's label or the admission configuration sets.
fn configured_level(settings: &Settings, namespace: &Object) -> Option<Level> {
    let is_configured = settings.has_default_level || namespace.label(ENFORCE_LABEL).is_some();
    is_configured.then(|| Policy::of(namespace, settings.defaults).0.enforce.level)
}

/// A Role with wildcards lets its subjects write their own Namespace. They may not lift the restriction with its label.
async fn check_label(settings: &Settings, cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    // Removing `baseline` counts too: it would start the pods of templates that were accepted under that label.
    let strictness = |namespace: &Object| match configured_level(settings, namespace) {
        Some(Level::Privileged) => 0,
        None => 1,
        Some(Level::Baseline | Level::Restricted) => 2,
    };
    if !attributes.is_update()
        || strictness(&attributes.object) >= strictness(attributes.old())
        || is_exempt(settings, attributes, &attributes.name, "")
        || is_trusted(cluster, attributes).await
    {
        return Ok(());
    }
    Err(attributes.forbidden(&format!(
        "User {:?} may not remove the label {ENFORCE_LABEL} or set it to privileged, because that can give root on a \
         node and the user lacks this permission in {SYSTEM}. Ask an administrator to do this",
        attributes.user.name,
    )))
}

fn is_exempt(settings: &Settings, attributes: &Attributes, namespace: &str, runtime_class: &str) -> bool {
    settings.exemptions.reason(namespace, &attributes.user.name, runtime_class).is_some()
}

/// Whether the user could make the same request in `kube-system`, or has another permission that already gives root on
/// a node. Operators often have one of those, and write their privileged pods with a Role of their own namespace.
async fn is_trusted(cluster: &Cluster, attributes: &Attributes) -> bool {
    const WRITE: &[&str] = &["update", "patch"];
    let in_system = Action { verb: "create", version: "v1", namespace: SYSTEM, ..Action::default() };
    let same = Action {
        group: &attributes.group,
        version: &attributes.version,
        resource: &attributes.resource,
        subresource: &attributes.subresource,
        ..in_system
    };
    let verbs = if attributes.is_update() { WRITE } else { &["create"] };
    let mut actions: Vec<Action> = verbs.iter().map(|verb| Action { verb, ..same }).collect();
    actions.extend(WORKLOADS.map(|(group, resource)| Action { group, resource, ..in_system }));
    // `baseline` allows a claim of a hostPath volume.
    actions.push(Action { resource: "persistentvolumes", namespace: "", ..in_system });
    // Whoever may label every namespace can lift the restriction.
    actions.extend(WRITE.iter().map(|verb| Action { verb, resource: "namespaces", namespace: "", ..in_system }));
    for action in &actions {
        if cluster.authorizer.authorize(&attributes.user, action).await.allowed {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests;

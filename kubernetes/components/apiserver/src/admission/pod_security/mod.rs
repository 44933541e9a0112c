//! The PodSecurity plugin: enforces the Pod Security Standards that a namespace's labels select.

pub mod by_author;
mod checks;
mod policy;
mod settings;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use api_types::core::PodTemplateSpec;
use schema::{Object, ObjectExt};

pub use self::settings::Settings;
use self::{
    checks::{FIELDS, Pod, Violation, violations},
    policy::{Level, Mode, PREFIX, Policy, Version},
};
use super::cluster::Cluster;
use crate::{
    api::{Attributes, Status, typed},
    authentication::aggregate,
    budget,
    metrics::admission as metrics,
};

/// How many existing pods are checked when a namespace's enforce level becomes stricter.
const CHECKED_MAX: usize = 3000;

/// The subresources of pods that cannot change the spec. Any other is checked.
const IGNORED_SUBRESOURCES: [&str; 8] =
    ["attach", "binding", "eviction", "exec", "log", "portforward", "proxy", "status"];

/// The JSON pointer to the pod template of a workload resource.
pub fn template(group: &str, resource: &str) -> Option<&'static str> {
    Some(match (group, resource) {
        ("", "replicationcontrollers")
        | ("apps", "replicasets" | "deployments" | "statefulsets" | "daemonsets")
        | ("batch", "jobs") => "/spec/template",
        ("", "podtemplates") => "/template",
        ("batch", "cronjobs") => "/spec/jobTemplate/spec/template",
        _ => return None,
    })
}

fn detail(violations: &[Violation]) -> String {
    let texts = violations.iter().map(|violation| match violation.detail.as_str() {
        "" => violation.reason.clone(),
        detail => format!("{} ({detail})", violation.reason),
    });
    texts.collect::<Vec<String>>().join(", ")
}

pub async fn validate(settings: &Settings, cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    if !attributes.is_create() && !attributes.is_update() {
        return Ok(());
    }
    if attributes.is("", "namespaces") {
        return check_namespace(settings, cluster, attributes).await;
    }
    let template_path = template(&attributes.group, &attributes.resource);
    let is_pod = attributes.group.is_empty()
        && attributes.resource == "pods"
        && !IGNORED_SUBRESOURCES.contains(&attributes.subresource.as_str());
    if !is_pod && (template_path.is_none() || !attributes.subresource.is_empty()) {
        return Ok(());
    }
    // Only the template of a ReplicationController is optional, and validation requires it.
    let decode = |attributes: &Attributes, object: &Object, pointers: &[&str]| {
        let pod = object.pointer(template_path.unwrap_or(""));
        pod.map_or_else(|| Ok(PodTemplateSpec::default()), |pod| attributes.decode(pod, pointers))
    };
    let runtime_class = decode(attributes, &attributes.object, &["/spec/runtimeClassName"])?.spec.runtime_class_name;
    let runtime_class = runtime_class.as_deref().unwrap_or("");
    if let Some(reason) = settings.exemptions.reason(&attributes.namespace, &attributes.user.name, runtime_class) {
        annotate(attributes, "exempt", reason);
        metrics::pod_security_exemption(attributes);
        return Ok(());
    }
    let Some(namespace) = cluster.namespace(&attributes.namespace).await? else {
        metrics::pod_security_error(attributes, true);
        return Err(Status::internal(&format!("failed to lookup namespace {:?}", attributes.namespace)));
    };
    let (policy, causes) = Policy::of(&namespace, settings.defaults);
    if is_pod {
        if causes.is_empty() && policy.is_fully_privileged() {
            annotate(attributes, "enforce-policy", "privileged:latest");
            record(attributes, true, "enforce", policy.enforce);
            return Ok(());
        }
        // Most updates leave the spec alone, and need no decoding.
        if attributes.is_update() && attributes.object["spec"] == attributes.old()["spec"] {
            return Ok(());
        }
    } else if causes.is_empty() && [policy.warn, policy.audit].iter().all(|mode| mode.level == Level::Privileged) {
        return Ok(());
    }
    let pod = decode(attributes, &attributes.object, FIELDS)?;
    if is_pod && attributes.is_update() && !is_significant(&pod, &decode(attributes, attributes.old(), FIELDS)?) {
        return Ok(());
    }
    let result = evaluate(attributes, &policy, &Pod(pod), is_pod);
    if !causes.is_empty() {
        metrics::pod_security_error(attributes, false);
        let causes: Vec<String> = causes.iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect();
        annotate(attributes, "error", &format!("Failed to parse policy: {}", aggregate(&causes)));
    }
    result
}

fn annotate(attributes: &mut Attributes, key: &str, value: &str) {
    attributes.annotations.insert(format!("{PREFIX}{key}"), value.to_owned());
}

fn record(attributes: &Attributes, is_allowed: bool, mode: &str, Mode { level, version }: Mode) {
    let version = match version {
        _ if level == Level::Privileged => "latest",
        Version::Latest => "latest",
        // Labels of namespaces must not create unbounded series.
        Version::Minor(37..) => "future",
        Version::Minor(minor) => &format!("v1.{minor}"),
    };
    metrics::pod_security_evaluation(attributes, is_allowed, mode, level.as_str(), version);
}

/// Evaluates the policy. Only pods are rejected; pod templates get warnings and audit annotations.
fn evaluate(attributes: &mut Attributes, policy: &Policy, pod: &Pod, is_pod: bool) -> Result<(), Status> {
    let Policy { enforce, audit, warn } = *policy;
    let mut known: Vec<(Mode, Vec<Violation>)> = Vec::new();
    let mut find = |mode: Mode| match known.iter().find(|(of, _)| *of == mode) {
        Some((_, violations)) => violations.clone(),
        None => {
            let found = violations(mode, pod);
            known.push((mode, found.clone()));
            found
        }
    };
    let enforced = if is_pod { find(enforce) } else { Vec::new() };
    let audited = find(audit);
    let warned = find(warn);
    if is_pod {
        annotate(attributes, "enforce-policy", &enforce.to_string());
        record(attributes, enforced.is_empty(), "enforce", enforce);
    }
    if !audited.is_empty() {
        let text = format!("would violate PodSecurity \"{audit}\": {}", detail(&audited));
        annotate(attributes, "audit-violations", &text);
        record(attributes, false, "audit", audit);
    }
    if !enforced.is_empty() {
        let why = format!("violates PodSecurity \"{enforce}\": {}", detail(&enforced));
        // A generated name is not known yet, so the message then has no name.
        let name = if attributes.name.is_empty() { attributes.object.name() } else { &attributes.name };
        return Err(Status::forbidden(&attributes.group, &attributes.resource, name, &why));
    }
    if !warned.is_empty() {
        record(attributes, false, "warn", warn);
        attributes.warnings.push(format!("would violate PodSecurity \"{warn}\": {}", detail(&warned)));
    }
    Ok(())
}

/// Whether an update changes the pod's containers or their images.
fn is_significant(pod: &PodTemplateSpec, old: &PodTemplateSpec) -> bool {
    let [new, old] = [pod, old].map(|pod| pod.spec.all_containers().map(|it| (&it.name, &it.image)));
    new.ne(old)
}

/// Rejects invalid labels, and warns about existing pods that violate a stricter enforce level.
async fn check_namespace(settings: &Settings, cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    let (policy, causes) = Policy::of(&attributes.object, settings.defaults);
    let (old, old_causes) = Policy::of(attributes.old(), settings.defaults);
    if !causes.is_empty() && (attributes.is_create() || causes != old_causes) {
        return Err(Status::invalid("", "Namespace", attributes.object.name(), &causes));
    }
    let enforce = policy.enforce;
    let before = old.enforce;
    let is_stricter = enforce != before
        && enforce.level != Level::Privileged
        && (enforce.version != before.version || enforce.level > before.level);
    if !attributes.is_update() || !is_stricter {
        return Ok(());
    }
    let name = attributes.object.name().to_owned();
    budget::offload().await;
    let mut pods = ExistingPods::default();
    let mut check = |pod: Arc<Object>| {
        if settings.exemptions.reason(&name, "", pod.text("/spec/runtimeClassName")).is_none() {
            pods.check(enforce, &pod);
        }
    };
    let scanned = cluster.view.scan("", "pods", &name, &mut check).await;
    let warnings = match scanned {
        Ok(()) => warnings(&name, enforce, pods),
        Err(_) => vec!["failed to list pods while checking new PodSecurity enforce level".to_owned()],
    };
    attributes.warnings.extend(warnings);
    Ok(())
}

/// The names of a namespace's pods, each with the reasons of its violations.
#[derive(Default)]
struct ExistingPods {
    /// Pods of one controller are alike, so one pod of each controller is reported first.
    first: Vec<(String, String)>,
    others: Vec<(String, String)>,
    owners: HashSet<String>,
    total: usize,
}

impl ExistingPods {
    fn check(&mut self, enforce: Mode, pod: &Object) {
        self.total += 1;
        if self.first.len() == CHECKED_MAX {
            return;
        }
        let is_first = pod.controller().is_none_or(|owner| self.owners.insert(owner.text("/uid").to_owned()));
        let checked = if is_first { &mut self.first } else { &mut self.others };
        if checked.len() == CHECKED_MAX {
            return;
        }
        let reasons: Vec<String> = match typed::fields(pod, FIELDS) {
            Ok(pod) => violations(enforce, &Pod(pod)).into_iter().map(|violation| violation.reason).collect(),
            Err(_) => vec!["cannot be decoded".to_owned()],
        };
        checked.push((pod.name().to_owned(), reasons.join(", ")));
    }
}

fn warnings(namespace: &str, enforce: Mode, pods: ExistingPods) -> Vec<String> {
    let ExistingPods { first, others, total, .. } = pods;
    let mut found: BTreeMap<&str, (&str, usize)> = BTreeMap::new();
    for (pod, reasons) in first.iter().chain(&others).take(CHECKED_MAX) {
        if reasons.is_empty() {
            continue;
        }
        let (name, count) = found.entry(reasons.as_str()).or_insert((pod.as_str(), 0));
        *name = (*name).min(pod.as_str());
        *count += 1;
    }
    let mut warnings: Vec<String> = Vec::new();
    if total > CHECKED_MAX {
        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {CHECKED_MAX} of {total} existing pods"
        ));
    }
    if !found.is_empty() {
        warnings.push(format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{enforce}\""
        ));
    }
    let mut lines: Vec<String> = found
        .into_iter()
        .map(|(reasons, (name, count))| match count {
            1 => format!("{name}: {reasons}"),
            2 => format!("{name} (and 1 other pod): {reasons}"),
            _ => format!("{name} (and {} other pods): {reasons}", count - 1),
        })
        .collect();
    lines.sort();
    warnings.extend(lines);
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn violation_messages(level: &str, pod: &Object) -> Vec<String> {
        let namespace = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": level}}});
        let pod = Pod(typed::fields(pod, FIELDS).unwrap());
        let found = violations(Policy::of(&namespace, Policy::default()).0.enforce, &pod);
        found.iter().map(|violation| detail(std::slice::from_ref(violation))).collect()
    }

    #[test]
    fn a_minimal_pod_passes_baseline_but_not_restricted() {
        let pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
        assert_eq!(violation_messages("baseline", &pod), [""; 0]);
        assert_eq!(
            violation_messages("restricted", &pod),
            [
                r#"allowPrivilegeEscalation != false (containers "a", "b" must set securityContext.allowPrivilegeEscalation=false)"#,
                r#"unrestricted capabilities (containers "a", "b" must set securityContext.capabilities.drop=["ALL"])"#,
                r#"runAsNonRoot != true (pod or containers "a", "b" must set securityContext.runAsNonRoot=true)"#,
                r#"seccompProfile (pod or containers "a", "b" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#,
            ]
        );
        let careful = json!({"spec": {
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": "a", "securityContext":
                {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}}}],
        }});
        assert_eq!(violation_messages("restricted", &careful), [""; 0]);
    }

    #[test]
    fn a_pod_of_each_controller_is_checked_however_many_the_others_have() {
        let namespace = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
        let enforce = Policy::of(&namespace, Policy::default()).0.enforce;
        let mut pods = ExistingPods::default();
        let pod = |name: &str, is_privileged: bool| {
            let metadata = json!({"name": name, "ownerReferences": [{"uid": name, "controller": true}]});
            json!({"metadata": metadata, "spec": {"hostPID": is_privileged, "containers": [{"name": "a"}]}})
        };
        for _ in 0..CHECKED_MAX + 9 {
            pods.check(enforce, &pod("a", false));
        }
        pods.check(enforce, &pod("b", true));
        let lines = warnings("team", enforce, pods);
        assert!(lines[0].ends_with("the first 3000 of 3010 existing pods"), "{lines:?}");
        assert_eq!(lines[2..], ["b: host namespaces"]);
    }

    #[test]
    fn baseline_reports_every_violation() {
        let pod = json!({"spec": {
            "hostNetwork": true, "hostPID": true,
            "securityContext": {"sysctls": [{"name": "kernel.msgmax"}], "seLinuxOptions": {"type": "x", "user": "u"}},
            "volumes": [{"name": "v", "hostPath": {"path": "/"}}],
            "containers": [{"name": "a", "ports": [{"hostPort": 80}], "securityContext":
                {"privileged": true, "capabilities": {"add": ["SYS_ADMIN"]}, "procMount": "Unmasked"}}],
        }});
        assert_eq!(
            violation_messages("baseline", &pod),
            [
                r#"non-default capabilities (container "a" must not include "SYS_ADMIN" in securityContext.capabilities.add)"#,
                "host namespaces (hostNetwork=true, hostPID=true)",
                r#"hostPath volumes (volume "v")"#,
                r#"hostPort (container "a" uses hostPort 80)"#,
                r#"privileged (container "a" must not set securityContext.privileged=true)"#,
                r#"procMount (container "a" must not set securityContext.procMount to "Unmasked")"#,
                r#"seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type "x"; user may not be set)"#,
                "forbidden sysctls (kernel.msgmax)",
            ]
        );
    }

    #[test]
    fn each_setting_is_checked_in_each_kind_of_container() {
        let context = |settings: Value| json!({"name": "a", "securityContext": settings});
        for (container, reason) in [
            (context(json!({"appArmorProfile": {"type": "Unconfined"}})), "forbidden AppArmor profile"),
            (context(json!({"seccompProfile": {"type": "Unconfined"}})), "seccompProfile"),
            (context(json!({"seLinuxOptions": {"role": "r"}})), "seLinuxOptions"),
            (context(json!({"windowsOptions": {"hostProcess": true}})), "hostProcess"),
            (json!({"name": "a", "startupProbe": {"tcpSocket": {"host": "h"}}}), "probe or lifecycle host"),
            (json!({"name": "a", "lifecycle": {"preStop": {"httpGet": {"host": "h"}}}}), "probe or lifecycle host"),
        ] {
            for list in ["containers", "initContainers", "ephemeralContainers"] {
                let found = violation_messages("baseline", &json!({"spec": {list: [container]}}));
                assert!(found.len() == 1 && found[0].starts_with(reason), "{found:?}");
            }
        }
        let pod = json!({"spec": {"securityContext": {"runAsUser": 0}, "volumes": [{"name": "v", "nfs": {}}]}});
        assert_eq!(
            violation_messages("restricted", &pod),
            [
                r#"restricted volume types (volume "v" uses restricted volume type "nfs")"#,
                "runAsUser=0 (pod must not set runAsUser=0)"
            ]
        );
    }

    #[test]
    fn labels_select_level_and_version() {
        let labels = |labels: Value| Policy::of(&json!({"metadata": {"labels": labels}}), Policy::default());
        let (policy, causes) = labels(json!({"pod-security.kubernetes.io/enforce": "baseline",
            "pod-security.kubernetes.io/enforce-version": "v1.24"}));
        assert_eq!(
            (policy.enforce.to_string(), policy.warn.to_string()),
            ("baseline:v1.24".into(), "baseline:v1.24".into())
        );
        assert!(causes.is_empty() && policy.audit.level == Level::Privileged);
        let (policy, causes) = labels(json!({"pod-security.kubernetes.io/enforce": "strict"}));
        assert_eq!(policy.enforce.level, Level::Restricted);
        assert_eq!(
            (causes[0].field.as_str(), causes[0].message.as_str()),
            (
                "metadata.labels[pod-security.kubernetes.io/enforce]",
                r#"Invalid value: "strict": must be one of privileged, baseline, restricted"#
            )
        );
    }
}

//! Defaults that depend on other fields (upstream's `SetDefaults_*`). Each function receives an object of its type.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::{Rule, resources};
use crate::time::{self, Time};

type Fields = Map<String, Value>;

/// Returns the defaulting function of the type with this name.
pub(super) fn of(name: &str) -> Option<Rule> {
    let (package, short) = name.rsplit_once('.')?;
    let (group, version) = package.split_once('/')?;
    Some(match (group, version, short) {
        ("apiextensions.k8s.io", "v1", "CustomResourceDefinition") => custom_resource_definition,
        ("apps", "v1", "DaemonSet") => daemon_set,
        ("apps", "v1", "DaemonSetUpdateStrategy") => daemon_set_strategy,
        ("apps", "v1", "DeploymentStrategy") => deployment_strategy,
        ("apps", "v1", "StatefulSetSpec") => stateful_set,
        ("apps", "v1", "StatefulSetUpdateStrategy") => stateful_set_strategy,
        ("autoscaling", "v1", "HorizontalPodAutoscaler") => autoscaler_v1,
        ("autoscaling", "v2", "HorizontalPodAutoscalerBehavior") => scaling_behavior,
        ("batch", "v1", "Job") => job,
        ("core", "v1", "Container" | "EphemeralContainerCommon") => container,
        ("core", "v1", "LimitRangeItem") => limit_range_item,
        ("core", "v1", "Namespace") => namespace,
        ("core", "v1", "NodeSpec") => node_spec,
        ("core", "v1", "NodeStatus") => node_status,
        ("core", "v1", "PersistentVolume") => persistent_volume,
        ("core", "v1", "Pod") => pod,
        ("core", "v1", "PodSpec") => pod_spec,
        ("core", "v1", "PodStatus") => pod_status,
        ("core", "v1", "ReplicationController") => replication_controller,
        ("core", "v1", "Secret") => secret,
        ("core", "v1", "Service") => service,
        ("core", "v1", "Volume") => volume,
        ("networking.k8s.io", "v1", "NetworkPolicySpec") => network_policy,
        ("rbac.authorization.k8s.io", "v1", "Subject") => subject,
        ("resource.k8s.io", _, "DeviceTaint") => device_taint,
        ("resource.k8s.io", "v1beta1", "DeviceRequest") => device_request_v1beta1,
        ("resource.k8s.io", _, "DeviceSubRequest" | "ExactDeviceRequest") => device_request,
        _ => return None,
    })
}

fn text<'f>(fields: &'f Fields, name: &str) -> &'f str {
    fields.get(name).and_then(Value::as_str).unwrap_or("")
}

fn is_set(fields: &Fields, name: &str) -> bool {
    fields.get(name).is_some_and(|value| !value.is_null())
}

/// Whether the field holds a non-empty list, map or string.
fn is_filled(fields: &Fields, name: &str) -> bool {
    match fields.get(name) {
        Some(Value::Array(items)) => !items.is_empty(),
        Some(Value::Object(map)) => !map.is_empty(),
        Some(Value::String(text)) => !text.is_empty(),
        _ => false,
    }
}

fn set_if_absent(fields: &mut Fields, name: &str, value: impl Into<Value>) {
    if !is_set(fields, name) {
        fields.insert(name.to_owned(), value.into());
    }
}

/// Returns the object in a field, creating it if necessary.
fn object<'f>(fields: &'f mut Fields, name: &str) -> &'f mut Fields {
    let value = fields.entry(name).or_insert_with(|| json!({}));
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("the value was just set to an object")
}

fn items<'f>(fields: &'f mut Fields, name: &str) -> impl Iterator<Item = &'f mut Fields> {
    fields.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

fn custom_resource_definition(definition: &mut Fields, _: Time) {
    let spec = object(definition, "spec");
    let names = object(spec, "names");
    let kind = text(names, "kind").to_owned();
    if text(names, "singular").is_empty() && !kind.is_empty() {
        names.insert("singular".to_owned(), kind.to_lowercase().into());
    }
    if text(names, "listKind").is_empty() && !kind.is_empty() {
        names.insert("listKind".to_owned(), format!("{kind}List").into());
    }
    let stored = items(spec, "versions").find(|version| version.get("storage") == Some(&Value::Bool(true)));
    let stored = stored.and_then(|version| version.get("name").cloned());
    let status = object(definition, "status");
    if let Some(version) = stored.filter(|_| !is_filled(status, "storedVersions")) {
        status.insert("storedVersions".to_owned(), json!([version]));
    }
}

fn rolling_update(strategy: &mut Fields, unavailable: &Value, surge: &Value) {
    if text(strategy, "type") == "RollingUpdate" {
        let update = object(strategy, "rollingUpdate");
        set_if_absent(update, "maxUnavailable", unavailable.clone());
        set_if_absent(update, "maxSurge", surge.clone());
    }
}

/// The former `templateGeneration` field survives as an annotation, which every DaemonSet still gets.
fn daemon_set(set: &mut Fields, _: Time) {
    let annotations = object(object(set, "metadata"), "annotations");
    set_if_absent(annotations, "deprecated.daemonset.template.generation", "0");
}

fn daemon_set_strategy(strategy: &mut Fields, _: Time) {
    rolling_update(strategy, &json!(1), &json!(0));
}

fn deployment_strategy(strategy: &mut Fields, _: Time) {
    rolling_update(strategy, &json!("25%"), &json!("25%"));
}

/// Volume claim templates get a `kind` and an `apiVersion`, because clients treat them as complete objects.
fn stateful_set(spec: &mut Fields, _: Time) {
    for claim in items(spec, "volumeClaimTemplates") {
        claim.insert("apiVersion".to_owned(), "v1".into());
        claim.insert("kind".to_owned(), "PersistentVolumeClaim".into());
    }
}

fn stateful_set_strategy(strategy: &mut Fields, _: Time) {
    if text(strategy, "type").is_empty() {
        strategy.insert("type".to_owned(), "RollingUpdate".into());
        object(strategy, "rollingUpdate");
    }
    if text(strategy, "type") == "RollingUpdate" && is_set(strategy, "rollingUpdate") {
        set_if_absent(object(strategy, "rollingUpdate"), "partition", 0);
    }
}

fn scaling_behavior(behavior: &mut Fields, _: Time) {
    let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let up = object(behavior, "scaleUp");
    set_if_absent(up, "stabilizationWindowSeconds", 0);
    set_if_absent(up, "selectPolicy", "Max");
    set_if_absent(up, "policies", json!([{"type": "Pods", "value": 4, "periodSeconds": 15}, percent]));
    let down = object(behavior, "scaleDown");
    set_if_absent(down, "selectPolicy", "Max");
    set_if_absent(down, "policies", json!([percent]));
}

/// The target defaults to 80% CPU, unless the annotation carries the metrics of a newer version.
fn autoscaler_v1(autoscaler: &mut Fields, _: Time) {
    let annotations = autoscaler.get("metadata").and_then(|metadata| metadata.get("annotations"));
    if annotations.and_then(|annotations| annotations.get("autoscaling.alpha.kubernetes.io/metrics")).is_none() {
        set_if_absent(object(autoscaler, "spec"), "targetCPUUtilizationPercentage", 80);
    }
}

/// Copies the pod template's labels to an object that has none, and returns them.
fn default_labels_from_template(fields: &mut Fields) -> Option<Value> {
    let labels = fields.get("spec")?.pointer("/template/metadata/labels")?.clone();
    if !is_filled(object(fields, "metadata"), "labels") {
        object(fields, "metadata").insert("labels".to_owned(), labels.clone());
    }
    Some(labels)
}

fn job(job: &mut Fields, _: Time) {
    default_labels_from_template(job);
    let spec = object(job, "spec");
    if !is_set(spec, "parallelism") {
        set_if_absent(spec, "completions", 1);
        spec.insert("parallelism".to_owned(), 1.into());
    }
    let backoff_limit = if is_set(spec, "backoffLimitPerIndex") { i32::MAX } else { 6 };
    set_if_absent(spec, "backoffLimit", backoff_limit);
    let replacement = if is_set(spec, "podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
    set_if_absent(spec, "podReplacementPolicy", replacement);
    set_if_absent(spec, "completionMode", "NonIndexed");
    set_if_absent(spec, "suspend", false);
    set_if_absent(spec, "manualSelector", false);
}

/// Whether an image has the tag `latest`, or has neither a tag nor a digest.
fn is_latest(image: &str) -> bool {
    if !is_reference(image) {
        return false;
    }
    let (name, has_digest) = image.split_once('@').map_or((image, false), |(name, _)| (name, true));
    // A colon before the last slash belongs to a port.
    let last = name.rsplit('/').next().unwrap_or(name);
    match last.split_once(':') {
        Some((_, tag)) => tag == "latest",
        None => !has_digest,
    }
}

/// Whether the text is a valid image reference: `[HOST[:PORT]/]part/part`.
fn is_reference(image: &str) -> bool {
    let name = image.split('@').next().unwrap_or(image);
    let is_host = |host: &str| host.contains(['.', ':']) || host == "localhost" || host.to_lowercase() != host;
    let path = name.split_once('/').filter(|(host, _)| is_host(host)).map_or(name, |(_, path)| path);
    let (parts, last) = path.rsplit_once('/').unwrap_or(("", path));
    let last = last.split(':').next().unwrap_or(last);
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_part = |part: &str| {
        part.starts_with(is_plain) && part.ends_with(is_plain) && part.chars().all(|c| is_plain(c) || "._-".contains(c))
    };
    name.len() <= 255 && is_part(last) && (parts.is_empty() || parts.split('/').all(is_part))
}

fn pull_policy(image: &str) -> &'static str {
    if is_latest(image) { "Always" } else { "IfNotPresent" }
}

fn container(container: &mut Fields, _: Time) {
    if text(container, "imagePullPolicy").is_empty() {
        let policy = pull_policy(text(container, "image"));
        container.insert("imagePullPolicy".to_owned(), policy.into());
    }
}

fn limit_range_item(item: &mut Fields, _: Time) {
    if text(item, "type") != "Container" {
        return;
    }
    for (to, from) in [("default", "max"), ("defaultRequest", "default"), ("defaultRequest", "min")] {
        let amounts = item.get(from).and_then(Value::as_object).cloned().unwrap_or_default();
        for (name, amount) in amounts {
            object(item, to).entry(name).or_insert(amount);
        }
    }
}

fn namespace(namespace: &mut Fields, _: Time) {
    let metadata = object(namespace, "metadata");
    let name = text(metadata, "name").to_owned();
    if !name.is_empty() {
        object(metadata, "labels").insert("kubernetes.io/metadata.name".to_owned(), name.into());
    }
}

/// Keeps a singular field equal to the first entry of its plural. If they differ, the singular wins.
fn sync_singular_and_plural(fields: &mut Fields, one: &str, many: &str, key: Option<&str>) {
    let single = text(fields, one).to_owned();
    let first = fields.get(many).and_then(|all| all.get(0));
    let first = match key {
        Some(key) => first.and_then(|first| first.get(key)),
        None => first,
    };
    let first = first.and_then(Value::as_str).unwrap_or("").to_owned();
    if !single.is_empty() && single != first {
        let entry = key.map_or_else(|| json!(single), |key| json!({key: single}));
        fields.insert(many.to_owned(), json!([entry]));
    } else if single.is_empty() && !first.is_empty() {
        fields.insert(one.to_owned(), first.into());
    }
}

fn node_spec(spec: &mut Fields, _: Time) {
    sync_singular_and_plural(spec, "podCIDR", "podCIDRs", None);
}

fn pod_status(status: &mut Fields, _: Time) {
    sync_singular_and_plural(status, "podIP", "podIPs", Some("ip"));
}

fn node_status(status: &mut Fields, _: Time) {
    if let Some(capacity) = status.get("capacity").cloned() {
        set_if_absent(status, "allocatable", capacity);
    }
}

/// These defaults do not apply to the inline spec in a VolumeAttachment, so they belong to the object and not its spec.
fn persistent_volume(volume: &mut Fields, _: Time) {
    let spec = object(volume, "spec");
    if text(spec, "persistentVolumeReclaimPolicy").is_empty() {
        spec.insert("persistentVolumeReclaimPolicy".to_owned(), "Retain".into());
    }
    set_if_absent(spec, "volumeMode", "Filesystem");
}

/// Defaults that apply to pods but not to pod templates.
fn pod(pod: &mut Fields, _: Time) {
    let spec = object(pod, "spec");
    let is_host_network = spec.get("hostNetwork") == Some(&Value::Bool(true));
    for list in ["containers", "initContainers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            resources::request_limits(container);
            let Some(container) = container.as_object_mut().filter(|_| is_host_network) else { continue };
            for port in items(container, "ports") {
                let number = port.get("containerPort").cloned().unwrap_or_default();
                if port.get("hostPort").and_then(Value::as_i64).unwrap_or(0) == 0 {
                    port.insert("hostPort".to_owned(), number);
                }
            }
        }
    }
    set_if_absent(spec, "enableServiceLinks", true);
    if spec.get("terminationGracePeriodSeconds").and_then(Value::as_i64).is_some_and(|seconds| seconds < 0) {
        spec.insert("terminationGracePeriodSeconds".to_owned(), 1.into());
    }
}

/// `serviceAccount` is a deprecated alias of `serviceAccountName`, and both are serialized.
fn pod_spec(spec: &mut Fields, _: Time) {
    let name = match text(spec, "serviceAccountName") {
        "" => text(spec, "serviceAccount"),
        name => name,
    };
    if !name.is_empty() {
        let name = Value::from(name);
        spec.insert("serviceAccount".to_owned(), name.clone());
        spec.insert("serviceAccountName".to_owned(), name);
    }
}

fn replication_controller(controller: &mut Fields, _: Time) {
    if let Some(labels) = default_labels_from_template(controller) {
        let spec = object(controller, "spec");
        if !is_filled(spec, "selector") {
            spec.insert("selector".to_owned(), labels);
        }
    }
}

fn secret(secret: &mut Fields, _: Time) {
    if let Some(Value::Object(texts)) = secret.remove("stringData") {
        let data = object(secret, "data");
        for (name, text) in texts {
            data.insert(name, STANDARD.encode(text.as_str().unwrap_or("")).into());
        }
    }
}

fn service(service: &mut Fields, _: Time) {
    let spec = object(service, "spec");
    if text(spec, "sessionAffinity").is_empty() {
        spec.insert("sessionAffinity".to_owned(), "None".into());
    }
    if text(spec, "type").is_empty() {
        spec.insert("type".to_owned(), "ClusterIP".into());
    }
    match text(spec, "sessionAffinity") {
        "None" => {
            spec.remove("sessionAffinityConfig");
        }
        "ClientIP" => set_if_absent(object(object(spec, "sessionAffinityConfig"), "clientIP"), "timeoutSeconds", 10800),
        _ => {}
    }
    for port in items(spec, "ports") {
        let target = port.get("targetPort").unwrap_or(&Value::Null);
        if target.is_null() || *target == 0 || *target == "" {
            let number = port.get("port").cloned().unwrap_or_default();
            port.insert("targetPort".to_owned(), number);
        }
    }
    let kind = text(spec, "type").to_owned();
    let is_balanced = kind == "LoadBalancer";
    let is_reachable = is_balanced || kind == "NodePort" || (kind == "ClusterIP" && is_filled(spec, "externalIPs"));
    if is_reachable && text(spec, "externalTrafficPolicy").is_empty() {
        spec.insert("externalTrafficPolicy".to_owned(), "Cluster".into());
    }
    if matches!(kind.as_str(), "NodePort" | "LoadBalancer" | "ClusterIP") {
        set_if_absent(spec, "internalTrafficPolicy", "Cluster");
    }
    if is_balanced {
        set_if_absent(spec, "allocateLoadBalancerNodePorts", true);
        let balancer = service.get_mut("status").and_then(|status| status.get_mut("loadBalancer")?.as_object_mut());
        for ingress in balancer.into_iter().flat_map(|balancer| items(balancer, "ingress")) {
            if !text(ingress, "ip").is_empty() {
                set_if_absent(ingress, "ipMode", "VIP");
            }
        }
    }
}

fn volume(volume: &mut Fields, _: Time) {
    if volume.iter().all(|(name, value)| name == "name" || value.is_null()) {
        volume.insert("emptyDir".to_owned(), json!({}));
    }
    if let Some(Value::Object(image)) = volume.get_mut("image")
        && text(image, "pullPolicy").is_empty()
    {
        let policy = pull_policy(text(image, "reference"));
        image.insert("pullPolicy".to_owned(), policy.into());
    }
}

fn network_policy(spec: &mut Fields, _: Time) {
    if !is_filled(spec, "policyTypes") {
        let both = if is_filled(spec, "egress") { json!(["Ingress", "Egress"]) } else { json!(["Ingress"]) };
        spec.insert("policyTypes".to_owned(), both);
    }
}

fn subject(subject: &mut Fields, _: Time) {
    if text(subject, "apiGroup").is_empty() && matches!(text(subject, "kind"), "User" | "Group") {
        subject.insert("apiGroup".to_owned(), "rbac.authorization.k8s.io".into());
    }
}

fn device_taint(taint: &mut Fields, now: Time) {
    set_if_absent(taint, "timeAdded", time::format(now));
}

fn device_request(request: &mut Fields, _: Time) {
    if text(request, "allocationMode").is_empty() {
        request.insert("allocationMode".to_owned(), "ExactCount".into());
    }
    let count = request.get("count").and_then(Value::as_i64).unwrap_or(0);
    if text(request, "allocationMode") == "ExactCount" && count == 0 {
        request.insert("count".to_owned(), 1.into());
    }
}

/// A request without a device class uses `firstAvailable`, whose subrequests get the defaults instead.
fn device_request_v1beta1(request: &mut Fields, now: Time) {
    if !text(request, "deviceClassName").is_empty() {
        device_request(request, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_image_is_always_pulled() {
        for image in ["nginx", "nginx:latest", "reg:5000/nginx", "a/b/nginx", "nginx:latest@sha256:00"] {
            assert!(is_latest(image), "{image}");
        }
        for image in ["nginx:1", "nginx@sha256:00", "reg:5000/nginx:1.2"] {
            assert!(!is_latest(image), "{image}");
        }
    }
}

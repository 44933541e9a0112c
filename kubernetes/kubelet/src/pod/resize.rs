//! Other amounts of processor and memory for containers that run.

use std::collections::HashMap;

use api_client::Kind;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::{
    admission::fits,
    manifest,
    memory::Memory,
    observed::{Container, Observed, State},
    plan::StopReason,
    resources, spec, stop,
};
use crate::{cgroup::Limits, host::Host};

const LISTS: [(&str, &str); 2] =
    [("/spec/containers", "/status/containerStatuses"), ("/spec/initContainers", "/status/initContainerStatuses")];

/// What each container was given, by its name. The spec may want something else by now.
pub type Given = HashMap<String, Value>;

/// At the kubelet's start: what the last one has told, else what is wanted.
fn given(pod: &Object) -> Given {
    let mut given = Given::new();
    for (containers, statuses) in LISTS {
        for container in pod.items(containers) {
            let name = container.text("/name");
            let status = pod.items(statuses).iter().find(|status| status["name"] == name);
            let told = status.filter(|status| status["state"].get("running").is_some());
            let resources = told.and_then(|status| status.get("resources")).unwrap_or(&container["resources"]);
            given.insert(name.to_owned(), resources.clone());
        }
    }
    given
}

fn amounts(resources: &Value) -> [Option<i64>; 4] {
    let owner = json!({"resources": resources});
    let of = |list, resource| resources::amount(&owner, list, resource);
    [of("requests", "cpu"), of("limits", "cpu"), of("requests", "memory"), of("limits", "memory")]
}

/// The pod with what its containers have instead of what they want.
fn with(pod: &Object, given: &Given) -> Object {
    let mut pod = pod.clone();
    for list in ["containers", "initContainers"] {
        for container in pod["spec"][list].as_array_mut().into_iter().flatten() {
            if let Some(resources) = given.get(container["name"].as_str().unwrap_or_default()) {
                container["resources"] = resources.clone();
            }
        }
    }
    pod
}

/// Reason and message if the pod cannot have what it wants, at all or now.
fn refusal(host: &Host, pod: &Object) -> Option<(&'static str, String)> {
    if manifest::is_static(pod) {
        return Some(("Infeasible", "In-place resize of static-pods is not supported".into()));
    }
    let node = host.node_now();
    if let Some((_, message)) = fits(pod, &node, &[]) {
        return Some(("Infeasible", message));
    }
    fits(pod, &node, &host.admitted.others(pod.uid())).map(|(_, message)| ("Deferred", message))
}

fn say(host: &Host, pod: &Object, kind: Kind, reason: &str, start: &str, error: &str) {
    let list = |pointer: &str| -> Vec<Value> {
        let containers = pod.items(pointer).iter();
        containers.map(|container| json!({"name": container["name"], "resources": container["resources"]})).collect()
    };
    let mut summary = json!({"containers": list("/spec/containers"), "generation": pod["metadata"]["generation"]});
    if !pod.items("/spec/initContainers").is_empty() {
        summary["initContainers"] = list("/spec/initContainers").into();
    }
    if !error.is_empty() {
        summary["error"] = error.into();
    }
    host.events.event(pod, kind, reason, format!("{start}: {summary}"));
}

/// Gives the pod what it wants if that is possible, and returns it as it is then.
pub async fn follow(host: &Host, pod: Object, observed: &Observed, memory: &mut Memory) -> Object {
    if pod.pointer("/spec/containers").is_none() || pod.is_deleted() || spec::is_finished(&pod) {
        return pod;
    }
    let known = memory.given.get_or_insert_with(|| given(&pod)).clone();
    let differs = |container: &&Object| {
        let known = known.get(container.text("/name"));
        known.is_none_or(|known| amounts(known) != amounts(&container["resources"]))
    };
    let all = || pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
    let changed: Vec<&Object> = all().filter(differs).collect();
    if changed.is_empty() {
        memory.resize.clear();
        return pod;
    }
    let before = with(&pod, &known);
    if let Some((reason, message)) = refusal(host, &pod) {
        let told = ("PodResizePending", reason, message.clone());
        if !memory.resize.contains(&told) {
            say(host, &pod, Kind::Warning, &format!("Resize{reason}"), &format!("Pod resize {reason}"), &message);
            memory.resize = vec![told];
        }
        return before;
    }
    if memory.resize.iter().all(|(kind, ..)| *kind != "PodResizeInProgress") {
        say(host, &pod, Kind::Normal, "ResizeStarted", "Pod resize started", "");
    }
    match give(host, &pod, &before, &changed, observed, memory).await {
        Ok(()) => {
            for container in changed {
                let name = container.text("/name").to_owned();
                memory.given.get_or_insert_default().insert(name, container["resources"].clone());
            }
            host.admitted.put(&pod);
            host.share_processors();
            memory.resize.clear();
            say(host, &pod, Kind::Normal, "ResizeCompleted", "Pod resize completed", "");
            pod
        }
        Err(message) => {
            let told = ("PodResizeInProgress", "Error", message.clone());
            if !memory.resize.contains(&told) {
                say(host, &pod, Kind::Warning, "ResizeError", "Pod resize error", &message);
                memory.resize = vec![told];
            }
            before
        }
    }
}

async fn give(
    host: &Host,
    pod: &Object,
    before: &Object,
    changed: &[&Object],
    observed: &Observed,
    memory: &mut Memory,
) -> Result<(), String> {
    let runs =
        |container: &Object| observed.latest(container.text("/name")).filter(|latest| latest.state == State::Running);
    for container in changed {
        // The kernel would end what does not fit any more.
        let group = host.cgroups.of_pod(pod);
        let group = runs(container).and_then(|latest| host.cgroups.of_container(&group, &latest.id));
        let used = group.and_then(|group| host.cgroups.usage(&group).ok()).map_or(0, |usage| usage.memory);
        let limit = resources::amount(container, "limits", "memory").unwrap_or(0);
        if limit > 0 && i64::try_from(used).unwrap_or(i64::MAX) > limit {
            let name = container.text("/name");
            return Err(format!(
                "attempting to set container {name} memory limit ({limit}) below current usage ({used})"
            ));
        }
    }
    let (old, new) = (resources::of_pod(before), resources::of_pod(pod));
    let text = |error: std::io::Error| error.to_string();
    // The pod's own limits are never narrower than those inside.
    host.cgroups.set_limits(pod, &old.widest(&new)).map_err(text)?;
    for container in changed {
        let Some(latest) = runs(container) else { continue };
        if restarts(container, &known_resources(before, container)) {
            restart(host, pod, container, latest, observed, memory).await?;
        } else {
            let linux = host.container_limits(pod, container);
            let updated = host.runtime.update_resources(&latest.id, linux).await;
            updated.map_err(|status| super::image::rpc_text(&status))?;
        }
    }
    host.cgroups.set_limits(pod, &new).map_err(text)
}

fn known_resources(before: &Object, container: &Object) -> Value {
    spec::container(before, container.text("/name"))
        .map_or(Value::Null, |(_, container)| container["resources"].clone())
}

/// Whether a program cannot make use of its new amounts while it runs.
fn restarts(container: &Object, before: &Value) -> bool {
    let ([old_cpu, old_cpu_most, old_memory, old_memory_most], [cpu, cpu_most, memory, memory_most]) =
        (amounts(before), amounts(&container["resources"]));
    container.items("/resizePolicy").iter().any(|policy| {
        let changes = match policy.text("/resourceName") {
            "cpu" => (old_cpu, old_cpu_most) != (cpu, cpu_most),
            "memory" => (old_memory, old_memory_most) != (memory, memory_most),
            _ => false,
        };
        changes && policy["restartPolicy"] == "RestartContainer"
    })
}

async fn restart(
    host: &Host,
    pod: &Object,
    container: &Object,
    latest: &Container,
    observed: &Observed,
    memory: &mut Memory,
) -> Result<(), String> {
    let name = container.text("/name");
    let address = observed.sandboxes.first().and_then(|sandbox| sandbox.addresses.first()).map(String::as_str);
    memory.replaced.insert(latest.id.clone());
    let message = format!("Container {name} resize requires restart");
    let stopped = stop::container(host, pod, &latest.id, name, address, &message, StopReason::Changed).await;
    stopped.map_err(|status| super::image::rpc_text(&status))
}

impl Limits {
    /// What both fit into. Zero is no limit.
    fn widest(&self, other: &Self) -> Self {
        let limit = |one: Option<i64>, other: Option<i64>| match (one, other) {
            (Some(one), Some(other)) if one != 0 && other != 0 => Some(one.max(other)),
            (one, other) => one.or(other).map(|_| 0),
        };
        Self {
            shares: self.shares.max(other.shares),
            quota: limit(self.quota, other.quota),
            memory: limit(self.memory, other.memory),
            processes: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_given_counts() {
        let resources = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let mut pod = json!({
            "spec": {"containers": [{"name": "a", "resources": resources("2")}, {"name": "b", "resources": resources("1")}]},
            "status": {"containerStatuses": [{"name": "a", "state": {"running": {}}, "resources": resources("1000m")}]},
        });
        let given = given(&pod);
        assert_eq!((&given["a"], &given["b"]), (&resources("1000m"), &resources("1")));
        assert_eq!(with(&pod, &given)["spec"]["containers"][0]["resources"], resources("1000m"));

        let container = &mut pod["spec"]["containers"][0];
        assert!(!restarts(container, &resources("1")));
        container["resizePolicy"] = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
        assert!(restarts(container, &resources("1")) && !restarts(container, &resources("2000m")));
    }

    #[test]
    fn the_pod_is_never_narrower_than_its_containers() {
        let limits = |memory| Limits { memory: Some(memory), ..Limits::default() };
        assert_eq!(limits(5).widest(&limits(7)).memory, Some(7));
        assert_eq!(limits(0).widest(&limits(7)).memory, Some(0));
    }
}

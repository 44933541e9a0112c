//! The eviction manager's decisions, as pure functions.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use api_types::{ApiObject, Map, Str, core::NodeConditionType};
use schema::{Format, Quantity};

use super::file_systems::Contents;
use crate::{
    disk::saturate,
    options::eviction::{Signal, Threshold, Thresholds},
    spec::{self, resources},
    stats::{DiskUsage, PodUsage},
    termination::Termination,
    time::Time,
};

/// The current value of a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observation {
    pub available: i64,
    pub capacity: i64,
}

pub type Observations = BTreeMap<Signal, Observation>;

/// The state that is kept from one round to the next.
#[derive(Debug, Default)]
pub struct State {
    /// When each threshold that is met was first observed, by its index.
    first_observed: BTreeMap<usize, Time>,
    /// The indices of those whose grace period has passed.
    due: Vec<usize>,
    /// When a threshold of each signal was last met.
    last_observed: BTreeMap<Signal, Time>,
}

impl State {
    /// Returns the node's pressure conditions, and the threshold to reclaim for first.
    pub fn next(
        &mut self,
        thresholds: &Thresholds,
        observed: &Observations,
        now: Time,
    ) -> (Vec<NodeConditionType>, Option<Threshold>) {
        let known = std::mem::take(&mut self.first_observed);
        let was_due = std::mem::take(&mut self.due);
        for (index, threshold) in thresholds.list.iter().enumerate() {
            let Some(observed) = observed.get(&threshold.signal) else { continue };
            // A threshold that is past its grace period stays met until the minimum reclaim is reached.
            let reclaim = if was_due.contains(&index) { threshold.reclaim.of(observed.capacity) } else { 0 };
            if observed.available < threshold.least.of(observed.capacity).saturating_add(reclaim) {
                let since = known.get(&index).copied().unwrap_or(now);
                self.due.extend((now.since(since) >= threshold.grace.unwrap_or(Duration::ZERO)).then_some(index));
                self.first_observed.insert(index, since);
                self.last_observed.insert(threshold.signal, now);
            }
        }
        self.last_observed.retain(|_, last| *last == now || now.since(*last) < thresholds.shown);
        let first = self.due.iter().map(|index| thresholds.list[*index]).min_by_key(|threshold| threshold.signal);
        let mut conditions: Vec<_> = self.last_observed.keys().map(|signal| signal.condition()).collect();
        conditions.sort_by(|one, other| one.as_str().cmp(other.as_str()));
        conditions.dedup();
        (conditions, first)
    }
}

/// What counts towards a pod's usage of a full file system.
#[derive(Default)]
pub struct FullDisk {
    pub contents: Contents,
    /// The writable layers of exited containers, by pod uid.
    pub exited: HashMap<String, DiskUsage>,
    /// If claims share the file system, a pod is evicted only if it exceeds its request by more than this. No eviction
    /// frees their space, so all pods would go in turn otherwise.
    pub least_gain: Option<i64>,
}

impl FullDisk {
    fn usage(&self, pod: &PodUsage) -> DiskUsage {
        let exited = self.exited.get(pod.pod.uid()).copied();
        let layers = pod.containers.iter().map(|container| container.root).chain(exited);
        let logs = pod.containers.iter().map(|container| container.logs);
        let volumes = pod.volumes.iter().filter(|volume| volume.ephemeral).map(|volume| volume.used).chain([pod.files]);
        let holds = self.contents;
        let layers = layers.filter(|_| holds.layers);
        layers.chain(logs.filter(|_| holds.logs)).chain(volumes.filter(|_| holds.volumes)).sum()
    }
}

/// Returns a pod's usage and request of the signal's resource.
fn usage_and_request(signal: Signal, usage: &PodUsage, disk: &FullDisk) -> (i64, i64) {
    let request = |resource| resources::pod_request(&usage.pod, resource);
    match signal {
        Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable => {
            (saturate(usage.measured.usage.working_set), request("memory"))
        }
        Signal::NodeFsAvailable | Signal::ImageFsAvailable | Signal::ContainerFsAvailable => {
            (saturate(disk.usage(usage).bytes), request("ephemeral-storage"))
        }
        Signal::NodeFsInodesFree | Signal::ImageFsInodesFree | Signal::ContainerFsInodesFree => {
            (saturate(disk.usage(usage).files), 0)
        }
        Signal::PidAvailable => (saturate(usage.measured.usage.processes), 0),
    }
}

/// Ranks the pods: first those that exceed their requests, then by lower priority, then by larger excess.
pub fn select_victim<'a>(signal: Signal, pods: &'a [PodUsage], disk: &FullDisk) -> Option<&'a PodUsage> {
    // A terminating pod counts: it may use anything for the whole of a long grace period.
    let is_evictable = |usage: &&PodUsage| !spec::is_critical(&usage.pod) && !usage.pod.is_terminal();
    let would_help = |usage: &&PodUsage| {
        let (used, request) = usage_and_request(signal, usage, disk);
        disk.least_gain.is_none_or(|least| used - request > least)
    };
    pods.iter().filter(is_evictable).filter(would_help).min_by_key(|usage| {
        let (used, request) = usage_and_request(signal, usage, disk);
        (used <= request, usage.pod.priority(), Reverse(used - request))
    })
}

fn bytes(value: i64) -> String {
    Quantity::new(value, Format::Binary).to_string()
}

/// Also returns the annotations of the `Evicted` event, which repeat the message for programs.
pub fn pressure_eviction(
    threshold: &Threshold,
    observed: Observation,
    usage: &PodUsage,
    pod_grace: i64,
) -> (Termination, Map<Str>) {
    let resource = threshold.signal.resource();
    let amount = |value: i64| if matches!(resource, "inodes" | "pids") { value.to_string() } else { bytes(value) };
    let least = amount(threshold.least.of(observed.capacity));
    let available = amount(observed.available);
    let mut message =
        format!("The node was low on resource: {resource}. Threshold quantity: {least}, available: {available}. ");
    let mut annotations: Map<Str> = [("starved_resource", resource)].into();
    if resource == "memory"
        && let Some(request) = usage.pod.spec.resources.as_ref().and_then(|own| own.requests.get(resource))
    {
        let name = usage.pod.name();
        let used = bytes(saturate(usage.measured.usage.working_set));
        message.push_str(&format!(
            "Pod {name} was using {used}, request is {request}, has larger consumption of {resource}. "
        ));
        annotations.insert("offending_pod", name);
        annotations.insert("offending_pod_usage", used);
    }
    let mut offenders = Vec::new();
    let mut amounts = Vec::new();
    for container in &usage.containers {
        let Some((_, spec)) = spec::container(&usage.pod, &container.name) else { continue };
        let used = match resource {
            "memory" => container.measured.usage.working_set,
            "ephemeral-storage" => container.root.bytes + container.logs.bytes,
            _ => continue,
        };
        let used = saturate(used);
        if used > spec.resources.requests.amount(resource).value() {
            let request = spec.resources.requests.get(resource).map_or_else(|| "0".to_owned(), ToString::to_string);
            let name = &container.name;
            let used = bytes(used);
            message.push_str(&format!(
                "Container {name} was using {used}, request is {request}, has larger consumption of {resource}. "
            ));
            offenders.push(name.as_str());
            amounts.push(used);
        }
    }
    annotations.insert("offending_containers", offenders.join(","));
    annotations.insert("offending_containers_usage", amounts.join(","));
    let own = usage.pod.spec.termination_grace_period_seconds.unwrap_or(i64::MAX);
    let grace = if threshold.grace.is_some() { own.min(pod_grace) } else { 1 };
    let termination =
        Termination { reason: "Evicted".into(), message, grace_period: Some(grace), disrupted: true, rejected: false };
    (termination, annotations)
}

/// Evicts a pod that exceeds one of its own storage limits, regardless of node pressure. The text is the eviction
/// signal for the metrics.
pub fn local_storage_eviction(usage: &PodUsage) -> Option<(&'static str, Termination)> {
    let pod = &usage.pod;
    let exceeds = |used: u64, limit: i64| limit > 0 && saturate(used) > limit;
    let volume = pod.spec.volumes.iter().find_map(|volume| {
        let limit = volume.empty_dir.as_ref()?.size_limit.as_ref()?;
        let name = volume.name.as_str();
        let used = usage.volumes.iter().find(|used| used.name == name)?.used.bytes;
        let full = exceeds(used, limit.value());
        full.then(|| format!("Usage of EmptyDir volume \"{name}\" exceeds the limit \"{limit}\". "))
    });
    let total = || {
        let limit = resources::pod_limit(pod, "ephemeral-storage");
        let text = bytes(limit);
        exceeds(usage.storage().bytes, limit)
            .then(|| format!("Pod ephemeral local storage usage exceeds the total limit of containers {text}. "))
    };
    let container = || {
        usage.containers.iter().find_map(|container| {
            // As upstream, other init containers are held only to the pod's total.
            let spec =
                pod.spec.containers.iter().chain(pod.spec.sidecars()).find(|spec| spec.name == container.name)?;
            let limit = spec.resources.limits.get("ephemeral-storage")?;
            exceeds(container.root.bytes + container.logs.bytes, limit.value()).then(|| {
                format!("Container {} exceeded its local ephemeral storage limit \"{limit}\". ", container.name)
            })
        })
    };
    let exceeded = Some("emptydirfs.limit")
        .zip(volume)
        .or_else(|| Some("ephemeralpodfs.limit").zip(total()))
        .or_else(|| Some("ephemeralcontainerfs.limit").zip(container()));
    let (signal, message) = exceeded.filter(|_| !spec::is_critical(pod))?;
    Some((signal, Termination { reason: "Evicted".into(), message, grace_period: Some(1), ..Termination::default() }))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_types::{Json, core::Pod};
    use serde_json::json;

    use super::*;
    use crate::options::Settings;

    fn pod(name: &str, priority: i64, request: &str, used: u64) -> PodUsage {
        let containers = json!([{"name": "c", "resources": {"requests": {"memory": request}}}]);
        let pod =
            json!({"metadata": {"name": name, "uid": name}, "spec": {"priority": priority, "containers": containers}});
        PodUsage::of_memory(Arc::new(Pod::from_json(&pod).unwrap()), used)
    }

    #[test]
    fn pressure_follows_grace_and_transition_periods() {
        let mut settings = Settings::default();
        settings.document["evictionSoft"] = json!({"memory.available": "1Gi"});
        settings.document["evictionSoftGracePeriod"] = json!({"memory.available": "1m"});
        let thresholds = Thresholds::of(&settings).unwrap();
        let mut state = State::default();
        let mut at = |seconds: u64, available: i64| {
            let observed = BTreeMap::from([(Signal::MemoryAvailable, Observation { available, capacity: 8 << 30 })]);
            let (conditions, first) = state.next(&thresholds, &observed, Time(1) + Duration::from_secs(seconds));
            (conditions, first.map(|threshold| threshold.grace.is_some()))
        };
        let pressure = vec![NodeConditionType::MemoryPressure];
        assert_eq!(at(0, 2 << 30), (vec![], None));
        assert_eq!(at(10, 1 << 29), (pressure.clone(), None));
        assert_eq!(at(70, 1 << 29), (pressure.clone(), Some(true)));
        assert_eq!(at(80, 2 << 30), (pressure.clone(), None));
        assert_eq!(at(90, 1 << 20), (pressure.clone(), Some(false)));
        assert_eq!(at(100, 2 << 30), (pressure, None));
        assert_eq!(at(500, 2 << 30), (vec![], None));
    }

    #[test]
    fn the_minimum_reclaim_applies_only_after_the_grace_period() {
        let mut settings = Settings::default();
        settings.document["evictionSoft"] = json!({"memory.available": "1Gi"});
        settings.document["evictionSoftGracePeriod"] = json!({"memory.available": "1m"});
        settings.document["evictionMinimumReclaim"] = json!({"memory.available": "500Mi"});
        let thresholds = Thresholds::of(&settings).unwrap();
        let mut state = State::default();
        let mut evicts = |seconds: u64, mebibytes: i64| {
            let observation = Observation { available: mebibytes << 20, capacity: 8 << 30 };
            let observed = BTreeMap::from([(Signal::MemoryAvailable, observation)]);
            state.next(&thresholds, &observed, Time(1) + Duration::from_secs(seconds)).1.is_some()
        };
        assert_eq!([evicts(0, 900), evicts(10, 1200), evicts(70, 1200)], [false; 3]);
        assert_eq!([evicts(80, 900), evicts(140, 900), evicts(150, 1200)], [false, true, true]);
        assert!(!evicts(160, 1600));
    }

    #[test]
    fn the_largest_excess_at_the_lowest_priority_is_evicted() {
        let first = |pods: &[PodUsage]| {
            select_victim(Signal::MemoryAvailable, pods, &FullDisk::default()).map(|usage| usage.pod.name().to_owned())
        };
        let modest = pod("modest", 0, "1Gi", 1 << 29);
        let small = pod("small", 0, "0", 1 << 20);
        let large = pod("large", 0, "0", 1 << 25);
        let important = pod("important", 100, "0", 1 << 29);
        let system = pod("system", 2_000_000_001, "0", 1 << 30);
        assert_eq!(first(&[modest, important, small, large, system]), Some("large".into()));
        assert_eq!(first(&[pod("system", 2_000_000_001, "0", 1 << 30)]), None);
    }

    #[test]
    fn the_message_names_threshold_and_container() {
        let usage = pod("p", 0, "1Mi", 3 << 20);
        let threshold = Thresholds::of(&Settings::default()).unwrap().list[0];
        let observed = Observation { available: 1 << 20, capacity: 1 << 30 };
        let text = "The node was low on resource: memory. Threshold quantity: 100Mi, available: 1Mi. \
                    Container c was using 3Mi, request is 1Mi, has larger consumption of memory. ";
        assert_eq!(pressure_eviction(&threshold, observed, &usage, 0).0.message, text);
    }

    #[test]
    fn the_annotations_name_the_resource_and_who_used_it() {
        let spec = json!({"resources": {"requests": {"memory": "1Mi"}}, "containers": [{"name": "c"}]});
        let pod = Pod::from_json(&json!({"metadata": {"name": "p"}, "spec": spec})).unwrap();
        let usage = PodUsage::of_memory(Arc::new(pod), 3 << 20);
        let threshold = Thresholds::of(&Settings::default()).unwrap().list[0];
        let observed = Observation { available: 1 << 20, capacity: 1 << 30 };
        let (termination, annotations) = pressure_eviction(&threshold, observed, &usage, 0);
        assert!(termination.message.contains("Pod p was using 3Mi, request is 1Mi"));
        let expected = [
            ("starved_resource", "memory"),
            ("offending_pod", "p"),
            ("offending_pod_usage", "3Mi"),
            ("offending_containers", "c"),
            ("offending_containers_usage", "3Mi"),
        ];
        assert_eq!(annotations, Map::<Str>::from(expected));
    }

    #[test]
    fn the_hosts_file_and_termination_messages_count_towards_disk_usage() {
        let mut pods = [pod("idle", 0, "0", 0), pod("writer", 0, "0", 0)];
        pods[0].containers[0].root.bytes = 4096;
        pods[1].files.bytes = 1 << 30;
        let disk = FullDisk {
            contents: Contents { volumes: true, layers: true, ..Contents::default() },
            ..FullDisk::default()
        };
        assert_eq!(select_victim(Signal::NodeFsAvailable, &pods, &disk).unwrap().pod.name(), "writer");
        assert_eq!(pods[1].storage().bytes, 1 << 30);
    }

    #[test]
    fn an_init_container_is_held_to_its_own_storage_limit_only_as_a_sidecar() {
        let limited =
            |name: &str, limit: &str| json!({"name": name, "resources": {"limits": {"ephemeral-storage": limit}}});
        let small = limited("c", "1Mi");
        let large = limited("other", "1Gi");
        let signal = |spec: &serde_json::Value, bytes: u64| {
            let mut usage = PodUsage::of_memory(Arc::new(Pod::from_json(&json!({"spec": spec})).unwrap()), 0);
            usage.containers[0].root.bytes = bytes;
            local_storage_eviction(&usage).map(|(signal, _)| signal)
        };
        let with_init = json!({"initContainers": [small], "containers": [large]});
        assert_eq!(signal(&with_init, 2 << 20), None);
        assert_eq!(signal(&with_init, 2 << 30), Some("ephemeralpodfs.limit"));
        assert_eq!(signal(&json!({"containers": [small, large]}), 2 << 20), Some("ephemeralcontainerfs.limit"));
        let mut with_sidecar = with_init;
        with_sidecar["initContainers"][0]["restartPolicy"] = "Always".into();
        assert_eq!(signal(&with_sidecar, 2 << 20), Some("ephemeralcontainerfs.limit"));
    }

    #[test]
    fn exited_containers_count_towards_disk_usage() {
        let mut pods = [pod("idle", 0, "0", 0), pod("crashed", 0, "0", 0)];
        pods[0].containers[0].root.bytes = 4096;
        let exited = HashMap::from([("crashed".to_owned(), DiskUsage { bytes: 1 << 30, files: 1 })]);
        let disk = FullDisk { contents: Contents { layers: true, ..Contents::default() }, exited, least_gain: None };
        assert_eq!(select_victim(Signal::NodeFsAvailable, &pods, &disk).unwrap().pod.name(), "crashed");
    }

    #[test]
    fn beside_claims_only_a_pod_that_frees_enough_is_evicted() {
        let mut pods = [pod("small", 0, "0", 0), pod("large", 100, "0", 0)];
        pods[0].containers[0].root.bytes = 4096;
        pods[1].containers[0].root.bytes = 1 << 30;
        let victim = |least_gain| {
            let contents = Contents { layers: true, ..Contents::default() };
            let disk = FullDisk { contents, least_gain, ..FullDisk::default() };
            select_victim(Signal::NodeFsAvailable, &pods, &disk).map(|usage| usage.pod.name())
        };
        assert_eq!([None, Some(1 << 20), Some(1 << 30)].map(victim), [Some("small"), Some("large"), None]);
    }

    #[test]
    fn a_terminating_pod_is_ranked_like_any_other() {
        let mut pods = [pod("idle", 0, "0", 1 << 20), pod("leaving", 0, "0", 1 << 30)];
        Arc::make_mut(&mut pods[1].pod).metadata.deletion_timestamp = Some(Time(1).api());
        assert_eq!(select_victim(Signal::MemoryAvailable, &pods, &FullDisk::default()).unwrap().pod.name(), "leaving");
    }

    #[test]
    fn only_what_is_on_the_full_file_system_counts() {
        let mut pods = [pod("layer", 0, "0", 0), pod("large-log", 0, "0", 0), pod("many-logs", 0, "0", 0)];
        pods[0].containers[0].root = DiskUsage { bytes: 1 << 30, files: 1000 };
        pods[1].containers[0].logs = DiskUsage { bytes: 1 << 20, files: 1 };
        pods[2].containers[0].logs = DiskUsage { bytes: 1 << 10, files: 5 };
        let victims = |layers| {
            let contents = Contents { volumes: true, logs: true, images: layers, layers };
            let disk = FullDisk { contents, ..FullDisk::default() };
            [Signal::NodeFsAvailable, Signal::NodeFsInodesFree]
                .map(|signal| select_victim(signal, &pods, &disk).unwrap().pod.name())
        };
        assert_eq!([victims(true), victims(false)], [["layer", "layer"], ["large-log", "many-logs"]]);
    }
}

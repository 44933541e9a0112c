//! From what is left on the node to what is done about it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use schema::{Format, Object, ObjectExt, Quantity};

use super::threshold::{Signal, Threshold, Thresholds};
use crate::{
    pod::{Verdict, resources, spec},
    stats::PodUsage,
    time::Time,
};

/// How much of something is left, of how much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    pub available: i64,
    pub capacity: i64,
}

pub type Observed = BTreeMap<Signal, Left>;

/// What is remembered from one look to the next.
#[derive(Debug, Default)]
pub struct State {
    /// By threshold: since when there is less than that.
    since: BTreeMap<usize, Time>,
    /// By condition: when it was last true.
    seen: BTreeMap<&'static str, Time>,
}

impl State {
    /// The node's conditions now, and the shortage that is to be dealt with first.
    pub fn next(
        &mut self,
        thresholds: &Thresholds,
        left: &Observed,
        now: Time,
    ) -> (Vec<&'static str>, Option<Threshold>) {
        let known = std::mem::take(&mut self.since);
        for (index, threshold) in thresholds.list.iter().enumerate() {
            let Some(left) = left.get(&threshold.signal) else { continue };
            // What has begun ends a little above the threshold.
            let more = if known.contains_key(&index) { threshold.reclaim.of(left.capacity) } else { 0 };
            if left.available < threshold.least.of(left.capacity) + more {
                self.since.insert(index, known.get(&index).copied().unwrap_or(now));
                self.seen.insert(threshold.signal.condition(), now);
            }
        }
        self.seen.retain(|_, last| *last == now || now.since(*last) < thresholds.shown);
        let due = self
            .since
            .iter()
            .filter(|(index, since)| now.since(**since) >= thresholds.list[**index].grace.unwrap_or(Duration::ZERO));
        let first = due.map(|(index, _)| thresholds.list[*index]).min_by_key(|threshold| threshold.signal);
        (self.seen.keys().copied().collect(), first)
    }
}

/// What a pod's exited containers hold on the disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Dead {
    pub bytes: u64,
    pub files: u64,
}

/// What a pod uses of the thing that is short, and how much it asked for.
fn use_of(signal: Signal, usage: &PodUsage, dead: Dead) -> (i64, i64) {
    let whole = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let request = |resource| resources::total(&usage.pod, "requests", resource);
    match signal {
        Signal::Memory => (whole(usage.measured.usage.working_set), request("memory")),
        Signal::NodeDisk | Signal::ImageDisk => {
            (whole(usage.storage().bytes + dead.bytes), request("ephemeral-storage"))
        }
        Signal::NodeInodes | Signal::ImageInodes => (whole(usage.storage().files + dead.files), 0),
        Signal::Processes => (whole(usage.measured.usage.processes), 0),
    }
}

/// Who has to go: those above what they asked for, then the less important, then the largest.
pub fn victim<'a>(signal: Signal, pods: &'a [PodUsage], dead: &HashMap<String, Dead>) -> Option<&'a PodUsage> {
    let may =
        |usage: &&PodUsage| !spec::is_critical(&usage.pod) && !spec::is_finished(&usage.pod) && !usage.pod.is_deleted();
    pods.iter().filter(may).min_by_key(|usage| {
        let (used, asked) = use_of(signal, usage, dead.get(usage.pod.uid()).copied().unwrap_or_default());
        (used <= asked, usage.pod.int("/spec/priority").unwrap_or(0), Reverse(used - asked))
    })
}

fn bytes(value: i64) -> String {
    Quantity::new(value, Format::Binary).to_string()
}

pub fn verdict(threshold: &Threshold, left: Left, usage: &PodUsage, pod_grace: i64) -> Verdict {
    let resource = threshold.signal.resource();
    let amount = |value: i64| if matches!(resource, "inodes" | "pids") { value.to_string() } else { bytes(value) };
    let (least, available) = (amount(threshold.least.of(left.capacity)), amount(left.available));
    let mut message =
        format!("The node was low on resource: {resource}. Threshold quantity: {least}, available: {available}. ");
    for container in &usage.containers {
        let Some((_, spec)) = spec::container(&usage.pod, &container.name) else { continue };
        let used = match resource {
            "memory" => container.measured.usage.working_set,
            "ephemeral-storage" => container.root.bytes + container.logs.bytes,
            _ => continue,
        };
        let used = i64::try_from(used).unwrap_or(i64::MAX);
        if used > resources::amount(spec, "requests", resource).unwrap_or(0) {
            let asked = spec["resources"]["requests"][resource].as_str().unwrap_or("0");
            let (name, used) = (&container.name, bytes(used));
            message.push_str(&format!(
                "Container {name} was using {used}, request is {asked}, has larger consumption of {resource}. "
            ));
        }
    }
    let own = usage.pod.int("/spec/terminationGracePeriodSeconds").unwrap_or(i64::MAX);
    let grace = if threshold.grace.is_some() { own.min(pod_grace) } else { 1 };
    Verdict { reason: "Evicted".into(), message, grace: Some(grace), disrupted: true, refused: false }
}

/// A pod that has written more than it may, whatever the node has left.
pub fn beyond_limit(usage: &PodUsage) -> Option<Verdict> {
    let pod = &usage.pod;
    let more = |used: u64, limit: i64| limit > 0 && i64::try_from(used).unwrap_or(i64::MAX) > limit;
    let volume = pod.items("/spec/volumes").iter().find_map(|volume| {
        let limit = volume.pointer("/emptyDir/sizeLimit").and_then(Object::as_str)?;
        let name = volume.text("/name");
        let used = usage.volumes.iter().find(|used| used.name == name)?.used.bytes;
        let full = more(used, resources::parse("", limit)?);
        full.then(|| format!("Usage of EmptyDir volume \"{name}\" exceeds the limit \"{limit}\". "))
    });
    let whole = || {
        let limit = resources::total(pod, "limits", "ephemeral-storage");
        let text = bytes(limit);
        more(usage.storage().bytes, limit)
            .then(|| format!("Pod ephemeral local storage usage exceeds the total limit of containers {text}. "))
    };
    let container = || {
        usage.containers.iter().find_map(|container| {
            let (_, spec) = spec::container(pod, &container.name)?;
            let limit = resources::amount(spec, "limits", "ephemeral-storage")?;
            let text = spec["resources"]["limits"]["ephemeral-storage"].as_str()?;
            more(container.root.bytes + container.logs.bytes, limit).then(|| {
                format!("Container {} exceeded its local ephemeral storage limit \"{text}\". ", container.name)
            })
        })
    };
    let message = volume.or_else(whole).or_else(container).filter(|_| !spec::is_critical(pod))?;
    Some(Verdict { reason: "Evicted".into(), message, grace: Some(1), ..Verdict::default() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::{options::Settings, pressure::Thresholds};

    fn pod(name: &str, priority: i64, request: &str, used: u64) -> PodUsage {
        let containers = json!([{"name": "c", "resources": {"requests": {"memory": request}}}]);
        let pod =
            json!({"metadata": {"name": name, "uid": name}, "spec": {"priority": priority, "containers": containers}});
        PodUsage::of_memory(Arc::new(pod), used)
    }

    #[test]
    fn shortages_begin_last_and_end() {
        let mut settings = Settings::default();
        settings.document["evictionSoft"] = json!({"memory.available": "1Gi"});
        settings.document["evictionSoftGracePeriod"] = json!({"memory.available": "1m"});
        let thresholds = Thresholds::of(&settings).unwrap();
        let mut state = State::default();
        let mut at = |seconds: u64, available: i64| {
            let left = BTreeMap::from([(Signal::Memory, Left { available, capacity: 8 << 30 })]);
            let (conditions, first) = state.next(&thresholds, &left, Time(1) + Duration::from_secs(seconds));
            (conditions, first.map(|threshold| threshold.grace.is_some()))
        };
        let short = vec!["MemoryPressure"];
        assert_eq!(at(0, 2 << 30), (vec![], None));
        assert_eq!(at(10, 1 << 29), (short.clone(), None));
        assert_eq!(at(70, 1 << 29), (short.clone(), Some(true)));
        assert_eq!(at(80, 2 << 30), (short.clone(), None));
        assert_eq!(at(90, 1 << 20), (short.clone(), Some(false)));
        assert_eq!(at(100, 2 << 30), (short, None));
        assert_eq!(at(500, 2 << 30), (vec![], None));
    }

    #[test]
    fn who_goes_first() {
        let first =
            |pods: &[PodUsage]| victim(Signal::Memory, pods, &HashMap::new()).map(|usage| usage.pod.name().to_owned());
        let modest = pod("modest", 0, "1Gi", 1 << 29);
        let (small, large) = (pod("small", 0, "0", 1 << 20), pod("large", 0, "0", 1 << 25));
        let (important, system) = (pod("important", 100, "0", 1 << 29), pod("system", 2_000_000_001, "0", 1 << 30));
        assert_eq!(first(&[modest, important, small, large, system]), Some("large".into()));
        assert_eq!(first(&[pod("system", 2_000_000_001, "0", 1 << 30)]), None);
    }

    #[test]
    fn what_is_said() {
        let usage = pod("p", 0, "1Mi", 3 << 20);
        let threshold = Thresholds::of(&Settings::default()).unwrap().list[0];
        let left = Left { available: 1 << 20, capacity: 1 << 30 };
        let text = "The node was low on resource: memory. Threshold quantity: 100Mi, available: 1Mi. \
                    Container c was using 3Mi, request is 1Mi, has larger consumption of memory. ";
        assert_eq!(verdict(&threshold, left, &usage, 0).message, text);
    }

    #[test]
    fn exited_containers_count_towards_disk_usage() {
        let mut pods = [pod("idle", 0, "0", 0), pod("crashed", 0, "0", 0)];
        pods[0].containers[0].root.bytes = 4096;
        let dead = HashMap::from([("crashed".to_owned(), Dead { bytes: 1 << 30, files: 1 })]);
        assert_eq!(victim(Signal::NodeDisk, &pods, &dead).unwrap().pod.name(), "crashed");
    }
}

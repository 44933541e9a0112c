//! `/metrics/resource`, which metrics-server scrapes for `kubectl top`.

use api_types::ApiObject;
use prometheus::proto::MetricType::{self, COUNTER, GAUGE};

use super::Snapshot;
use crate::{
    cgroup::Usage,
    metrics::exposition::{Page, number, seconds},
    time::Time,
};

/// A metric's name without its prefix, its type, its subject and its value.
type Series = (&'static str, MetricType, &'static str, fn(&Usage) -> f64);

const SERIES: [Series; 3] = [
    ("cpu_usage_seconds_total", COUNTER, "CPU time", |usage| seconds(usage.cpu)),
    ("memory_working_set_bytes", GAUGE, "Working set", |usage| number(usage.working_set)),
    ("swap_usage_bytes", GAUGE, "Swap usage", |usage| number(usage.swap)),
];

pub fn text(snapshot: &Snapshot) -> String {
    let mut page = Page::default();
    let time = Some(snapshot.time);
    let containers = snapshot.pods.iter().flat_map(|usage| {
        let namespace = usage.pod.namespace();
        let pod = usage.pod.name();
        usage.containers.iter().map(move |container| {
            ([("container", container.name.as_str()), ("namespace", namespace), ("pod", pod)], container)
        })
    });
    let mut family = page.gauge("container_start_time_seconds", "[STABLE] Start time of a container");
    for (labels, container) in containers.clone().filter(|(_, container)| container.started > Time(0)) {
        family.sample(&labels, seconds(container.started.0.unsigned_abs()), None);
    }
    for (name, kind, subject, value) in SERIES {
        let mut family = page.family(&format!("container_{name}"), kind, &format!("[STABLE] {subject} of a container"));
        for (labels, container) in containers.clone() {
            family.sample(&labels, value(&container.measured.usage), time);
        }
        let mut family = page.family(&format!("node_{name}"), kind, &format!("[STABLE] {subject} of the node"));
        family.sample(&[], value(&snapshot.node.usage), time);
        let mut family = page.family(&format!("pod_{name}"), kind, &format!("[STABLE] {subject} of a pod"));
        for usage in &snapshot.pods {
            let labels = [("namespace", usage.pod.namespace()), ("pod", usage.pod.name())];
            family.sample(&labels, value(&usage.measured.usage), time);
        }
    }
    for name in ["resource_scrape_error", "scrape_error"] {
        page.gauge(name, "[STABLE] 1 if some metrics could not be read").sample(&[], 0.0, None);
    }
    page.encode()
}

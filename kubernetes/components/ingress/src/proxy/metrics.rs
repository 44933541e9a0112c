//! The counters of each route, and their form in Prometheus's text format.

use std::{
    collections::BTreeMap,
    fmt::{self, Display, Formatter},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{
        Arc, LazyLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::budget::Usage;
use crate::config::Source;

/// The upper bounds of the histogram, in milliseconds. They are few, since each is a series for each route.
const BUCKETS: [u32; 6] = [5, 25, 100, 500, 2500, 10_000];

static ROUTES: Mutex<BTreeMap<Source, Weak<Counters>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
pub struct Counters {
    pub source: Source,
    /// The same for all routes of a namespace.
    pub group: u64,
    /// By the first digit of the status.
    statuses: [AtomicU64; 5],
    buckets: [AtomicU64; BUCKETS.len() + 1],
    microseconds: AtomicU64,
    bytes: AtomicU64,
}

impl Counters {
    /// Returns a route's counters. They last while any table or request has them, and so outlast updates.
    pub fn of(source: &Source) -> Arc<Self> {
        let mut routes = ROUTES.lock();
        if let Some(known) = routes.get(source).and_then(Weak::upgrade) {
            return known;
        }
        let mut counters = Self::default();
        let mut hasher = DefaultHasher::new();
        source.namespace.hash(&mut hasher);
        (counters.source, counters.group) = (source.clone(), hasher.finish());
        let counters = Arc::new(counters);
        routes.insert(source.clone(), Arc::downgrade(&counters));
        counters
    }

    /// The counters for requests that match no route.
    pub(crate) fn unrouted() -> &'static Self {
        static UNROUTED: LazyLock<Arc<Counters>> = LazyLock::new(|| Counters::of(&Source::default()));
        &UNROUTED
    }

    pub fn count(&self, status: u16, bytes: u64, duration: Duration) {
        self.statuses[usize::from(status / 100).clamp(1, 5) - 1].fetch_add(1, Relaxed);
        let bucket = BUCKETS.partition_point(|bound| Duration::from_millis((*bound).into()) < duration);
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.microseconds.fetch_add(duration.as_micros() as u64, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for Counters {
    fn drop(&mut self) {
        let mut routes = ROUTES.lock();
        if routes.get(&self.source).is_some_and(|known| known.strong_count() == 0) {
            routes.remove(&self.source);
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct Snapshot {
    pub usage: Usage,
    pub lost_log_lines: u64,
    #[serde(default)]
    tasks: u64,
    /// Those that have had a request.
    pub routes: Vec<RouteSnapshot>,
}

#[derive(Serialize, Deserialize)]
pub struct RouteSnapshot {
    pub source: Source,
    pub statuses: [u64; 5],
    buckets: [u64; BUCKETS.len() + 1],
    microseconds: u64,
    pub bytes: u64,
}

impl Snapshot {
    pub(super) fn new(usage: Usage, lost_log_lines: u64, tasks: u64) -> Self {
        let routes: Vec<_> = ROUTES.lock().values().filter_map(Weak::upgrade).collect();
        let routes = routes.iter().filter(|route| route.statuses.iter().any(|count| count.load(Relaxed) > 0));
        let routes = routes.map(|route| RouteSnapshot {
            source: route.source.clone(),
            statuses: route.statuses.each_ref().map(|count| count.load(Relaxed)),
            buckets: route.buckets.each_ref().map(|count| count.load(Relaxed)),
            microseconds: route.microseconds.load(Relaxed),
            bytes: route.bytes.load(Relaxed),
        });
        Self { usage, lost_log_lines, tasks, routes: routes.collect() }
    }
}

fn labels(source: &Source) -> String {
    let escape = |text: &String| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let [kind, namespace, name, rule] = [&source.kind, &source.namespace, &source.name, &source.rule].map(escape);
    format!(r#"kind="{kind}",namespace="{namespace}",name="{name}",rule="{rule}""#)
}

/// Begins a family of metrics, and returns its whole name.
fn family(out: &mut Formatter<'_>, name: &str, type_: &str, help: &str) -> Result<String, fmt::Error> {
    let name = format!("rudder_ingress_{name}");
    writeln!(out, "# HELP {name} {help}\n# TYPE {name} {type_}").map(|()| name)
}

impl Display for Snapshot {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        for (name, type_, help, value) in [
            ("connections", "gauge", "Open connections of clients.", self.usage.connections),
            ("budget_used_bytes", "gauge", "Estimated memory of the connections.", self.usage.used),
            ("budget_bytes", "gauge", "Memory that connections may use.", self.usage.limit),
            ("shed_connections_total", "counter", "Connections closed to stay within limits.", self.usage.shed),
            ("access_log_lost_lines_total", "counter", "Lines that could not be written.", self.lost_log_lines),
            ("tasks", "gauge", "Tasks of the proxy's worker threads.", self.tasks),
        ] {
            let name = family(out, name, type_, help)?;
            writeln!(out, "{name} {value}")?;
        }
        let routes: Vec<_> = self.routes.iter().map(|route| (labels(&route.source), route)).collect();
        let name = family(out, "requests_total", "counter", "Finished requests and streams.")?;
        for (labels, route) in &routes {
            for (digit, count) in (1..).zip(route.statuses).filter(|(_, count)| *count > 0) {
                writeln!(out, r#"{name}{{{labels},code="{digit}xx"}} {count}"#)?;
            }
        }
        let name = family(out, "response_bytes_total", "counter", "Bytes in the bodies of responses.")?;
        for (labels, route) in &routes {
            writeln!(out, "{name}{{{labels}}} {}", route.bytes)?;
        }
        let name = family(out, "request_duration_seconds", "histogram", "Time from a request's head to its end.")?;
        let bounds = BUCKETS.map(|bound| (f64::from(bound) / 1e3).to_string());
        for (labels, route) in &routes {
            let mut total = 0_u64;
            for (bound, count) in bounds.iter().map(String::as_str).chain(["+Inf"]).zip(route.buckets) {
                total = total.saturating_add(count);
                writeln!(out, r#"{name}_bucket{{{labels},le="{bound}"}} {total}"#)?;
            }
            writeln!(out, "{name}_sum{{{labels}}} {}", route.microseconds as f64 / 1e6)?;
            writeln!(out, "{name}_count{{{labels}}} {total}")?;
        }
        Ok(())
    }
}

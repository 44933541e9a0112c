//! What idle watches cost while another object of their resource changes.

use std::time::Duration;

use hyper::Method;
use serde_json::json;
use tokio::time::sleep_until;

use super::{Cluster, until};
use crate::{
    cluster::{
        client::Verb,
        slo::{Operation, Slo},
        workload,
    },
    node,
    report::mib,
    schedule::Schedule,
};

const NAMESPACE: &str = "watches";
const CHANGES_PER_SECOND: f64 = 100.0;
/// How many watches are opened at a time.
const BATCH: usize = 200;
/// Changes before each measurement, so that the work of the setup is not counted.
const WARMUP: Duration = Duration::from_secs(3);
const CHANGE: Operation = Operation(Slo::Write, "patch ConfigMap");

impl Cluster {
    /// Each watch is of a ConfigMap of its own, as a kubelet's are.
    pub async fn idle_watches(&self, count: u32, duration: Duration) -> anyhow::Result<()> {
        self.create([workload::namespace(NAMESPACE)].into_iter()).await?;
        let names: Vec<String> = (0..count).map(|number| format!("idle-{number}")).collect();
        let all = names.iter().map(String::as_str).chain(["busy"]);
        self.create(all.map(|name| workload::config_map(NAMESPACE, name))).await?;
        let (without, memory_without) = self.measure_changes(duration).await?;

        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
        let reflectors = &self.load.reflectors;
        let others = reflectors.open_watches();
        let mut watches = Vec::new();
        for batch in names.chunks(BATCH) {
            let watch = |name| reflectors.start(self.admin(), (&path, &format!("metadata.name={name}")), 30, |_| {});
            watches.extend(batch.iter().map(watch));
            until(|| reflectors.open_watches() >= others + watches.len()).await;
        }
        let (with, memory_with) = self.measure_changes(duration).await?;
        self.figure("watches: CPU without, % of a core", without);
        self.figure("watches: CPU with them, % of a core", with);
        self.figure("watches: CPU with / without", with / without);
        self.figure("watches: memory for each, KiB", (memory_with - memory_without) * 1024.0 / f64::from(count));
        Ok(())
    }

    /// Returns the servers' CPU in percent of a core at the nominal rate, and their memory in MiB.
    async fn measure_changes(&self, duration: Duration) -> anyhow::Result<(f64, f64)> {
        self.change(WARMUP).await?;
        let start = self.stopwatch()?;
        self.change(duration).await?;
        let cpu = self.spent(&start)?.cpu() / duration.as_secs_f64() * 100.0;
        Ok((cpu, mib(node::memory(&self.servers.borrow().pids())?.rss_bytes)))
    }

    async fn change(&self, duration: Duration) -> anyhow::Result<()> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps/busy");
        let now = std::time::Instant::now();
        let mut schedule = Schedule::new(now, now + duration, CHANGES_PER_SECOND);
        while let Some(due) = schedule.take(now + duration) {
            sleep_until(due.into()).await;
            let patch = json!({"data": {"turn": rand::random::<u64>().to_string()}});
            self.admin().call(CHANGE, Verb::json(Method::PATCH, patch), &path).await?;
        }
        Ok(())
    }
}

//! Steady churn in a full cluster, by itself and across a restart of the servers.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use hyper::Method;
use tokio::{
    task::spawn_local,
    time::{sleep, sleep_until, timeout},
};

use super::{Cluster, servers::page, until};
use crate::{
    cluster::{
        Load,
        client::{Client, Verb},
        ledger::Replacement,
        slo::{self, Operation, Sample, Slo},
    },
    schedule::Schedule,
};

pub const DELETE: Operation = Operation(Slo::Write, "delete pod");
const LIST_NAMESPACE: Operation = Operation(Slo::List, "list a namespace's pods");
const LIST_PODS: Operation = Operation(Slo::List, "list all pods");
const LIST_NODES: Operation = Operation(Slo::List, "list nodes");

const SLI_SECONDS: &str = "apiserver_request_sli_duration_seconds";

/// The pause between two lists.
const LIST_PAUSE: Duration = Duration::from_secs(5);
/// How long the last pods get to start: more than their objective, so that one that is still missing counts as late.
const DRAIN: Duration = Duration::from_secs(6);

pub fn millis(latency: Duration) -> f64 {
    if latency == Duration::MAX { f64::INFINITY } else { latency.as_secs_f64() * 1e3 }
}

fn is_single_object(labels: &str) -> bool {
    labels.contains(r#"scope="resource""#)
}

/// Deletes a running pod. The time until its ReplicaSet's next pod is seen ready counts as a pod start.
async fn replace_pod(load: Rc<Load>, admin: Rc<Client>, due: Instant) {
    let replacement = Replacement::begin(&load.recorder, due);
    let Some(pod) = load.ledger.borrow_mut().doom(replacement) else { return replacement.fail(&load.recorder) };
    if admin.call(DELETE, Verb::json(Method::DELETE, "{}"), &pod).await.is_err() {
        load.ledger.borrow_mut().withdraw(&pod, replacement);
        replacement.fail(&load.recorder);
    }
}

impl Cluster {
    pub async fn churn(&self, rate: f64, duration: Duration) -> anyhow::Result<()> {
        let server = &self.admins.all()[0];
        let before = if self.has_kwok() { Some(page(server, "/metrics").await?) } else { None };
        let start = self.stopwatch()?;
        let samples = self.run_churn(start.wall, rate, duration).await;
        let spent = self.spent(&start)?;
        // The benchmark does not see kwok's requests.
        if let Some(before) = before {
            let p99 = page(server, "/metrics").await?.slowest_p99_since(&before, SLI_SECONDS, is_single_object);
            let p99 = p99.context("the server has measured no request")?;
            self.figure("churn: p99 of all clients' writes and gets in the server, at most, ms (SLO: 1000)", p99 * 1e3);
        }
        let p99 = slo::p99_by_operation(&samples, Instant::now());
        for (slo, name) in [
            (Slo::Write, "writes"),
            (Slo::Get, "gets"),
            (Slo::List, "lists"),
            (Slo::PodBinding, "pod bindings"),
            (Slo::PodStart, "pod starts"),
        ] {
            let slowest = p99.iter().filter(|(operation, _)| operation.0 == slo).map(|(_, (_, p99))| *p99).max();
            if let Some(p99) = slowest {
                self.figure(format!("churn: p99 of {name}, ms (SLO: {})", slo.limit().as_millis()), millis(p99));
            }
        }
        if let Some(slowest) = slo::latencies(&samples, &[LIST_PODS], Instant::now()).max() {
            self.figure("churn: slowest list of all pods, ms", millis(slowest));
        }
        self.figure("churn: CPU, % of a core", spent.cpu_percent());
        self.figure("churn: CPU of the load, % of a core", spent.own / spent.wall * 100.0);
        self.server_figures("churn", &spent).await?;
        self.memory_figures("churn")
    }

    /// Kills the servers and starts them again at once. The churn goes on for `duration` from the kill.
    pub async fn restart(&self, rate: f64, duration: Duration) -> anyhow::Result<()> {
        let harm = || (self.load.ledger.borrow().evicted, self.load.ledger.borrow().lost_nodes);
        let before = harm();
        let own = self.load_cpu_time()?;
        let killed = Instant::now();
        self.servers.borrow_mut().kill();
        self.servers.borrow_mut().start(false)?;
        let start = self.stopwatch()?;
        let recover = async {
            let reflectors = &self.load.reflectors;
            until(|| reflectors.missing_watches() > 0).await;
            self.finish_start().await?;
            self.figure("restart: until the API server is ready, s", killed.elapsed().as_secs_f64());
            // The churn keeps opening a few watches.
            let watching = until(|| reflectors.missing_watches() <= reflectors.open_watches() / 100);
            let watching = timeout(duration.saturating_sub(killed.elapsed()), watching).await;
            let seconds = watching.map_or(f64::INFINITY, |()| killed.elapsed().as_secs_f64());
            self.figure("restart: until 99 % of the watches are open, s", seconds);
            anyhow::Ok(())
        };
        let (samples, ()) = tokio::try_join!(async { Ok(self.run_churn(killed, rate, duration).await) }, recover)?;
        let misses = slo::misses(&samples, killed, Instant::now());
        eprintln!("          seconds in which an objective was missed: {misses:?}");
        let until_held = |counts: fn(Slo) -> bool| {
            let seconds = misses.iter().filter(|(slo, _)| counts(**slo)).flat_map(|(_, seconds)| seconds);
            let missed = Duration::from_secs(seconds.max().map_or(0, |second| second + 1));
            // A few good seconds at the end show nothing.
            if missed + DRAIN < duration { missed.as_secs_f64() } else { f64::INFINITY }
        };
        self.figure(
            "restart: until requests and pod bindings meet the SLOs, s",
            until_held(|slo| slo != Slo::PodStart),
        );
        self.figure("restart: until the SLOs hold, s", until_held(|_| true));
        self.figure("restart: pods evicted", (harm().0 - before.0) as f64);
        self.figure("restart: nodes marked not ready", (harm().1 - before.1) as f64);
        self.figure("restart: CPU, s", crate::node::cpu_time(&self.servers.borrow().pids())?.as_secs_f64());
        self.figure("restart: CPU of the load, s", (self.load_cpu_time()? - own).as_secs_f64());
        self.server_figures("restart", &self.spent(&start)?).await?;
        self.memory_figures("restart")
    }

    /// Replaces `rate` pods a second whether or not the cluster keeps up, and lists. Returns all requests of that time.
    async fn run_churn(&self, start: Instant, rate: f64, duration: Duration) -> Vec<Sample> {
        let recorder = &self.load.recorder;
        let end = start + duration;
        recorder.is_on.set(true);
        let replace = async {
            let mut schedule = Schedule::new(start, end, rate);
            while let Some(due) = schedule.take(end) {
                sleep_until(due.into()).await;
                spawn_local(replace_pod(self.load.clone(), self.admin().clone(), due));
            }
            recorder.is_on.set(false);
            // Pods that are still missing count with their age.
            let _ = timeout(DRAIN, until(|| !self.load.ledger.borrow().awaits_pods())).await;
        };
        tokio::join!(replace, self.list_until(end));
        let samples = recorder.since(start);
        for (Operation(_, name), (count, p99)) in slo::p99_by_operation(&samples, Instant::now()) {
            eprintln!("          {name}: {count} times, p99 {:.1} ms", millis(p99));
        }
        samples
    }

    /// Lists the pods of a namespace, and once in twelve turns all nodes and all pods instead, each in one response.
    async fn list_until(&self, end: Instant) {
        for turn in 0.. {
            let (operation, path) = match turn % 12 {
                1 => (LIST_PODS, "/api/v1/pods".to_owned()),
                2 => (LIST_NODES, "/api/v1/nodes".to_owned()),
                _ => (LIST_NAMESPACE, format!("/api/v1/namespaces/{}/pods", self.size.namespace(turn))),
            };
            // The client records a failure.
            let _ = self.admin().read_and_discard(operation, &path).await;
            if Instant::now() + LIST_PAUSE >= end {
                return;
            }
            sleep(LIST_PAUSE).await;
        }
    }
}

//! The best rate at which a full cluster starts further pods, and what happens when clients offer ten times as many.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use clap::ValueEnum;
use hyper::Method;
use serde_json::json;
use tokio::{
    task::spawn_local,
    time::{sleep, sleep_until},
};

use super::{Cluster, POLL, churn::millis, until};
use crate::{
    cluster::{
        client::{Client, Verb},
        kubelet::WRITE_LEASE,
        slo::{self, Operation, Sample, Slo},
        workload::{self, MAX_PODS_PER_NODE, Size},
    },
    schedule::Schedule,
};

const OVERLOAD: f64 = 10.0;
/// The best rate is sought with each of these numbers of pods between their offer and their start.
const WINDOWS: [usize; 3] = [100, 300, 1000];
/// This many pods in a row have the same template and Service.
const REPLICAS: usize = 15;
/// The clients are ordinary users. One that has this many requests in progress skips what falls due.
const CLIENTS: usize = 8;
const REQUESTS_PER_CLIENT_MAX: usize = 2000;
const GROUP: &str = "bench:clients";
/// Like the group of `admin.conf`, and unlike `system:masters`, it is not exempt from flow control.
const ADMIN_GROUP: &str = "bench:administrators";
const ADMIN_REQUESTS_PER_SECOND: f64 = 6.0;
/// A kubelet gives up on a Lease write after this time.
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);

const OFFER: Operation = Operation(Slo::Write, "offer pods");
const ADMIN: [Operation; 3] = [
    Operation(Slo::Get, "administrator: get node"),
    Operation(Slo::Write, "administrator: patch ConfigMap"),
    Operation(Slo::List, "administrator: list a node's pods"),
];

/// What the clients create.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Offer {
    Pods,
    Deployments,
}

impl Offer {
    fn pods(self) -> usize {
        if self == Offer::Pods { 1 } else { REPLICAS }
    }

    /// The path and the body for the pods of a group, which join the Service of an existing Deployment.
    fn request(self, size: Size, group: usize) -> (String, String) {
        let app = group as u32 % size.deployments;
        let name = format!("extra-{group}");
        let namespace = size.namespace(app);
        let mut template = size.template(app);
        template["metadata"]["labels"]["group"] = json!(name);
        if self == Offer::Deployments {
            let (path, deployment) = workload::deployment(&namespace, &name, REPLICAS as u32, "group", template);
            return (path, deployment.to_string());
        }
        template["metadata"]["generateName"] = json!(format!("{name}-"));
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"], "spec": template["spec"]});
        (format!("/api/v1/namespaces/{namespace}/pods"), pod.to_string())
    }
}

struct Clients {
    offer: Offer,
    size: Size,
    /// Each request in progress holds a clone of its client.
    clients: Vec<Rc<Client>>,
    /// The pods that were sent, and those of them whose request has failed.
    sent: usize,
    failed: Rc<Cell<usize>>,
    /// The path and the body of the current group.
    request: Rc<(String, String)>,
}

impl Clients {
    /// Sends one request, unless all clients are at their limit.
    fn offer(&mut self) -> bool {
        let idlest = self.clients.iter().min_by_key(|client| Rc::strong_count(client));
        let Some(client) = idlest.filter(|client| Rc::strong_count(client) <= REQUESTS_PER_CLIENT_MAX).cloned() else {
            return false;
        };
        if self.sent.is_multiple_of(REPLICAS) {
            self.request = Rc::new(self.offer.request(self.size, self.sent / REPLICAS));
        }
        let request = self.request.clone();
        let failed = self.failed.clone();
        let pods = self.offer.pods();
        self.sent += pods;
        spawn_local(async move {
            if client.call(OFFER, Verb::json(Method::POST, &request.1), &request.0).await.is_err() {
                failed.set(failed.get() + pods);
            }
        });
        true
    }
}

impl Cluster {
    /// The search for the best rate takes about `duration` too. The pods stay, and more of them start afterwards.
    pub async fn overload(&self, offer: Offer, duration: Duration) -> anyhow::Result<()> {
        let mut clients = self.clients(offer).await?;
        let map = workload::config_map(&self.size.namespace(0), "administrator");
        self.create([map, workload::grant("cluster-admin", ADMIN_GROUP)].into_iter()).await?;
        let admin = self.load.client("administrator", ADMIN_GROUP, "bench")?;
        while admin.open(&Verb::GET, "/api/v1/nodes/node-0").await.is_err() {
            // The authorizer does not report when it has seen the binding.
            sleep(POLL).await;
        }
        let before = self.started();
        let mut best = 0.0_f64;
        for window in WINDOWS {
            let rate = self.paced_rate(&mut clients, before, window, duration / WINDOWS.len() as u32).await?;
            self.figure(format!("overload: pods started/s with {window} in progress"), rate);
            best = best.max(rate);
        }
        ensure!(best > 0.0, "no pod has started");

        let start = self.stopwatch()?;
        let started = self.started();
        let lost = self.load.ledger.borrow().lost_nodes;
        let end = start.wall + duration;
        let sent = clients.sent;
        self.load.recorder.is_on.set(true);
        let schedule = Schedule::new(start.wall, end, OVERLOAD * best / offer.pods() as f64);
        let (lag, ()) = tokio::join!(flood(&mut clients, schedule, end), self.administer(&admin, start.wall, end));
        self.load.recorder.is_on.set(false);
        let spent = self.spent(&start)?;
        let rate = (self.started() - started) as f64 / spent.wall;
        self.check_room()?;
        self.figure("overload: best rate, pods started/s", best);
        self.figure("overload: pods offered/s", OVERLOAD * best);
        self.figure("overload: of them sent/s", (clients.sent - sent) as f64 / spent.wall);
        self.figure("overload: pods started/s", rate);
        self.figure("overload: share of the best rate, % (goal: 80)", rate / best * 100.0);
        self.latency_figures(&self.load.recorder.since(start.wall));
        self.figure("overload: nodes marked not ready (goal: 0)", (self.load.ledger.borrow().lost_nodes - lost) as f64);
        self.figure("overload: CPU, % of a core", spent.cpu_percent());
        self.figure("overload: CPU of the load, % of a core", spent.own / spent.wall * 100.0);
        self.figure("overload: longest delay in the load's own thread, ms", millis(lag));
        self.server_figures("overload", &spent).await?;
        self.memory_figures("overload")
    }

    /// A full cluster would look like a slow one.
    fn check_room(&self) -> anyhow::Result<()> {
        let ledger = self.load.ledger.borrow();
        let has_room = ledger.bound - ledger.ended < (self.size.nodes * MAX_PODS_PER_NODE) as usize;
        ensure!(has_room, "the nodes are full: use more --nodes, fewer --pods or a shorter --duration");
        Ok(())
    }

    async fn clients(&self, offer: Offer) -> anyhow::Result<Clients> {
        let rule =
            json!({"apiGroups": ["", "apps"], "resources": ["pods", "deployments"], "verbs": ["create", "list"]});
        self.create([workload::cluster_role(GROUP, rule), workload::grant(GROUP, GROUP)].into_iter()).await?;
        let client = |number| self.load.client(&format!("client-{number}"), GROUP, "bench");
        let clients = (0..CLIENTS).map(client).collect::<Result<Vec<_>, _>>()?;
        while clients[0].open(&Verb::GET, "/api/v1/namespaces/default/pods").await.is_err() {
            // The authorizer does not report when it has seen the binding.
            sleep(POLL).await;
        }
        Ok(Clients { offer, size: self.size, clients, sent: 0, failed: Rc::default(), request: Rc::default() })
    }

    /// The pods that start each second while `window` are in progress. `before` had started before the first offer.
    async fn paced_rate(
        &self,
        clients: &mut Clients,
        before: usize,
        window: usize,
        duration: Duration,
    ) -> anyhow::Result<f64> {
        let refill = async {
            loop {
                while before + clients.sent - clients.failed.get() < self.started() + window && clients.offer() {}
                self.check_room()?;
                // The ledger is polled, which costs the nodes nothing.
                sleep(POLL).await;
            }
        };
        let measure = async {
            let warm = self.started() + window;
            until(|| self.started() >= warm).await;
            let began = Instant::now();
            let started = self.started();
            // What starts meanwhile is what is measured.
            sleep(duration).await;
            (self.started() - started) as f64 / began.elapsed().as_secs_f64()
        };
        tokio::select! {
            full = refill => full,
            rate = measure => Ok(rate),
        }
    }

    /// Makes an administrator's requests at a fixed rate, whether or not the earlier ones have been answered.
    async fn administer(&self, admin: &Rc<Client>, start: Instant, end: Instant) {
        let mut schedule = Schedule::new(start, end, ADMIN_REQUESTS_PER_SECOND);
        for (turn, due) in std::iter::from_fn(|| schedule.take(end)).enumerate() {
            // The requests are due at fixed times.
            sleep_until(due.into()).await;
            let kind = turn % ADMIN.len();
            let node = rand::random_range(0..self.size.nodes);
            let (verb, path) = match kind {
                0 => (Verb::GET, format!("/api/v1/nodes/node-{node}")),
                1 => (
                    Verb::json(Method::PATCH, json!({"data": {"turn": turn.to_string()}})),
                    format!("/api/v1/namespaces/{}/configmaps/administrator", self.size.namespace(0)),
                ),
                _ => (Verb::GET, format!("/api/v1/pods?fieldSelector=spec.nodeName%3Dnode-{node}")),
            };
            let admin = admin.clone();
            // The client records a failure.
            spawn_local(async move { admin.call(ADMIN[kind], verb, &path).await.is_ok() });
        }
    }

    fn latency_figures(&self, samples: &[Sample]) {
        let now = Instant::now();
        for (Operation(_, name), (count, p99)) in slo::p99_by_operation(samples, now) {
            eprintln!("          {name}: {count} times, p99 {:.1} ms", millis(p99));
        }
        let slowest = |operations| millis(slo::latencies(samples, operations, now).max().unwrap_or_default());
        let late = slo::latencies(samples, &[WRITE_LEASE], now).filter(|latency| *latency >= LEASE_TIMEOUT).count();
        self.figure("overload: Lease writes that failed or timed out (goal: 0)", late as f64);
        self.figure("overload: slowest Lease write, ms", slowest(&[WRITE_LEASE]));
        self.figure("overload: slowest request of an administrator, ms (goal: 1000)", slowest(&ADMIN));
    }
}

/// Offers what is due until `end`. Returns the longest time by which this thread was late, which is part of every
/// latency that it measures.
async fn flood(clients: &mut Clients, mut schedule: Schedule, end: Instant) -> Duration {
    // Requests that wait to be repeated would soon fill the clients, which would then send only what is accepted.
    for client in &clients.clients {
        client.stop_retrying();
    }
    let mut lag = Duration::ZERO;
    while Instant::now() < end {
        let due = Instant::now() + POLL;
        // The offers are due at fixed times, and go out in batches.
        sleep_until(due.into()).await;
        lag = lag.max(due.elapsed());
        while schedule.take(Instant::now()).is_some() {
            clients.offer();
        }
    }
    lag
}

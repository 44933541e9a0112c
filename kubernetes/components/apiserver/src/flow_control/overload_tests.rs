//! The default FlowSchemas and priority levels, in a model of a server that computes one request each millisecond.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::join_all;
use schema::{Object, ObjectExt};
use tokio::{
    sync::{Mutex, Semaphore},
    time::{Instant, sleep},
};

use super::FlowController;
use crate::{
    api::{RequestInfo, User, Verb},
    bootstrap::flow_control::{levels, schemas},
};

/// A node makes two rounds of this many requests for each pod.
const REQUESTS_AT_ONCE: u64 = 5;

struct Model {
    flow: Arc<FlowController>,
    cpu: Mutex<()>,
    unbound: Semaphore,
    bound: AtomicU64,
    started: AtomicU64,
    rejected: AtomicU64,
}

fn user(name: &str, group: &str) -> User {
    User { name: name.to_owned(), groups: vec![group.to_owned(), "system:authenticated".to_owned()], ..User::default() }
}

fn node(number: u64) -> User {
    user(&format!("system:node:{}", number % 1000), "system:nodes")
}

fn request(verb: Verb, namespace: &str, resource: &str, subresource: &str) -> RequestInfo {
    RequestInfo {
        verb,
        is_resource: true,
        path: String::new(),
        group: if resource == "leases" { "coordination.k8s.io" } else { "" }.to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: subresource.to_owned(),
        namespace: namespace.to_owned(),
        name: String::new(),
    }
}

impl Model {
    fn new() -> Arc<Model> {
        let by_name = |all: Vec<Object>| all.into_iter().map(|one| (one.name().to_owned(), Arc::new(one))).collect();
        let flow = Arc::new(FlowController::new(600));
        flow.replace(&by_name(schemas()), &by_name(levels()));
        let [bound, started, rejected] = [0; 3].map(AtomicU64::new);
        Arc::new(Model { flow, cpu: Mutex::new(()), unbound: Semaphore::new(0), bound, started, rejected })
    }

    /// Repeats a request until it is served, and returns how long that took.
    async fn call(&self, user: &User, info: &RequestInfo) -> Duration {
        let began = Instant::now();
        loop {
            if let Ok(mut seat) = self.flow.enter(user, info).await
                && let Ok(_ticket) = self.flow.hold_back(&mut seat, user, info, false).await
            {
                let _cpu = self.cpu.lock().await;
                // The time that the request computes.
                sleep(Duration::from_millis(1)).await;
                return began.elapsed();
            }
            self.rejected.fetch_add(1, Relaxed);
            // A client follows `Retry-After`.
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn create(self: Arc<Self>) {
        let user = user("tenant", "tenants");
        let create = request(Verb::Create, "flood", "pods", "");
        loop {
            self.call(&user, &create).await;
            self.unbound.add_permits(1);
        }
    }

    async fn schedule(self: Arc<Self>) {
        let user = user("system:kube-scheduler", "none");
        let bind = request(Verb::Create, "flood", "pods", "binding");
        loop {
            self.unbound.acquire().await.unwrap().forget();
            self.call(&user, &bind).await;
            tokio::spawn(self.clone().start_pod());
        }
    }

    async fn start_pod(self: Arc<Self>) {
        let node = node(self.bound.fetch_add(1, Relaxed));
        let patch = request(Verb::Patch, "flood", "pods", "status");
        for _ in 0..2 {
            join_all((0..REQUESTS_AT_ONCE).map(|_| self.call(&node, &patch))).await;
        }
        self.started.fetch_add(1, Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_pods_starts_at_the_best_rate_and_keeps_nobody_waiting() {
    let model = Model::new();
    for _ in 0..256 {
        tokio::spawn(model.clone().create());
        tokio::spawn(model.clone().schedule());
    }
    // The model's first burst passes.
    sleep(Duration::from_secs(10)).await;
    let began = Instant::now();
    let started = model.started.load(Relaxed);
    let rejected = model.rejected.load(Relaxed);
    let others = [
        (node(1), request(Verb::Update, "kube-node-lease", "leases", "")),
        (user("admin", "system:masters"), request(Verb::Create, "flood", "pods", "")),
        (user("neighbour", "tenants"), request(Verb::Create, "quiet", "pods", "")),
    ];
    while began.elapsed() < Duration::from_secs(15) {
        for (user, info) in &others {
            let latency = model.call(user, info).await;
            assert!(latency < Duration::from_secs(1), "{}: {latency:?}", user.name);
        }
    }
    let rate = (model.started.load(Relaxed) - started) as f64 / began.elapsed().as_secs_f64();
    let best = 1000.0 / (2 + 2 * REQUESTS_AT_ONCE) as f64;
    assert!(rate >= 0.8 * best, "{rate} of {best} pods a second");
    assert_eq!(model.rejected.load(Relaxed), rejected);
    let starting = model.bound.load(Relaxed) - model.started.load(Relaxed);
    assert!(starting < 500 && model.unbound.available_permits() < 500, "{starting} pods are starting");
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_is_not_held_back() {
    let flow = Model::new().flow.clone();
    let _backlog: Vec<_> = (0..1000).map(|node| flow.backpressure.node_request_waits(node)).collect();
    let user = user("alice", "team");
    let create = request(Verb::Create, "a", "pods", "");
    for is_dry_run in [true, false] {
        let began = Instant::now();
        assert!(flow.hold_back(&mut None, &user, &create, is_dry_run).await.is_ok());
        assert_eq!(began.elapsed().is_zero(), is_dry_run);
    }
}

//! API Priority and Fairness (flow control): a flood of one kind of request cannot starve the others.
//!
//! Each request is classified into a FlowSchema by its user and attributes. If the schema's priority level has no free
//! seat, the request waits in a bounded queue or is rejected.
//!
//! Two additions keep an overloaded cluster working: [`backpressure`] from the nodes to those who create and bind pods,
//! and a limit on [`borrowing`] while the CPU is the bottleneck.

mod backpressure;
mod borrowing;
#[cfg(test)]
mod overload_tests;
mod renewals;
mod rules;
mod seats;
mod volume_watches;
pub mod waiting_bodies;

use std::{
    collections::{HashMap, HashSet},
    hash::{DefaultHasher, Hash, Hasher},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Instant,
};

use backpressure::{Backpressure, Stage, Ticket};
use borrowing::Borrowing;
use futures::StreamExt;
use host::task::SpawnTracked as _;
use parking_lot::{Mutex, RwLock};
use renewals::Renewals;
use rules::FlowSchema;
use schema::{Object, ObjectExt, time};
pub use seats::Rejection;
use seats::Seats;
use serde_json::{Value, json};
use tokio_util::task::TaskTracker;
use tracing::warn;
use volume_watches::VolumeWatches;

use crate::{
    api::{RequestInfo, User, Verb},
    authorization::node::node_name,
    bootstrap::flow_control::{GROUP, is_mandatory, restore},
    loopback::{Change, View},
    metrics::{GaugeGuard, steps},
    registry::{Registry, loopback::LoopbackClient},
};

/// The field manager of a FlowSchema's status.
const CONSUMER: &str = "api-priority-and-fairness-config-consumer-v1";

#[derive(Debug, Default)]
struct State {
    /// Sorted by matching precedence.
    schemas: Vec<FlowSchema>,
    /// The priority levels, by name.
    levels: HashMap<String, Level>,
}

#[derive(Debug)]
struct Level {
    uid: String,
    /// False for an exempt level, and for one that rejects what it cannot execute at once.
    has_queues: bool,
}

impl State {
    fn classify(&self, user: &User, info: &RequestInfo) -> Option<(&FlowSchema, &Level)> {
        // A schema whose level does not exist is skipped. Otherwise its requests would have no limit.
        let mut matching = self.schemas.iter().filter(|schema| schema.matches(user, info));
        matching.find_map(|schema| Some((schema, self.levels.get(&schema.level)?)))
    }
}

/// Classifies requests and limits their concurrency.
#[derive(Debug)]
pub struct FlowController {
    state: RwLock<Arc<State>>,
    seats: Arc<Seats>,
    backpressure: Arc<Backpressure>,
    borrowing: Mutex<Borrowing>,
    pub volume_watches: VolumeWatches,
    pub renewals: Renewals,
}

/// The seat of an executing request, released on drop.
pub struct Seat {
    pub schema_uid: String,
    pub level_uid: String,
    _seat: (seats::Seat, GaugeGuard, Option<NodeRequest>),
}

/// An executing request of a node, which reports its end.
struct NodeRequest {
    flow: Arc<FlowController>,
    /// When it got its seat, if it is a write.
    write_began: Option<Instant>,
}

impl Drop for NodeRequest {
    fn drop(&mut self) {
        self.flow.backpressure.node_request_ended();
        let record = |began: Instant| self.flow.borrowing.lock().record(began.elapsed(), borrowing::busy_time);
        if let Some(limit) = self.write_began.and_then(record) {
            self.flow.seats.limit_borrowing(limit);
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl FlowController {
    pub fn new(seats: usize) -> FlowController {
        FlowController {
            backpressure: Arc::default(),
            borrowing: Mutex::new(Borrowing::new(seats)),
            state: RwLock::default(),
            seats: Arc::new(Seats::new(seats)),
            renewals: Renewals::default(),
            volume_watches: VolumeWatches::new(
                std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u32),
            ),
        }
    }

    /// Waits for a seat. Returns `None` if no known FlowSchema and priority level apply.
    pub async fn enter(self: &Arc<Self>, user: &User, info: &RequestInfo) -> Result<Option<Seat>, Rejection> {
        let state = self.state.read().clone();
        let Some((schema, Level { uid, .. })) = state.classify(user, info) else { return Ok(None) };
        let name = schema.name.as_str();
        let level = schema.level.as_str();
        let began = Instant::now();
        let _waiting = steps::waiting(name, level);
        let node = node_name(user);
        let mut taking = pin!(self.seats.take(level, hash((name, schema.distinguisher(user, info)))));
        let taken = match futures::poll!(&mut taking) {
            Poll::Ready(taken) => taken,
            Poll::Pending => {
                let _backlogged = node.map(|node| self.backpressure.node_request_waits(hash(node)));
                taking.await
            }
        };
        let seat = taken.inspect_err(|why| steps::record_rejection(name, level, began, why.reason()))?;
        let is_write = matches!(info.verb, Verb::Create | Verb::Update | Verb::Patch);
        let of_node = node.map(|_| NodeRequest { flow: self.clone(), write_began: is_write.then(Instant::now) });
        let seat = (seat, steps::record_dispatch(name, level, began), of_node);
        Ok(Some(Seat { schema_uid: schema.uid.clone(), level_uid: uid.clone(), _seat: seat }))
    }

    /// Lets the create or binding of a pod wait while there is [`backpressure`], without its `seat`. The request must be
    /// authorized, because it takes its namespace's turn. The caller keeps the ticket until the request ends.
    pub(crate) async fn hold_back(
        self: &Arc<Self>,
        seat: &mut Option<Seat>,
        user: &User,
        info: &RequestInfo,
        is_dry_run: bool,
    ) -> Result<Option<Ticket>, Rejection> {
        let stage = Stage::of(info).filter(|_| !is_dry_run && node_name(user).is_none() && self.backpressure.is_on());
        let Some(stage) = stage else { return Ok(None) };
        let state = self.state.read().clone();
        let Some((schema, Level { has_queues: true, .. })) = state.classify(user, info) else { return Ok(None) };
        *seat = None;
        // Boxing keeps this rare case out of the size of every request.
        Box::pin(async {
            let began = Instant::now();
            let waiting = steps::waiting(&schema.name, &schema.level);
            let ticket = self.backpressure.wait(stage, &info.namespace).await;
            let ticket =
                ticket.inspect_err(|why| steps::record_rejection(&schema.name, &schema.level, began, why.reason()))?;
            drop(waiting);
            *seat = self.enter(user, info).await?;
            Ok(ticket)
        })
        .await
    }

    fn replace(&self, schemas: &HashMap<String, Arc<Object>>, levels: &HashMap<String, Arc<Object>>) {
        let mut sorted: Vec<FlowSchema> = schemas.values().map(|schema| FlowSchema::parse(schema)).collect();
        sorted.sort_by_key(|schema| (schema.precedence, schema.name.clone()));
        self.seats.configure(levels);
        let parse = |level: &Object| Level {
            uid: level.uid().to_owned(),
            has_queues: level.text("/spec/limited/limitResponse/type") == "Queue",
        };
        let levels = levels.iter().map(|(name, level)| (name.clone(), parse(level))).collect();
        *self.state.write() = Arc::new(State { schemas: sorted, levels });
    }
}

/// Returns the status to apply if the schema's `Dangling` condition is out of date.
fn dangling(schema: &Object, levels: &HashMap<String, Arc<Object>>) -> Option<Object> {
    let level = schema.text("/spec/priorityLevelConfiguration/name");
    let (value, reason, end) = match levels.contains_key(level) {
        true => ("False", "Found", "and it exists"),
        false => ("True", "NotFound", "but there is no such object"),
    };
    let message = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} {end}");
    let is_current = |condition: &Value| {
        condition["status"] == value && condition["reason"] == reason && condition["message"] == message
    };
    if schema.condition("Dangling").is_some_and(is_current) {
        return None;
    }
    let now = time::format(time::now());
    Some(json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "FlowSchema", "metadata": {"name": schema.name()},
        "status": {"conditions": [
            {"type": "Dangling", "status": value, "lastTransitionTime": now, "reason": reason, "message": message},
        ]},
    }))
}

/// Starts the controller that watches FlowSchemas and PriorityLevelConfigurations.
pub fn start(registry: &Arc<Registry>, flow: &Arc<FlowController>, tasks: &TaskTracker) {
    let loopback = LoopbackClient(registry.clone());
    let flow = flow.clone();
    let restores = tasks.clone();
    tasks.spawn_boxed(async move {
        let changes = |plural: &'static str| loopback.watch(GROUP, plural).map(move |change| (plural, change));
        let mut changes = futures::stream::select(changes("flowschemas"), changes("prioritylevelconfigurations"));
        let mut schemas = HashMap::new();
        let mut levels = HashMap::new();
        let mut synced = HashSet::new();
        while let Some((plural, change)) = changes.next().await {
            let objects = if plural == "flowschemas" { &mut schemas } else { &mut levels };
            match change {
                Change::Reset => {
                    objects.clear();
                    synced.remove(plural);
                }
                Change::Applied(object) => drop(objects.insert(object.name().to_owned(), object)),
                Change::Deleted(object) => {
                    let name = object.name();
                    // Without `exempt`, a FlowSchema could reject every request that would correct it.
                    if !is_mandatory(name) {
                        objects.remove(name);
                    }
                    let restoring = restore(loopback.clone(), plural, name.to_owned());
                    restores.spawn_boxed(loopback.0.stopping.clone().run_until_cancelled_owned(restoring));
                }
                Change::Synced => drop(synced.insert(plural)),
            }
            // During a relist, schemas and levels would appear to be missing.
            if synced.len() < 2 {
                continue;
            }
            flow.replace(&schemas, &levels);
            for schema in schemas.values() {
                if let Some(status) = dangling(schema, &levels)
                    && let Err(status) = loopback.apply((GROUP, "flowschemas", "status"), status, CONSUMER).await
                {
                    warn!(%status, schema = schema.name(), "failed to update the FlowSchema's Dangling condition");
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn flow() -> Arc<FlowController> {
        let level =
            |name: &str, spec: Object| (name.to_owned(), Arc::new(json!({"metadata": {"name": name}, "spec": spec})));
        let limited = |shares: i64| {
            let queuing = json!({"queues": 1, "handSize": 1, "queueLengthLimit": 1});
            json!({"type": "Limited", "limited": {
                "nominalConcurrencyShares": shares, "limitResponse": {"type": "Queue", "queuing": queuing}}})
        };
        let levels = [level("few", limited(1)), level("many", limited(199)), level("all", json!({"type": "Exempt"}))];
        let schema = |level: &str, group: &str, precedence: i64| {
            let everything = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]});
            let rule =
                json!({"subjects": [{"kind": "Group", "group": {"name": group}}], "resourceRules": [everything]});
            let spec = json!({
                "priorityLevelConfiguration": {"name": level}, "matchingPrecedence": precedence, "rules": [rule],
            });
            (group.to_owned(), Arc::new(json!({"metadata": {"name": group}, "spec": spec})))
        };
        let schemas = [schema("few", "system:nodes", 2), schema("all", "system:masters", 1), schema("gone", "lost", 1)];
        let flow = FlowController::new(600);
        flow.replace(&schemas.into(), &levels.into());
        Arc::new(flow)
    }

    fn info(path: &str, is_resource: bool) -> RequestInfo {
        RequestInfo {
            verb: Verb::Get,
            is_resource,
            path: path.to_owned(),
            group: String::new(),
            version: "v1".to_owned(),
            resource: "pods".to_owned(),
            subresource: String::new(),
            namespace: "a".to_owned(),
            name: "b".to_owned(),
        }
    }

    #[test]
    fn the_dangling_condition_reports_a_missing_level() {
        let mut schema = json!({"metadata": {"name": "a"}, "spec": {"priorityLevelConfiguration": {"name": "few"}}});
        let missing = dangling(&schema, &HashMap::new()).unwrap();
        assert!(missing.is_condition_true("Dangling"));
        schema["status"] = missing["status"].clone();
        assert_eq!(dangling(&schema, &HashMap::new()), None);
    }

    #[test]
    fn a_schema_without_its_level_leaves_its_requests_to_the_next() {
        let user = User { groups: vec!["lost".to_owned(), "system:nodes".to_owned()], ..User::default() };
        let state = flow().state.read().clone();
        assert_eq!(state.classify(&user, &info("/", true)).unwrap().0.level, "few");
    }

    #[test]
    fn a_path_covers_those_below_it() {
        let user = User { name: "u".to_owned(), ..User::default() };
        for (pattern, path, expected) in [
            ("/livez", "/livez", true),
            ("/livez", "/livez/ping", true),
            ("/livez", "/livezz", false),
            ("/livez/*", "/livez/ping", true),
            ("/livez/*", "/livez", false),
            ("*", "/version", true),
        ] {
            let rule = json!({"subjects": [{"kind": "User", "user": {"name": "u"}}],
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": [pattern]}]});
            let schema = FlowSchema::parse(&json!({"metadata": {"name": "a"}, "spec": {"rules": [rule]}}));
            assert_eq!(schema.matches(&user, &info(path, false)), expected, "{pattern} {path}");
        }
    }

    #[tokio::test]
    async fn a_full_level_rejects_requests_without_affecting_others() {
        let flow = flow();
        let groups = |groups: &[&str]| groups.iter().map(|&group| group.to_owned()).collect();
        let nobody = User { name: "x".to_owned(), ..User::default() };
        assert!(flow.enter(&nobody, &info("/", true)).await.unwrap().is_none());
        let node = User { name: "system:node:n".to_owned(), groups: groups(&["system:nodes"]), ..User::default() };
        // The level has 1 of 200 shares of 600 seats: 3 seats.
        let mut seats = Vec::new();
        for _ in 0..3 {
            seats.push(flow.enter(&node, &info("/", true)).await.unwrap());
        }
        let request = info("/", true);
        let next = tokio::time::timeout(Duration::from_millis(20), flow.enter(&node, &request));
        let mut next = Box::pin(next);
        let next_but_one = async {
            tokio::task::yield_now().await;
            flow.enter(&node, &request).await
        };
        let (first, second) = futures::join!(&mut next, next_but_one);
        assert!(first.is_err(), "the request stays queued");
        assert!(second.is_err(), "the queue is full");
        let admin = User { groups: groups(&["system:masters"]), ..User::default() };
        assert!(flow.enter(&admin, &info("/", true)).await.unwrap().is_some());
        // A cancelled request leaves the queue.
        drop(next);
        seats.pop();
        assert!(flow.enter(&node, &info("/", true)).await.unwrap().is_some());
    }
}

//! Runs scenes, and crashes the controllers during them.

use std::{cell::Cell, collections::BTreeMap, sync::Arc, time::Duration};

use api_client::{Resource, resource::*};
use controllers::Options;
use parking_lot::Mutex;
use schema::Object;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::{task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{api::Api, kubelet};

thread_local! {
    /// When the scene began, by tokio's paused clock, which advances to the next timer when all tasks are idle.
    static BEGAN: Cell<Option<Instant>> = const { Cell::new(None) };
    /// How far the wall clock was set ahead.
    static JUMPED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub fn now() -> OffsetDateTime {
    let began = BEGAN.get().expect("a scene is running");
    schema::time::parse("2026-01-05T10:00:00Z").expect("valid") + began.elapsed() + JUMPED.get()
}

pub const ROOT_CA: &str = "the authority";

/// The resources whose final state is compared.
const COMPARED: [Resource; 13] = [
    PODS,
    PERSISTENT_VOLUME_CLAIMS,
    REPLICATION_CONTROLLERS,
    REPLICA_SETS,
    DEPLOYMENTS,
    STATEFUL_SETS,
    DAEMON_SETS,
    CONTROLLER_REVISIONS,
    JOBS,
    CRON_JOBS,
    POD_DISRUPTION_BUDGETS,
    HORIZONTAL_POD_AUTOSCALERS,
    ENDPOINTS,
];

pub struct Stage {
    pub api: Api,
    controllers: &'static [&'static str],
    writes: Arc<Mutex<Vec<String>>>,
    /// The controllers crash once, after this many writes.
    crash_after: usize,
    running: JoinHandle<()>,
}

impl Stage {
    fn new(controllers: &'static [&'static str], crash_after: usize) -> Self {
        let api = Api::default();
        BEGAN.set(Some(Instant::now()));
        JUMPED.set(Duration::ZERO);
        tokio::spawn(kubelet::run(api.clone()));
        let writes = Arc::default();
        let running = start(&api, controllers, &writes, crash_after);
        Self { api, controllers, writes, crash_after, running }
    }

    /// Lets time pass, and restarts the controllers if they have crashed.
    pub async fn wait(&mut self, seconds: u64) {
        let end = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(500)).await;
            if self.writes.lock().len() >= self.crash_after {
                self.running.abort();
                self.crash_after = usize::MAX;
                self.running = start(&self.api, self.controllers, &self.writes, usize::MAX);
            }
        }
    }

    /// Sets the wall clock ahead.
    pub fn jump(&self, seconds: u64) {
        JUMPED.set(JUMPED.get() + Duration::from_secs(seconds));
    }

    pub fn get(&self, resource: &Resource, name: &str) -> Object {
        self.api.get(resource, name).unwrap_or_else(|| panic!("{name} does not exist"))
    }

    /// The stored objects, without what differs between runs: generated names, uids and times.
    fn outcome(&self) -> BTreeMap<String, Vec<String>> {
        let mut outcome = BTreeMap::new();
        for resource in &COMPARED {
            let mut objects: Vec<_> = self.api.list(resource).into_iter().map(|o| normalized(&o).to_string()).collect();
            objects.sort();
            outcome.insert(resource.plural.to_string(), objects);
        }
        outcome
    }
}

fn start(api: &Api, names: &[&str], writes: &Arc<Mutex<Vec<String>>>, crash_after: usize) -> JoinHandle<()> {
    let (own, own_writes) = (api.clone(), writes.clone());
    let client = api.client(None, writes, crash_after);
    let mut options = Options::new(client, move |account| own.client(Some(account), &own_writes, crash_after));
    options.controllers = names.iter().map(|name| (*name).to_owned()).collect();
    options.root_ca = Some(ROOT_CA.into());
    options.service_account_key = Some(rcgen::KeyPair::generate().expect("a key").serialize_pem());
    options.clock = now;
    tokio::spawn(async move { controllers::run(options, CancellationToken::new()).await.expect("runs") })
}

fn normalized(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let skipped = ["uid", "resourceVersion", "generation", "observedGeneration", "turns"];
            let kept = fields.iter().filter(|(field, _)| !skipped.contains(&field.as_str()));
            kept.map(|(field, value)| (field.clone(), normalized(value))).collect()
        }
        Value::Array(items) => {
            // Conditions are ordered by their last change, which a crash can alter.
            let mut items: Vec<_> = items.iter().map(normalized).collect();
            items.sort_by_key(|item| item["type"].as_str().map(str::to_owned));
            items.into()
        }
        Value::String(text) if schema::time::parse(text).is_some() => "<time>".into(),
        Value::String(text) => {
            // The mock's generated names end in five digits.
            let digits = text.len().saturating_sub(5);
            let is_generated = text.is_char_boundary(digits)
                && text[..digits].ends_with('-')
                && text[digits..].bytes().all(|b| b.is_ascii_digit());
            if is_generated { format!("{}<r>", &text[..digits]).into() } else { json!(text) }
        }
        other => other.clone(),
    }
}

/// For a scene that starts the controllers itself.
pub fn without_controllers(scene: impl AsyncFnOnce(Api)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        BEGAN.set(Some(Instant::now()));
        scene(Api::default()).await;
    });
}

/// Runs the scene without crashes, for a scene that checks what the controllers read.
pub fn play_once(controllers: &'static [&'static str], scene: impl AsyncFnOnce(&mut Stage)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.expect("a runtime").block_on(async { scene(&mut Stage::new(controllers, usize::MAX)).await });
}

/// Runs the scene once undisturbed, then with crashes: after the first write of each kind and after the last one, or
/// after each write if `SCENES=all` is set.
pub fn play(controllers: &'static [&'static str], scene: impl AsyncFn(&mut Stage)) {
    let run = |crash_after: usize| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build();
        runtime.expect("a runtime").block_on(async {
            let mut stage = Stage::new(controllers, crash_after);
            scene(&mut stage).await;
            assert_eq!(stage.api.denied(), Default::default(), "controllers lack permissions");
            (stage.outcome(), stage.writes.lock().clone())
        })
    };
    let (expected, writes) = run(usize::MAX);
    assert!(!writes.is_empty(), "the controllers did nothing");
    let is_all = std::env::var("SCENES").is_ok_and(|scenes| scenes == "all");
    for (at, write) in writes.iter().enumerate() {
        let is_edge = !writes[..at].contains(write) || at + 1 == writes.len();
        if !is_all && !is_edge {
            continue;
        }
        let (outcome, _) = run(at + 1);
        for (plural, objects) in &expected {
            let (number, count) = (at + 1, writes.len());
            assert_eq!(&outcome[plural], objects, "{plural}, after a crash at write {number} of {count}: {write}");
        }
    }
}

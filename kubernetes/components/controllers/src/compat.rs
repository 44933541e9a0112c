//! The controller API for JSON objects. Nothing in this crate uses it, and no runner executes it. It remains so that
//! code which names these items keeps compiling. The typed equivalents, with their documentation, are in `runner/`.

use std::{sync::Arc, time::Duration};

use api_client::{Change, Client, DeleteOptions, Error, Key, Kind, Patch, Resource};
use futures::future::BoxFuture;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

use crate::runner::Counter;

pub type Planned = Result<Plan, Stop>;

pub trait Controller: Send + Sync + 'static {
    fn watches(&self) -> Vec<Watch>;

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned;

    fn first(&self) -> Vec<Key> {
        Vec::new()
    }

    fn workers(&self) -> usize {
        5
    }

    fn longest_retry(&self) -> Duration {
        Duration::from_secs(1000)
    }

    fn run_alone(&self, _client: Client, _stop: CancellationToken) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

#[derive(Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    pub then: Option<Then>,
    pub events: Vec<Event>,
    pub again: Option<Duration>,
    pub error: Option<String>,
    pub memory: Value,
}

pub type Then = Box<dyn FnOnce(&Outcome) -> Vec<Write> + Send>;

pub enum Step {
    One(Write),
    Slowly(Vec<Write>),
    Together(Vec<Write>),
    Chains(Vec<Vec<Write>>),
    SlowChains(Vec<Vec<Write>>),
    Try(Vec<Step>),
}

#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub created: usize,
    pub deleted: usize,
    pub failed: bool,
    pub error: Option<String>,
}

pub struct Write {
    pub resource: Resource,
    pub action: Action,
    pub done: Vec<Event>,
    pub failed: Option<Event>,
    pub counts: Vec<(Counter, Vec<String>, u64)>,
}

pub enum Action {
    Create(Object),
    Update(Object),
    UpdateStatus(Object),
    UpdateSubresource(&'static str, Object),
    Patch(Key, Patch),
    PatchStatus(Key, Patch),
    Delete(Key, DeleteOptions),
}

#[derive(Clone, Debug)]
pub struct Event {
    pub about: Arc<Object>,
    pub kind: Kind,
    pub reason: &'static str,
    pub message: String,
}

impl Event {
    pub fn normal(about: &Arc<Object>, reason: &'static str, message: impl Into<String>) -> Self {
        Self { about: about.clone(), kind: Kind::Normal, reason, message: message.into() }
    }

    pub fn warning(about: &Arc<Object>, reason: &'static str, message: impl Into<String>) -> Self {
        Self { about: about.clone(), kind: Kind::Warning, reason, message: message.into() }
    }
}

impl Plan {
    pub fn none() -> Self {
        Self::default()
    }

    pub fn write(&mut self, write: Write) {
        self.steps.push(Step::One(write));
    }

    pub fn attempt(&mut self, step: Step) {
        self.steps.push(Step::Try(vec![step]));
    }

    pub fn regardless(&mut self, step: Step) {
        self.steps = vec![Step::Try(std::mem::take(&mut self.steps)), step];
    }

    pub fn again_in(&mut self, delay: Duration) {
        self.again = Some(self.again.map_or(delay, |earlier| earlier.min(delay)));
    }
}

impl From<Write> for Plan {
    fn from(write: Write) -> Self {
        Self { steps: vec![Step::One(write)], ..Self::default() }
    }
}

impl Write {
    pub fn new(resource: &Resource, action: Action) -> Self {
        Self { resource: resource.clone(), action, done: Vec::new(), failed: None, counts: Vec::new() }
    }

    pub fn create(resource: &Resource, object: Object) -> Self {
        Self::new(resource, Action::Create(object))
    }

    pub fn update(resource: &Resource, object: Object) -> Self {
        Self::new(resource, Action::Update(object))
    }

    pub fn update_status(resource: &Resource, object: Object) -> Self {
        Self::new(resource, Action::UpdateStatus(object))
    }

    pub fn patch(resource: &Resource, object: &Object, patch: Patch) -> Self {
        Self::new(resource, Action::Patch(Key::of(object), with_uid(patch, object.uid())))
    }

    pub fn patch_status(resource: &Resource, object: &Object, patch: Patch) -> Self {
        Self::new(resource, Action::PatchStatus(Key::of(object), with_uid(patch, object.uid())))
    }

    pub fn delete(resource: &Resource, object: &Object) -> Self {
        Self::delete_with(resource, object, DeleteOptions::default())
    }

    pub fn delete_with(resource: &Resource, object: &Object, options: DeleteOptions) -> Self {
        let options = DeleteOptions { uid: Some(object.uid().to_owned()), ..options };
        Self::new(resource, Action::Delete(Key::of(object), options))
    }

    pub fn done(mut self, event: Event) -> Self {
        self.done.push(event);
        self
    }

    pub fn failed(mut self, event: Event) -> Self {
        self.failed = Some(event);
        self
    }

    pub fn key(&self) -> Key {
        match &self.action {
            Action::Create(object)
            | Action::Update(object)
            | Action::UpdateStatus(object)
            | Action::UpdateSubresource(_, object) => Key::of(object),
            Action::Patch(key, _) | Action::PatchStatus(key, _) | Action::Delete(key, _) => key.clone(),
        }
    }
}

fn with_uid(mut patch: Patch, uid: &str) -> Patch {
    match &mut patch {
        _ if uid.is_empty() => {}
        Patch::Merge(object) | Patch::Strategic(object) | Patch::Apply { object, .. } => {
            object["metadata"]["uid"] = uid.into();
        }
        Patch::Json(operations) => {
            if let Some(operations) = operations.as_array_mut() {
                operations.insert(0, json!({"op": "test", "path": "/metadata/uid", "value": uid}));
            }
        }
    }
    patch
}

pub type Answer = Arc<Result<Value, Error>>;

pub trait View: Send + Sync {
    fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Object>>;

    fn list(&self, resource: &Resource, namespace: &str) -> Vec<Arc<Object>>;

    fn find(&self, resource: &Resource, keys: fn(&Object) -> Vec<String>, key: &str) -> Vec<Arc<Object>>;

    fn ask(&self, question: Question) -> Result<Arc<Result<Value, Error>>, Stop>;

    fn ask_all(&self, questions: Vec<Question>) -> Result<Vec<Answer>, Stop> {
        let mut answers = Vec::new();
        let mut open = Vec::new();
        for question in questions {
            match self.ask(question) {
                Ok(answer) => answers.push(answer),
                Err(Stop::Ask(question)) => open.push(question),
                Err(stop) => return Err(stop),
            }
        }
        if open.is_empty() { Ok(answers) } else { Err(Stop::AskAll(open)) }
    }

    fn memory(&self) -> &Value {
        &Value::Null
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Question {
    Get(String),
    Metadata(String),
    Post(String, Value),
}

impl Question {
    pub fn object(resource: &Resource, namespace: &str, name: &str) -> Self {
        Self::Get(resource.path(namespace, name))
    }

    pub fn list(resource: &Resource, namespace: &str) -> Self {
        Self::Get(paged(resource, namespace))
    }

    pub fn list_metadata(resource: &Resource, namespace: &str) -> Self {
        Self::Metadata(paged(resource, namespace))
    }
}

fn paged(resource: &Resource, namespace: &str) -> String {
    format!("{}?limit=500", resource.path(namespace, ""))
}

#[derive(Debug)]
pub enum Stop {
    Ask(Question),
    AskAll(Vec<Question>),
    Retry(String),
}

pub struct Watch {
    pub resource: Resource,
    pub keys: Box<dyn Fn(&Change, &dyn View) -> Vec<Key> + Send + Sync>,
}

impl Watch {
    pub fn new(resource: &Resource, keys: impl Fn(&Change, &dyn View) -> Vec<Key> + Send + Sync + 'static) -> Self {
        Self { resource: resource.clone(), keys: Box::new(keys) }
    }

    pub fn each(resource: &Resource) -> Self {
        Self::new(resource, |change, _| vec![change.key()])
    }

    pub fn silent(resource: &Resource) -> Self {
        Self::new(resource, |_, _| Vec::new())
    }

    pub fn namespaces_of(resource: &Resource, name: &'static str) -> Self {
        Self::new(resource, move |change, _| {
            let key = change.key();
            if key.name == name { vec![Key::new("", key.namespace)] } else { Vec::new() }
        })
    }

    pub fn owned(resource: &Resource, kind: &'static str) -> Self {
        Self::new(resource, move |change, _| owners(change, kind))
    }
}

fn owners(change: &Change, kind: &str) -> Vec<Key> {
    let mut keys = Vec::new();
    for object in [&change.old, &change.new].into_iter().flatten() {
        if let Some(owner) = object.controller().filter(|owner| owner["kind"] == kind) {
            let key = Key::new(object.namespace(), owner.text("/name"));
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
    }
    keys
}

pub fn by_controller(object: &Object) -> Vec<String> {
    match object.controller() {
        Some(owner) => vec![owner.text("/uid").to_owned()],
        None => vec![format!("orphans/{}", object.namespace())],
    }
}

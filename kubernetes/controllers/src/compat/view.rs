//! What a plan may look at.

use std::{collections::HashMap, sync::Arc};

use api_client::{Cache, Caches, Change, Error, Index, Key, Resource};
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use serde_json::Value;

pub type Answer = Arc<Result<Value, Error>>;

/// The objects that a controller's caches show, and answers to what it asked.
pub trait View: Send + Sync {
    fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Object>>;

    /// Of all namespaces if `namespace` is empty.
    fn list(&self, resource: &Resource, namespace: &str) -> Vec<Arc<Object>>;

    /// The objects of which `keys` says `key`; found by an index.
    fn find(&self, resource: &Resource, keys: fn(&Object) -> Vec<String>, key: &str) -> Vec<Arc<Object>>;

    /// What the API server answers now, for what no cache shows. `?` hands the question to the runner, which plans
    /// again with the answer.
    fn ask(&self, question: Question) -> Result<Arc<Result<Value, Error>>, Stop>;

    /// The answers to any number of questions, in their order. The runner sends them concurrently and plans again once.
    fn ask_all(&self, questions: Vec<Question>) -> Result<Vec<Answer>, Stop> {
        let (mut answers, mut open) = (Vec::new(), Vec::new());
        for question in questions {
            match self.ask(question) {
                Ok(answer) => answers.push(answer),
                Err(Stop::Ask(question)) => open.push(question),
                Err(stop) => return Err(stop),
            }
        }
        if open.is_empty() { Ok(answers) } else { Err(Stop::AskAll(open)) }
    }

    /// What the last plan for this key left in [`Plan::memory`](crate::Plan). Gone after a restart.
    fn memory(&self) -> &Value {
        &Value::Null
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Question {
    /// A list is answered with the items of all its pages.
    Get(String),
    /// Like `Get`, for the metadata of the objects only.
    Metadata(String),
    /// As an access review.
    Post(String, Value),
}

impl Question {
    pub fn object(resource: &Resource, namespace: &str, name: &str) -> Self {
        Self::Get(resource.path(namespace, name))
    }

    /// Of all namespaces if `namespace` is empty.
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

/// Why there is no plan yet.
#[derive(Debug)]
pub enum Stop {
    Ask(Question),
    AskAll(Vec<Question>),
    /// Tried again later, and later each time.
    Retry(String),
}

/// A cache, and which keys a change in it concerns.
pub struct Watch {
    pub resource: Resource,
    pub keys: Box<dyn Fn(&Change, &dyn View) -> Vec<Key> + Send + Sync>,
}

impl Watch {
    pub fn new(resource: &Resource, keys: impl Fn(&Change, &dyn View) -> Vec<Key> + Send + Sync + 'static) -> Self {
        Self { resource: resource.clone(), keys: Box::new(keys) }
    }

    /// A key for each object.
    pub fn each(resource: &Resource) -> Self {
        Self::new(resource, |change, _| vec![change.key()])
    }

    /// Read, but its changes concern nobody.
    pub fn silent(resource: &Resource) -> Self {
        Self::new(resource, |_, _| Vec::new())
    }

    /// The namespaces of this resource's objects that have a fixed name, or the namespaces themselves.
    pub fn namespaces_of(resource: &Resource, name: &'static str) -> Self {
        Self::new(resource, move |change, _| {
            let key = change.key();
            if key.name == name { vec![Key::new("", key.namespace)] } else { Vec::new() }
        })
    }

    /// The controllers of this kind that own the object, before and after the change.
    pub fn owned(resource: &Resource, kind: &'static str) -> Self {
        Self::new(resource, move |change, _| owners(change, kind))
    }
}

/// The keys of the controllers of this kind, before and after.
pub fn owners(change: &Change, kind: &str) -> Vec<Key> {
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

/// An index: an object's controller by its uid; objects without one under `orphans/<namespace>`.
pub fn by_controller(object: &Object) -> Vec<String> {
    match object.controller() {
        Some(owner) => vec![owner.text("/uid").to_owned()],
        None => vec![format!("orphans/{}", object.namespace())],
    }
}

/// The caches that all controllers share, with the indexes they asked for.
pub struct Indexes {
    caches: Arc<Caches>,
    indexes: Mutex<HashMap<(Resource, usize), Index>>,
}

impl Indexes {
    pub fn new(caches: Arc<Caches>) -> Self {
        Self { caches, indexes: Mutex::default() }
    }

    pub fn cache(&self, resource: &Resource) -> Arc<Cache> {
        self.caches.of(resource)
    }
}

impl View for Indexes {
    fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.cache(resource).get(namespace, name)
    }

    fn list(&self, resource: &Resource, namespace: &str) -> Vec<Arc<Object>> {
        self.cache(resource).list(namespace)
    }

    fn find(&self, resource: &Resource, keys: fn(&Object) -> Vec<String>, key: &str) -> Vec<Arc<Object>> {
        // Equal functions at two addresses only cost a second index.
        let id = (resource.clone(), keys as usize);
        let index = self.indexes.lock().entry(id).or_insert_with(|| self.cache(resource).index(keys)).clone();
        index.get(key)
    }

    fn ask(&self, question: Question) -> Result<Arc<Result<Value, Error>>, Stop> {
        Err(Stop::Ask(question))
    }
}

/// The caches and the answers so far.
pub struct Answered<'a> {
    pub indexes: &'a Indexes,
    pub answers: HashMap<Question, Arc<Result<Value, Error>>>,
    pub memory: Value,
}

impl View for Answered<'_> {
    fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.indexes.get(resource, namespace, name)
    }

    fn list(&self, resource: &Resource, namespace: &str) -> Vec<Arc<Object>> {
        self.indexes.list(resource, namespace)
    }

    fn find(&self, resource: &Resource, keys: fn(&Object) -> Vec<String>, key: &str) -> Vec<Arc<Object>> {
        self.indexes.find(resource, keys, key)
    }

    fn ask(&self, question: Question) -> Result<Arc<Result<Value, Error>>, Stop> {
        self.answers.get(&question).cloned().ok_or(Stop::Ask(question))
    }

    fn memory(&self) -> &Value {
        &self.memory
    }
}

//! What a controller wants done, as data.

use std::{sync::Arc, time::Duration};

use api_client::{DeleteOptions, Key, Kind, Patch, Resource};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::Counter;

/// Steps in their order; the first that fails ends them, unless it is a [`Step::Try`]. Then `then`, in any case.
#[derive(Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Writes that depend on how the steps went. All are tried, in order.
    pub then: Option<Then>,
    pub events: Vec<Event>,
    /// Plan again after this time, also if nothing changes.
    pub again: Option<Duration>,
    /// Something went wrong that a later try may mend; the writes are still made.
    pub error: Option<String>,
    /// For the next plan, where it must know what no object says. Nothing may depend on it but when things happen.
    pub memory: Value,
}

pub type Then = Box<dyn FnOnce(&Outcome) -> Vec<Write> + Send>;

pub enum Step {
    One(Write),
    /// In batches of 1, 2, 4, 8…, so that what fails for all is not tried for all.
    Slowly(Vec<Write>),
    /// At once; all are tried.
    Together(Vec<Write>),
    /// Like `Together` for sequences of writes: a failure skips the rest of its own sequence only.
    Chains(Vec<Vec<Write>>),
    /// Like `Slowly` for sequences of writes.
    SlowChains(Vec<Vec<Write>>),
    /// Steps that the later ones do not depend on: a failure ends only these. The key is still retried.
    Try(Vec<Step>),
}

/// How the steps went.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub created: usize,
    pub deleted: usize,
    /// Whether a write failed.
    pub failed: bool,
    /// The API server's words about the first write that failed. What only was done or changed by others in the
    /// meantime has none: the next plan sees it.
    pub error: Option<String>,
}

pub struct Write {
    pub resource: Resource,
    pub action: Action,
    /// Told when it is written, with the name behind its text if the API server made one.
    pub done: Vec<Event>,
    /// Told with the error's text behind its own.
    pub failed: Option<Event>,
    /// Counted when it is written: by these labels, so many.
    pub counts: Vec<(Counter, Vec<String>, u64)>,
}

pub enum Action {
    Create(Object),
    /// With the resource version it was read at.
    Update(Object),
    UpdateStatus(Object),
    /// As `finalize`, `approval`, `scale`.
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
    /// Nothing to do.
    pub fn none() -> Self {
        Self::default()
    }

    pub fn write(&mut self, write: Write) {
        self.steps.push(Step::One(write));
    }

    /// Adds a step whose failure does not stop the later ones.
    pub fn attempt(&mut self, step: Step) {
        self.steps.push(Step::Try(vec![step]));
    }

    /// Adds a step that also runs if an earlier one failed.
    pub fn regardless(&mut self, step: Step) {
        self.steps = vec![Step::Try(std::mem::take(&mut self.steps)), step];
    }

    /// The earliest time wins.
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

    /// The patch carries the object's uid, so it cannot hit a successor with the same name.
    pub fn patch(resource: &Resource, object: &Object, patch: Patch) -> Self {
        Self::new(resource, Action::Patch(Key::of(object), with_uid(patch, object.uid())))
    }

    /// Like [`Write::patch`], for the status.
    pub fn patch_status(resource: &Resource, object: &Object, patch: Patch) -> Self {
        Self::new(resource, Action::PatchStatus(Key::of(object), with_uid(patch, object.uid())))
    }

    /// Only this very object, not a later one of its name.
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

    /// The object that it is about.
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

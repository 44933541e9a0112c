//! The result of one sync of a key, as data.

use std::{any::Any, sync::Arc, time::Duration};

use api_client::{BoxError, Error, Key, Kind};
use api_types::{ApiObject, core::ObjectReference};

use super::{Write, read::Request};

pub type Planned = Result<Plan, Stop>;
pub(super) type State = Arc<dyn Any + Send + Sync>;
type Then = Box<dyn FnOnce(&Outcome) -> Vec<Write> + Send>;

/// Why there is no plan yet.
#[derive(Debug)]
pub enum Stop {
    /// The plan needs the responses to these live reads.
    Read(Vec<Request>),
    /// The key is retried with backoff.
    Retry(BoxError),
}

impl Stop {
    pub fn retry(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Retry(Box::new(error))
    }
}

impl From<Arc<Error>> for Stop {
    fn from(error: Arc<Error>) -> Self {
        Self::retry(error)
    }
}

#[derive(Default)]
pub struct Plan {
    /// The steps run in order. The first failure ends them, unless it is inside a [`Step::Try`].
    pub steps: Vec<Step>,
    /// Computes writes from the outcome of the steps, typically a status update. All of them are sent, in order.
    pub then: Option<Then>,
    pub events: Vec<Event>,
    /// The key is synced again after this time, even if nothing changes.
    pub requeue_after: Option<Duration>,
    /// Other keys to queue. An event that affects many keys queues one whose plan lists them, so that it is throttled.
    pub enqueue: Vec<Key>,
    /// The writes are still sent, and then the key is retried with backoff.
    pub error: Option<BoxError>,
    /// What the next plan for this key gets from [`View::state`](super::View::state). A restart loses it, so only
    /// timing may depend on it.
    pub state: Option<State>,
}

pub enum Step {
    One(Write),
    /// Batches of 1, 2, 4, 8… writes, as upstream's `slowStartBatch`: an error that all would get stops them early.
    SlowStart(Vec<Write>),
    /// All writes are sent concurrently.
    Parallel(Vec<Write>),
    /// Like `Parallel` for sequences of writes. A failure skips only the rest of its own sequence.
    ParallelChains(Vec<Vec<Write>>),
    /// Like `SlowStart` for sequences of writes.
    SlowStartChains(Vec<Vec<Write>>),
    /// Steps that the later ones do not depend on: a failure ends only these. The key is still retried.
    Try(Vec<Step>),
}

/// The result of a plan's steps.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub created: usize,
    pub deleted: usize,
    /// Whether any write failed.
    pub failed: bool,
    /// The first error that is worth reporting in a status. Conflicts are not: the next plan sees the newer object.
    pub error: Option<Arc<Error>>,
}

#[derive(Clone, Debug)]
pub struct Event {
    pub regarding: ObjectReference,
    pub kind: Kind,
    pub reason: &'static str,
    pub message: String,
}

impl Event {
    pub fn normal(regarding: &dyn ApiObject, reason: &'static str, message: impl Into<String>) -> Self {
        Self { regarding: regarding.object_reference(), kind: Kind::Normal, reason, message: message.into() }
    }

    pub fn warning(regarding: &dyn ApiObject, reason: &'static str, message: impl Into<String>) -> Self {
        Self { kind: Kind::Warning, ..Self::normal(regarding, reason, message) }
    }
}

impl Plan {
    /// Nothing to do.
    pub fn none() -> Self {
        Self::default()
    }

    pub(crate) fn enqueuing(keys: Vec<Key>) -> Self {
        Self { enqueue: keys, ..Self::default() }
    }

    pub fn write(&mut self, write: Write) {
        self.steps.push(Step::One(write));
    }

    /// Adds a step whose failure does not stop the later ones.
    pub fn attempt(&mut self, step: Step) {
        self.steps.push(Step::Try(vec![step]));
    }

    /// Adds a step that also runs if an earlier one failed.
    pub(crate) fn regardless(&mut self, step: Step) {
        self.steps = vec![Step::Try(std::mem::take(&mut self.steps)), step];
    }

    pub fn then(&mut self, writes: impl FnOnce(&Outcome) -> Vec<Write> + Send + 'static) {
        self.then = Some(Box::new(writes));
    }

    /// The shortest delay wins.
    pub(crate) fn requeue_after(&mut self, delay: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(delay, |earlier| earlier.min(delay)));
    }

    pub fn fail(&mut self, error: impl std::error::Error + Send + Sync + 'static) {
        self.error = Some(Box::new(error));
    }

    pub fn set_state(&mut self, state: impl Send + Sync + 'static) {
        self.state = Some(Arc::new(state));
    }
}

impl From<Step> for Plan {
    fn from(step: Step) -> Self {
        Self { steps: vec![step], ..Self::default() }
    }
}

impl From<Write> for Plan {
    fn from(write: Write) -> Self {
        Step::One(write).into()
    }
}

//! The state of one simulation. Every write to the store passes through [`World::commit`].

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use client::mvccpb::Event;
use parking_lot::Mutex;
use schema::ObjectExt;
use testkit_api::store::{Store, changed};
use tokio::sync::watch;

use crate::{
    actors::USER,
    disturbances::Disturbances,
    expectation::Expectation,
    host,
    in_flight::InFlight,
    invariants::{self, History},
    machine::Machine,
    objects::{Change, Objects},
    processes::ControlPlane,
    requests::Requests,
    schedule::Schedule,
};

/// Whether the run is printed line by line.
pub static IS_TOLD: AtomicBool = AtomicBool::new(false);

pub fn tell(line: impl Display) {
    if IS_TOLD.load(Relaxed) {
        println!("{:9.3} {line}", host::elapsed().as_secs_f64());
    }
}

/// Everything runs on one thread. The locks only satisfy `Send`, and none is held across an await.
#[derive(Default)]
pub struct World {
    pub store: Mutex<Store>,
    /// The store's revision.
    pub revision: watch::Sender<i64>,
    pub objects: Mutex<Objects>,
    pub history: Mutex<History>,
    pub trace: Mutex<Trace>,
    pub in_flight: Mutex<InFlight>,
    pub control_plane: ControlPlane,
    pub machines: Mutex<BTreeMap<String, Machine>>,
    /// The nodes that probe the others.
    pub servers: watch::Sender<BTreeSet<String>>,
    pub schedule: Mutex<Schedule>,
    pub disturbances: Mutex<Disturbances>,
    pub requests: Mutex<Requests>,
    /// What the scene expects after each write.
    pub kept: Mutex<Vec<Expectation>>,
    /// The first violation.
    pub failure: watch::Sender<Option<String>>,
}

/// A summary of the writes so far.
#[derive(Default)]
pub struct Trace {
    /// A hash of the time, key and value of each write.
    pub digest: DefaultHasher,
    /// The number of writes to objects other than Events and Leases.
    pub writes: usize,
    pub last_write: Duration,
    /// A restore goes back no further, so that it undoes nothing that the scene has done or seen.
    pub oldest_backup: i64,
}

impl World {
    pub fn fail(&self, violation: impl Display) {
        if self.failure.borrow().is_none() {
            self.failure.send_replace(Some(format!("at {:.3} s: {violation}", host::elapsed().as_secs_f64())));
        }
    }

    /// Changes the store, checks the invariants, and starts the faults that are due.
    pub fn commit<T>(&self, write: impl FnOnce(&mut Store) -> T) -> T {
        let mut store = self.store.lock();
        let before = store.log.len();
        let result = write(&mut store);
        let events = store.log[before..].to_vec();
        drop(store);
        events.iter().for_each(|event| self.observe(event));
        result
    }

    fn observe(&self, event: &Event) {
        let kv = changed(event);
        self.revision.send_replace(kv.mod_revision);
        let mut objects = self.objects.lock();
        let mut trace = self.trace.lock();
        (host::elapsed(), &kv.key).hash(&mut trace.digest);
        let Some(change) = objects.apply(kv) else { return };
        if let Err(error) = self.kept.lock().iter().try_for_each(|expectation| expectation.check(&objects)) {
            self.fail(format_args!("no longer true: {error}"));
        }
        if change.resource == "events" {
            return;
        }
        // The cryptography library gets its randomness from the kernel itself, so keys and signatures differ.
        if !matches!(&*change.resource, "secrets" | "certificatesigningrequests") {
            trace.digest.write(&kv.value);
        }
        let is_touch = event.prev_kv.as_ref().is_some_and(|old| old.value == kv.value);
        if change.resource == "leases" || is_touch {
            return;
        }
        let in_flight = self.in_flight.lock();
        if in_flight.has(USER) {
            trace.oldest_backup = kv.mod_revision;
        }
        let author = in_flight.author(&change);
        let what = describe(&change);
        if IS_TOLD.load(Relaxed) {
            tell(format_args!("{} {}: {what} {}", kv.mod_revision, author.name, difference(&change)));
        }
        if let Err(violation) = invariants::check(&change, &author, &objects, &mut self.history.lock()) {
            self.fail(format_args!("{} {what}: {violation}", author.name));
        }
        (trace.writes, trace.last_write) = (trace.writes + 1, host::elapsed());
        self.schedule.lock().start_due(trace.writes);
    }

    /// Restores the store from a backup at a random revision.
    pub fn restore(&self) {
        let mut store = self.store.lock();
        let mut trace = self.trace.lock();
        let revision = rand::random_range(trace.oldest_backup..=store.revision);
        tell(format_args!("the store goes back from revision {} to {revision}", store.revision));
        store.restore(revision);
        trace.oldest_backup = store.revision;
        let mut objects = Objects::default();
        for kv in store.read(&Bytes::new(), &Bytes::from_static(&[0]), store.revision) {
            objects.apply(kv);
        }
        *self.objects.lock() = objects;
        self.revision.send_replace(store.revision);
    }

    /// Returns when `is_done`, which is asked again after each write.
    pub async fn until(&self, mut is_done: impl FnMut(&Objects) -> bool) {
        let mut revisions = self.revision.subscribe();
        while !is_done(&self.objects.lock()) {
            revisions.changed().await.expect("the world has the sender");
        }
    }
}

fn describe(change: &Change) -> String {
    let verb = match (&change.old, &change.new) {
        (None, _) => "creates",
        (_, None) => "removes",
        _ if change.begins_deletion() => "deletes",
        _ => "updates",
    };
    let object = change.object();
    let separator = if object.namespace().is_empty() { "" } else { "/" };
    format!("{verb} {} {}{separator}{}", change.resource, object.namespace(), object.name())
}

/// The fields that an update changes, with their new values.
fn difference(change: &Change) -> String {
    let (Some(old), Some(new)) = (&change.old, &change.new) else { return String::new() };
    let mut changed = Vec::new();
    for part in ["metadata", "spec", "status"] {
        let fields = [old, new].map(|object| object[part].as_object().into_iter().flat_map(|fields| fields.keys()));
        let fields: BTreeSet<_> = fields.into_iter().flatten().collect();
        let differing = fields.into_iter().filter(|field| old[part][field] != new[part][field]);
        let shown = differing.filter(|field| *field != "resourceVersion");
        changed.extend(shown.map(|field| format!("{part}.{field}={}", new[part][field])));
    }
    changed.join(" ")
}

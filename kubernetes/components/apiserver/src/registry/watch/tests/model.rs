//! Random interleavings of a dispatcher and its readers, checked against the list of all changes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Poll, Wake, Waker},
    time::Duration,
};

use client::mvccpb::{self, KeyValue, event::EventType};
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::time::Instant;

use super::{
    super::{
        Event, Kind, Topic,
        dispatch::{Behind, Dispatcher, ReaderId},
        log::{Batch, Entry, Log},
    },
    Change, PREFIX, Scope, identity, value,
};
use crate::storage::Projection;

#[derive(Default)]
pub struct Wakes(pub AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Relaxed);
    }
}

fn entry(change: &Change) -> Entry {
    let kv = |node: Option<&str>| KeyValue {
        key: change.key().into(),
        value: node.map(value).unwrap_or_default().into(),
        mod_revision: change.revision,
        ..KeyValue::default()
    };
    let kind = if change.new.is_some() { EventType::Put } else { EventType::Delete };
    let prev_kv = change.old.map(|old| kv(Some(old)));
    let event = Arc::new(Event::from(mvccpb::Event { r#type: kind.into(), kv: Some(kv(change.new)), prev_kv }));
    Entry { revision: change.revision, topics: Topic::of(&event, PREFIX, true), received: Instant::now(), event }
}

struct Reader {
    id: ReaderId,
    scope: Scope,
    start: i64,
    revision: i64,
    seen: Vec<(i64, String)>,
    /// Set while the reader waits. Like a task, it is then polled only after a wake-up.
    waiting: Option<Arc<Wakes>>,
}

impl Reader {
    fn is_asleep(&self) -> bool {
        self.waiting.as_ref().is_some_and(|wakes| wakes.0.load(Relaxed) == 0)
    }
}

struct World {
    rng: StdRng,
    changes: Vec<Change>,
    entries: Vec<Entry>,
    /// The store's revision.
    newest: i64,
    dispatcher: Dispatcher,
    readers: Vec<Reader>,
}

impl World {
    fn batch(&self, after: i64, revision: i64) -> Batch {
        let entries = self.entries.iter().filter(|entry| after < entry.revision && entry.revision <= revision);
        Batch { entries: entries.map(|entry| Entry { event: entry.event.clone(), ..*entry }).collect(), revision }
    }

    fn write(&mut self) {
        self.newest += self.rng.random_range(1..3);
        let changes = Change::transaction(&mut self.rng, &self.changes, self.newest);
        self.entries.extend(changes.iter().map(entry));
        self.changes.extend(changes);
    }

    /// Gives the hub the changes up to `revision`. Exactly the readers that they concern must wake up.
    fn deliver(&mut self, revision: i64) {
        let before = self.dispatcher.log.reached();
        let asleep: Vec<&Reader> = self.readers.iter().filter(|reader| reader.is_asleep()).collect();
        let batch = self.batch(before, revision);
        let wakers = self.dispatcher.append(batch);
        wakers.of_all.into_iter().chain(wakers.of_others).for_each(Waker::wake);
        for reader in asleep {
            let is_concerned = matches!(reader.scope, Scope::Progress) && revision > before
                || !reader.scope.expected(&self.changes, before, revision).is_empty();
            assert_eq!(!reader.is_asleep(), is_concerned, "{:?} from {before} to {revision}", reader.scope);
        }
    }

    fn poll(&mut self, at: usize) {
        let reader = &mut self.readers[at];
        let wakes = Arc::<Wakes>::default();
        if reader.is_asleep() {
            return;
        }
        reader.waiting = None;
        let events = match self.dispatcher.poll(reader.id, &mut reader.revision, &wakes.clone().into()) {
            Poll::Pending => return reader.waiting = Some(wakes),
            Poll::Ready(Ok(events)) => events,
            Poll::Ready(Err(Behind(floor))) => {
                // A segment of history may end before the floor, or be ahead of the hub.
                let after = reader.revision;
                let topic = reader.id.topic;
                assert!(after < floor);
                let mut segment = Log::after(after);
                let upto = self.rng.random_range(after + 1..=self.newest);
                segment.append(self.batch(after, upto));
                segment.read(topic, &mut self.readers[at].revision)
            }
        };
        self.readers[at].seen.extend(events.iter().map(|event| identity(event)));
        self.check(at);
    }

    fn check(&self, at: usize) {
        let Reader { scope, start, revision, seen, .. } = &self.readers[at];
        assert_eq!(*seen, scope.expected(&self.changes, *start, *revision), "{scope:?} after {start}");
    }

    fn step(&mut self) {
        let reached = self.dispatcher.log.reached();
        let at = self.rng.random_range(0..self.readers.len().max(1));
        let ahead = self.rng.random_range(reached..=self.newest);
        match self.rng.random_range(0..200) {
            0 => (0..100).for_each(|_| self.write()),
            1..4 => self.dispatcher.restart(ahead).into_iter().for_each(Waker::wake),
            4..40 => self.write(),
            40..45 => self.newest += 1,
            45..80 => self.deliver(ahead),
            80..90 => self.dispatcher.log.trim(self.rng.random_range(0..20_000), |_| false),
            90..100 => {
                let scope = Scope::random(&mut self.rng);
                let start = self.rng.random_range(0..self.newest + 3);
                let id = self.dispatcher.add(scope.topic());
                self.readers.push(Reader { id, scope, start, revision: start, seen: Vec::new(), waiting: None });
            }
            _ if self.readers.is_empty() => {}
            100..105 => self.dispatcher.remove(self.readers.swap_remove(at).id),
            105..125 => {
                // A bookmark.
                let reader = &mut self.readers[at];
                self.dispatcher.advance(reader.id, &mut reader.revision);
                self.check(at);
            }
            _ => self.poll(at),
        }
    }
}

#[test]
fn each_reader_gets_exactly_its_events_and_wakes_only_for_them() {
    for seed in 0..100 {
        println!("seed {seed}");
        let (changes, entries, dispatcher, readers) = Default::default();
        let mut world = World { rng: StdRng::seed_from_u64(seed), changes, entries, newest: 1, dispatcher, readers };
        (0..300).for_each(|_| world.step());
        world.deliver(world.newest);
        for at in 0..world.readers.len() {
            while !world.readers[at].is_asleep() {
                world.poll(at);
            }
            let reader = &mut world.readers[at];
            world.dispatcher.advance(reader.id, &mut reader.revision);
            assert_eq!(reader.revision, world.newest.max(reader.start));
            world.check(at);
        }
    }
}

#[test]
fn old_events_lose_their_frames_also_after_evictions() {
    let pod = |revision| entry(&Change { revision, namespace: "a", name: "a", old: None, new: Some("n") });
    let mut log = Log::after(0);
    let start = Instant::now();
    let at = |revision: i64| start + Duration::from_secs(revision.unsigned_abs());
    let entries: Vec<Entry> = (1..=6).map(|revision| Entry { received: at(revision), ..pod(revision) }).collect();
    let events: Vec<Arc<Event>> = entries.iter().map(|entry| entry.event.clone()).collect();
    log.append(Batch { entries, revision: 6 });
    events.iter().for_each(|event| drop(event.encoded(0, Kind::Added, || Some("frame".into()))));
    log.clear_caches(|received| received <= at(2));
    log.trim(usize::MAX, |received| received <= at(3));
    log.clear_caches(|received| received <= at(5));
    let has_frame = events[3..].iter().map(|event| event.encoded(0, Kind::Added, || None).is_some());
    assert_eq!(has_frame.collect::<Vec<bool>>(), [false, false, true]);
}

#[test]
fn all_selectors_share_one_decoded_copy_of_an_event() {
    let kv = KeyValue { value: r#"{"a":1,"b":2,"c":3}"#.into(), ..KeyValue::default() };
    let event = Event::from(mvccpb::Event { kv: Some(kv), ..mvccpb::Event::default() });
    for (pointer, decoded) in [("/a", r#"{"a":1}"#), ("/b", r#"{"a":1,"b":2}"#), ("/a", r#"{"a":1,"b":2}"#)] {
        let decoded: serde_json::Value = serde_json::from_str(decoded).unwrap();
        let kind = event.kind_for_filter(&Arc::new(Projection::of([pointer])), |part| *part == decoded);
        assert_eq!(kind, Some(Kind::Added), "{pointer}");
    }
}

#[test]
fn large_events_are_read_in_small_batches() {
    let entries = (1..=5).map(|revision| {
        let kv = KeyValue { value: vec![b' '; 300_000].into(), mod_revision: revision, ..KeyValue::default() };
        let event = Arc::new(Event::from(mvccpb::Event { kv: Some(kv), ..mvccpb::Event::default() }));
        Entry { revision, topics: [Topic::ALL; 5], received: Instant::now(), event }
    });
    let mut log = Log::after(0);
    let mut revision = 0;
    log.append(Batch { entries: entries.collect(), revision: 9 });
    let batches = [(); 3].map(|()| (log.read(Topic::ALL, &mut revision).len(), revision));
    assert_eq!(batches, [(2, 2), (2, 4), (1, 9)]);
}

#[test]
fn a_buffer_is_needed_while_a_reader_lags_or_many_may_resume() {
    let mut dispatcher = Dispatcher::default();
    let read_all = |dispatcher: &mut Dispatcher, id: ReaderId| drop(dispatcher.poll(id, &mut 0, Waker::noop()));
    let id = dispatcher.add(Topic::ALL);
    let change = Change { revision: 1, namespace: "a", name: "a", old: None, new: Some("n") };
    drop(dispatcher.append(Batch { entries: vec![entry(&change)], revision: 1 }));
    assert!(!dispatcher.is_read_by_few());
    read_all(&mut dispatcher, id);
    assert!(dispatcher.is_read_by_few());
    for _ in 0..16 {
        let id = dispatcher.add(Topic::ALL);
        read_all(&mut dispatcher, id);
    }
    assert!(!dispatcher.is_read_by_few());
}

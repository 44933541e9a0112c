//! Prepares the history of the ConfigMaps for `jepsen`'s checkers, and runs them.

use std::collections::HashSet;

use anyhow::Result;
use jepsen::check::{
    history::{
        Answer, Blob, Entry, Event, Failure, History, KeyValue, Keys, Operation, Outcome, Range, Request, TxnOp,
        WatchSeen,
    },
    ledger, linearizability,
    store::Store,
    verdict::Verdict,
    watch,
};

use crate::{
    witness::Change,
    workload::{
        NAMESPACE,
        objects::{NAMES, PREFIX, key_value, read},
    },
};

/// Every version of the ConfigMaps.
pub fn truth(changes: &[Change]) -> Store {
    let directory = format!("/registry/configmaps/{NAMESPACE}/");
    let mut truth = Store::default();
    for change in changes {
        let Some(name) = change.key.strip_prefix(&directory).filter(|name| name.starts_with(PREFIX)) else { continue };
        let kv = change.object.as_ref().map(|object| KeyValue {
            create_revision: change.create_revision,
            mod_revision: change.revision,
            version: change.version,
            ..key_value(object)
        });
        truth.witness(change.revision, name.into(), kv);
    }
    truth
}

/// Adds what the API does not show to each object in the history: its version in the store, and when it was created.
pub fn complete(recorded: &History, truth: &Store) -> History {
    let stored = |kv: &KeyValue| truth.written_at(&kv.key, kv.mod_revision).flatten();
    let add = |kv: &mut KeyValue| {
        if let Some(stored) = stored(kv) {
            (kv.create_revision, kv.version) = (stored.create_revision, stored.version);
        }
    };
    let mut history = History::default();
    for mut entry in recorded.entries().iter().cloned() {
        match &mut entry.event {
            Event::Ok(response) => {
                if let Answer::Range { kvs, .. } = &mut response.answer {
                    kvs.iter_mut().for_each(add);
                }
            }
            Event::Watch(note) => {
                if let WatchSeen::Events { events, .. } = &mut note.seen {
                    // An event of the wrong type, ADDED or MODIFIED, stays as it is and is then rejected.
                    for event in events.iter_mut() {
                        if stored(&event.kv).is_some_and(|stored| (stored.version == 1) == event.is_create()) {
                            add(&mut event.kv);
                        }
                    }
                }
            }
            _ => {}
        }
        history.push(entry);
    }
    history
}

pub fn durability(history: &History, truth: &Store) -> Result<Verdict> {
    ledger::check(history, truth)
}

pub fn watches(history: &History, truth: &Store) -> Verdict {
    watch::check(history, truth, Some(truth.revision()))
}

/// Each object has a linearizable history, and each list shows all objects as they were at its resource version.
pub fn linearizability(history: &History, truth: &Store) -> Result<Verdict> {
    let operations = history.operations()?;
    let mut verdict = Verdict::default();
    for operation in &operations {
        let (Request::Range(range), Some(response)) = (&operation.request, operation.response()) else { continue };
        if !range.keys.is_one() {
            verdict.count("lists", 1);
            let expected = truth.read_at(range, response.header.revision);
            if expected != response.answer {
                verdict.found(
                    "torn list",
                    [operation.invoked],
                    format!("{response:?}, but the store had {expected:?}"),
                );
            }
        }
    }
    let single = by_object(history, &operations, truth);
    let mut watched = History::default();
    let notes = history.entries().iter().filter(|entry| matches!(entry.event, Event::Watch(_)));
    notes.for_each(|entry| watched.push(entry.clone()));
    Ok(verdict.and(linearizability::check_keys_within(&single, &watched, &Store::default())?))
}

/// The operations, each on one object: a list becomes a read of each. A write without an answer that never reached the
/// store becomes a failure, which spares the search from trying it in every place.
fn by_object(history: &History, operations: &[Operation], truth: &Store) -> History {
    let values: HashSet<&Blob> =
        truth.written(0..=truth.revision()).filter_map(|(_, _, kv)| Some(&kv?.value)).collect();
    let mut parts: Vec<(usize, u64, Event)> = Vec::new();
    let mut process = 0;
    let mut add = |operation: &Operation, request: Request, end: Option<(usize, Event)>| {
        process += 1;
        parts.push((operation.invoked, process, Event::Invoke(request)));
        parts.extend(end.map(|(entry, event)| (entry, process, event)));
    };
    for operation in operations {
        match (&operation.request, &operation.outcome) {
            (Request::Range(range), Outcome::Ok { ended, response, .. }) if !range.keys.is_one() => {
                let Answer::Range { kvs, .. } = &response.answer else { continue };
                for name in NAMES {
                    let own = kvs.iter().filter(|kv| *kv.key == *name.as_bytes()).cloned().collect();
                    let request = Request::Range(Range { keys: Keys::one(name), ..Range::default() });
                    add(operation, request, Some((*ended, Event::Ok(read(response.header.revision, own)))));
                }
            }
            (request @ (Request::Range(_) | Request::Txn(_)), Outcome::Ok { ended, response, .. }) => {
                add(operation, request.clone(), Some((*ended, Event::Ok(response.clone()))));
            }
            (request @ Request::Txn(txn), Outcome::Unknown { .. }) => {
                let is_absent = matches!(&txn.success[..], [TxnOp::Put(put)] if !values.contains(&put.value));
                let failure = Event::Fail(Failure { error: "not in the store".to_owned() });
                add(operation, request.clone(), is_absent.then_some((operation.invoked, failure)));
            }
            _ => {}
        }
    }
    parts.sort_by_key(|(entry, _, _)| *entry);
    let mut single = History::default();
    for (entry, process, event) in parts {
        let Entry { time_ns, node, .. } = &history.entries()[entry];
        single.push(Entry { time_ns: *time_ns, process, node: node.clone(), event });
    }
    single
}

//! A store event, shared by all watchers.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use client::mvccpb;
use parking_lot::Mutex;
use schema::Object;

use super::node_of;
use crate::storage::Projection;

/// An estimate of the memory that a buffered event needs beside its values.
const OVERHEAD_BYTES: usize = 1024;

/// The type of a watch event. It depends on the watcher: an object that starts to match its selector is `Added`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    Added,
    Modified,
    Deleted,
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Added => "ADDED",
            Kind::Modified => "MODIFIED",
            Kind::Deleted => "DELETED",
        }
    }
}

/// A change of one key.
#[derive(Debug)]
pub struct Event {
    pub key: Bytes,
    pub revision: i64,
    /// The new value; `None` for a delete.
    pub new: Option<Bytes>,
    /// The previous value; `None` for a create.
    pub old: Option<Bytes>,
    /// The `spec.nodeName` of the new and the old value.
    nodes: OnceLock<[Option<Box<str>>; 2]>,
    /// The fields of the new and the old value that selectors have read. All watchers share one copy, because each could
    /// name another combination of fields.
    selected: Mutex<Option<Box<Selected>>>,
    /// The encoded frames by format and event type, shared among watchers.
    encoded: Mutex<Vec<(u64, Kind, SharedFrame)>>,
}

#[derive(Debug)]
struct Selected {
    fields: Arc<Projection>,
    parts: [Option<Object>; 2],
}

/// Only the watchers of one format wait while it is encoded, which may happen on a thread of the pool.
type SharedFrame = Arc<OnceLock<Option<Bytes>>>;

impl From<mvccpb::Event> for Event {
    fn from(event: mvccpb::Event) -> Event {
        let is_put = event.r#type() == mvccpb::event::EventType::Put;
        let kv = event.kv.unwrap_or_default();
        Event {
            key: kv.key,
            revision: kv.mod_revision,
            new: is_put.then_some(kv.value),
            old: event.prev_kv.map(|old| old.value),
            nodes: OnceLock::new(),
            selected: Mutex::default(),
            encoded: Mutex::default(),
        }
    }
}

impl Event {
    pub fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.new.as_ref().map_or(0, Bytes::len) + self.old.as_ref().map_or(0, Bytes::len)
    }

    /// The `spec.nodeName` of the new and of the old value, where there is such a value.
    pub fn nodes(&self) -> [Option<&str>; 2] {
        let nodes = self.nodes.get_or_init(|| [&self.new, &self.old].map(|value| value.as_deref().map(node_of)));
        nodes.each_ref().map(Option::as_deref)
    }

    /// The event type for a watcher whose filter `matches` reads `fields`; `None` if neither object matches.
    pub(crate) fn kind_for_filter(&self, fields: &Arc<Projection>, matches: impl Fn(&Object) -> bool) -> Option<Kind> {
        let mut selected = self.selected.lock();
        let mut fields = fields.clone();
        if let Some(narrower) = selected.take_if(|known| !known.fields.contains(&fields)) {
            Arc::make_mut(&mut fields).merge(&narrower.fields);
        }
        let selected = selected.get_or_insert_with(|| {
            let parts = [&self.new, &self.old].map(|value| fields.read(value.as_ref()?));
            Box::new(Selected { fields, parts })
        });
        // A value that cannot be read matches, so that it does not look deleted.
        let [is_in, was_in] = selected.parts.each_ref().map(|object| object.as_ref().is_none_or(&matches));
        kind(is_in && self.new.is_some(), was_in && self.old.is_some())
    }

    /// The event type for a watcher without a filter.
    pub(crate) fn kind_unfiltered(&self) -> Option<Kind> {
        kind(self.new.is_some(), self.old.is_some())
    }

    /// The value that is sent for an event of this type.
    pub fn value(&self, kind: Kind) -> Option<&Bytes> {
        if kind == Kind::Deleted { self.old.as_ref() } else { self.new.as_ref() }
    }

    /// Returns the frame for the format ID `form`. `encode` runs only if it is not cached yet.
    pub fn encoded(&self, form: u64, kind: Kind, encode: impl FnOnce() -> Option<Bytes>) -> Option<Bytes> {
        let frame = {
            let mut encoded = self.encoded.lock();
            let at = encoded.iter().position(|(known, of, _)| (*known, *of) == (form, kind)).unwrap_or_else(|| {
                encoded.push((form, kind, SharedFrame::default()));
                encoded.len() - 1
            });
            encoded[at].2.clone()
        };
        frame.get_or_init(encode).clone()
    }

    /// Drops the cached frames and fields, unless they are locked. A late watcher computes them again.
    pub(crate) fn clear_caches(&self) {
        drop(self.encoded.try_lock().map(|mut frames| std::mem::take(&mut *frames)));
        drop(self.selected.try_lock().map(|mut fields| std::mem::take(&mut *fields)));
    }
}

fn kind(is_in: bool, was_in: bool) -> Option<Kind> {
    match (is_in, was_in) {
        (true, false) => Some(Kind::Added),
        (true, true) => Some(Kind::Modified),
        (false, true) => Some(Kind::Deleted),
        (false, false) => None,
    }
}

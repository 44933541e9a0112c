//! Reads the past from backups without making a member: the versions of one key, or the whole state at a revision. Both
//! unpack a full backup into a scratch directory. The log is replayed there, unless [`Writes`] can tell the versions.

use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use proto::{
    etcdserverpb::RangeRequest,
    mvccpb::{KeyValue, event::EventType},
};
use storage::{Change, Observer, Store};

use super::{
    At as _, BackupError, Time,
    catalog::{Base, Chain, Choice, Goal, Member, Span},
    restore::{Nobody, replay},
    segment::{self, Entry},
    unpack::{self, Fallback},
    writes::Writes,
};
use crate::import::Progress;

/// What one write made of a key.
#[derive(Debug, Clone, PartialEq)]
pub struct Version {
    pub revision: i64,
    /// None if the write is older than the archived log.
    pub time: Option<Time>,
    /// None for a delete.
    pub value: Option<Bytes>,
}

/// The state at `goal`, as a store in `scratch`, which must not exist.
pub fn state(
    choice: &Choice<'_>,
    fallback: &dyn Fallback,
    goal: Goal,
    scratch: &Path,
    progress: &Progress,
) -> Result<Store, BackupError> {
    fs::create_dir(scratch).at(scratch)?;
    let store = unpack::open(&scratch.join("store"), choice, fallback, Arc::new(Nobody), progress)??;
    replay(&store, choice, goal, progress, &mut |_| {})?;
    Ok(store)
}

/// The versions of `key` in a span, oldest first, beginning with the one that was current before the first write.
///
/// A delete by a range or by a lease may be missing if no write of the key follows it. If the span's first full backups
/// are damaged, the versions begin at the first intact one. `scratch` must not exist.
pub fn versions(
    (member, chain, span): (&Member, &Chain, &Span<'_>),
    fallback: &dyn Fallback,
    key: &[u8],
    scratch: &Path,
    progress: &Progress,
) -> Result<Vec<Version>, BackupError> {
    let mut writes = Writes::of(key);
    let named = naming(chain, span, key, &mut writes, progress)?;
    let before = |index: u64| span.bases.iter().rfind(|base| base.manifest.applied_index < index);
    let base = named.and_then(|(first, _)| before(first)).unwrap_or(&span.bases[0]);
    let choice = Choice { member, chain, base };
    let collector = Arc::new(Collector { key: Bytes::copy_from_slice(key), seen: Mutex::default() });
    fs::create_dir(scratch).at(scratch)?;
    let store = match unpack::open(&scratch.join("store"), &choice, fallback, collector.clone(), progress)? {
        Ok(store) => store,
        Err(damage) => {
            let is_later = |other: &&Base| other.manifest.applied_index > base.manifest.applied_index;
            let bases: Vec<&Base> = span.bases.iter().copied().filter(is_later).collect();
            let Some(&next) = bases.first() else { return Err(damage) };
            fallback.switch(&damage, &Choice { base: next, ..choice })?;
            fs::remove_dir(scratch).at(scratch)?;
            let rest = Span { first: next.point(), last: span.last, bases };
            return versions((member, chain, &rest), fallback, key, scratch, progress);
        }
    };
    let found = store.range(&RangeRequest { key: collector.key.clone(), ..RangeRequest::default() });
    let found = found.map_err(|error| BackupError::damaged(&base.dir, 0, error.to_string()))?;
    let at_base = |kv: KeyValue| Version { revision: kv.mod_revision, time: None, value: Some(kv.value) };
    let mut versions: Vec<Version> = found.kvs.into_iter().map(at_base).collect();
    let Some((_, until)) = named else { return Ok(versions) };
    if let Some(written) = writes.after(versions.first().map_or(0, |initial| initial.revision)) {
        versions.extend(written);
        return Ok(versions);
    }
    replay(&store, &choice, until, progress, &mut |batch: &[Entry]| {
        for version in collector.seen.lock().expect("the collector does not panic").drain(..) {
            let entry = batch.iter().find(|entry| entry.revision >= version.revision).or(batch.last());
            versions.push(Version { time: entry.map(|entry| entry.time), ..version });
        }
    })?;
    Ok(versions)
}

/// The index of the first command in the span that contains `key`, and a goal that includes the last. `writes` gets
/// all such commands.
fn naming(
    chain: &Chain,
    span: &Span<'_>,
    key: &[u8],
    writes: &mut Writes,
    progress: &Progress,
) -> Result<Option<(u64, Goal)>, BackupError> {
    let finder = memchr::memmem::Finder::new(key);
    let mut named = None;
    let mut revision = span.first.revision;
    let indexes = span.first.index + 1..=span.last.index;
    for file in chain.segments.iter().filter(|file| indexes.contains(&file.manifest.last_index)) {
        progress.check()?;
        let (read, damage) = segment::read_until_damage(&file.path, chain.manifest.chain)?;
        let is_damaged = damage.is_some();
        // The span ends before the damage only if the segment has no manifest.
        if let Some(damage) = damage.filter(|_| file.is_complete) {
            return Err(damage);
        }
        for entry in read.entries.iter().filter(|entry| indexes.contains(&entry.index)) {
            let revision_before = std::mem::replace(&mut revision, entry.revision);
            if entry.command.as_ref().is_some_and(|command| finder.find(command).is_some()) {
                writes.add(entry, revision_before);
                // A replay to a time must read the next record, which may be the damaged one.
                let goal = if is_damaged && entry.revision != 0 {
                    Goal::Revision(entry.revision)
                } else {
                    Goal::Time(entry.time)
                };
                named = Some((named.map_or(entry.index, |(first, _)| first), goal));
            }
        }
    }
    Ok(named)
}

struct Collector {
    key: Bytes,
    seen: Mutex<Vec<Version>>,
}

impl Observer for Collector {
    fn applied(&self, change: Change) {
        let versions = change.events.iter().filter(|event| event.kv.key == self.key).map(|event| Version {
            revision: event.revision.main,
            time: None,
            // A copy, because the value is a slice of a whole segment.
            value: (event.kind == EventType::Put).then(|| Bytes::copy_from_slice(&event.kv.value)),
        });
        self.seen.lock().expect("the collector does not panic").extend(versions);
    }

    fn restored(&self, _: i64, _: i64) {}
}

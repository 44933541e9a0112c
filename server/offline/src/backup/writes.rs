//! Reads a key's versions from the log without a replay.
//!
//! Kubernetes writes with transactions that compare the key's revision, and that only read if the comparison fails. Such a
//! transaction has succeeded if its entry raised the store's revision. It also names the version that it replaced, which
//! shows whether a lease or a range has deleted the key in between.

use bytes::Bytes;
use prost::Message as _;
use proto::{
    KeyRange,
    command::{Command, command::Op},
    etcdserverpb::{
        Compare, DeleteRangeRequest, RequestOp, TxnRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
};

use super::{history::Version, segment::Entry};

pub(super) struct Writes {
    key: Bytes,
    /// Each version with the revision of the one that it replaced, which is 0 if the key did not exist. It is `None` once
    /// an entry needs a replay.
    found: Option<Vec<(i64, Version)>>,
}

/// Only a replay can tell what an entry did to the key.
struct NeedsReplay;

impl Writes {
    pub fn of(key: &[u8]) -> Self {
        Self { key: Bytes::copy_from_slice(key), found: Some(Vec::new()) }
    }

    /// Takes the next entry that contains the key. `revision_before` is 0 if it is not known.
    pub fn add(&mut self, entry: &Entry, revision_before: i64) {
        let written = self.written_by(entry, revision_before);
        match (&mut self.found, written) {
            (Some(found), Ok(written)) => found.extend(written),
            _ => self.found = None,
        }
    }

    /// The versions after that of revision `initial`, or `None` if only a replay can tell them.
    pub fn after(self, initial: i64) -> Option<Vec<Version>> {
        let mut current = initial;
        let follows = |(replaced, version): (i64, Version)| {
            let next = if version.value.is_some() { version.revision } else { 0 };
            (std::mem::replace(&mut current, next) == replaced).then_some(version)
        };
        self.found?.into_iter().map(follows).collect()
    }

    fn written_by(&self, entry: &Entry, revision_before: i64) -> Result<Option<(i64, Version)>, NeedsReplay> {
        let command = Command::decode(entry.command.clone().unwrap_or_default()).or(Err(NeedsReplay))?;
        let txn = match command.op {
            Some(Op::Txn(txn)) => txn,
            Some(Op::Put(put)) if put.key == self.key => return Err(NeedsReplay),
            Some(Op::DeleteRange(delete)) if self.is_deleted_by(&delete) => return Err(NeedsReplay),
            _ => return Ok(None),
        };
        let mut writes = requests(&txn.success).chain(requests(&txn.failure)).filter(|it| self.may_be_written_by(it));
        let Some(write) = writes.next() else { return Ok(None) };
        let is_only_write = writes.next().is_none();
        let only_reads_on_failure = requests(&txn.failure).all(|it| matches!(it, Request::RequestRange(_)));
        if !is_only_write || !only_reads_on_failure || entry.revision == 0 || revision_before == 0 {
            return Err(NeedsReplay);
        }
        if entry.revision == revision_before {
            return Ok(None);
        }
        let replaced = self.compared_revision(&txn).ok_or(NeedsReplay)?;
        let value = match write {
            // A copy, because the value is a slice of a whole segment.
            Request::RequestPut(put) if !put.ignore_value => Some(Bytes::copy_from_slice(&put.value)),
            Request::RequestDeleteRange(_) if replaced != 0 => None,
            _ => return Err(NeedsReplay),
        };
        Ok(Some((replaced, Version { revision: entry.revision, time: Some(entry.time), value })))
    }

    fn may_be_written_by(&self, request: &Request) -> bool {
        match request {
            Request::RequestRange(_) => false,
            Request::RequestPut(put) => put.key == self.key,
            Request::RequestDeleteRange(delete) => self.is_deleted_by(delete),
            Request::RequestTxn(_) => true,
        }
    }

    fn is_deleted_by(&self, delete: &DeleteRangeRequest) -> bool {
        KeyRange::new(delete.key.clone(), delete.range_end.clone()).contains(&self.key)
    }

    /// The revision that the key must have for the transaction to succeed.
    fn compared_revision(&self, txn: &TxnRequest) -> Option<i64> {
        let is_of_revision = |compare: &&Compare| {
            (compare.result, compare.target) == (CompareResult::Equal.into(), CompareTarget::Mod.into())
                && compare.key == self.key
                && compare.range_end.is_empty()
        };
        match txn.compare.iter().find(is_of_revision)?.target_union {
            Some(TargetUnion::ModRevision(revision)) => Some(revision),
            _ => None,
        }
    }
}

fn requests(branch: &[RequestOp]) -> impl Iterator<Item = &Request> {
    branch.iter().filter_map(|op| op.request.as_ref())
}

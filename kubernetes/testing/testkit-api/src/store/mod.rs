//! The store: etcd's keys and revisions in memory, as far as the API server uses them. Leases never expire.

pub mod server;

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use client::{
    EtcdError,
    mvccpb::{Event, KeyValue, event::EventType},
    pb::{
        Compare, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp,
        TxnRequest, TxnResponse,
        compare::{CompareResult, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
};

/// A restore continues this far above the lost revisions, as `rudder restore` does, so that none is used twice.
const REVISION_BUMP: i64 = 1000;

pub struct Store {
    pub revision: i64,
    /// Reads and watches below this revision are refused. The history itself stays, for restores.
    pub compacted: i64,
    /// All versions of each key. A deletion has version 0.
    versions: BTreeMap<Bytes, Vec<KeyValue>>,
    /// All changes in order, with their previous values.
    pub log: Vec<Event>,
}

impl Default for Store {
    fn default() -> Self {
        Self { revision: 1, compacted: 0, versions: BTreeMap::new(), log: Vec::new() }
    }
}

pub fn changed(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("every event has a key")
}

impl Store {
    pub fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: 1, member_id: 1, revision: self.revision, raft_term: 1 })
    }

    /// The keys from `key` to `end` as they were at `revision`. An empty `end` selects one key.
    pub fn read(&self, key: &Bytes, end: &Bytes, revision: i64) -> Vec<&KeyValue> {
        let end = match &end[..] {
            [] => Bound::Included(key),
            [0] => Bound::Unbounded,
            _ if end <= key => return Vec::new(),
            _ => Bound::Excluded(end),
        };
        let versions = self.versions.range::<Bytes, _>((Bound::Included(key), end));
        let found = versions.filter_map(|(_, versions)| versions.iter().rfind(|kv| kv.mod_revision <= revision));
        found.filter(|kv| kv.version > 0).collect()
    }

    pub(crate) fn current(&self, key: &Bytes) -> Option<&KeyValue> {
        self.versions.get(key)?.last().filter(|kv| kv.version > 0)
    }

    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, EtcdError> {
        let revision = match request.revision {
            ..=0 => self.revision,
            revision if revision > self.revision => return Err(EtcdError::FutureRev),
            revision if revision < self.compacted => return Err(EtcdError::Compacted),
            revision => revision,
        };
        let found = self.read(&request.key, &request.range_end, revision);
        let limit = match request.limit {
            _ if request.count_only => 0,
            ..=0 => usize::MAX,
            limit => limit as usize,
        };
        let mut kvs: Vec<KeyValue> = found.iter().take(limit).map(|kv| (*kv).clone()).collect();
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        let more = !request.count_only && kvs.len() < found.len();
        Ok(RangeResponse { header: self.header(), kvs, more, count: found.len() as i64 })
    }

    /// All writes of a transaction get one revision.
    pub fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, EtcdError> {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let revision = self.revision + 1;
        let mut responses = Vec::new();
        for op in if succeeded { request.success } else { request.failure } {
            let response = match op.request.expect("an operation has a request") {
                Request::RequestRange(range) => Response::ResponseRange(self.range(&range)?),
                Request::RequestPut(put) => {
                    self.put(put, revision);
                    Response::ResponsePut(PutResponse { header: self.header(), prev_kv: None })
                }
                Request::RequestDeleteRange(delete) => {
                    let found = self.read(&delete.key, &delete.range_end, i64::MAX);
                    let keys: Vec<Bytes> = found.iter().map(|kv| kv.key.clone()).collect();
                    let deleted = keys.len() as i64;
                    for key in keys {
                        self.delete(key, revision);
                    }
                    let response = DeleteRangeResponse { header: self.header(), deleted, prev_kvs: Vec::new() };
                    Response::ResponseDeleteRange(response)
                }
                Request::RequestTxn(_) => panic!("the store in memory has no nested transactions"),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(TxnResponse { header: self.header(), succeeded, responses })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let absent = KeyValue::default();
        let kv = self.current(&compare.key).unwrap_or(&absent);
        let order = match compare.target_union.as_ref().expect("a comparison has a target") {
            TargetUnion::Version(version) => kv.version.cmp(version),
            TargetUnion::CreateRevision(revision) => kv.create_revision.cmp(revision),
            TargetUnion::ModRevision(revision) => kv.mod_revision.cmp(revision),
            TargetUnion::Value(value) => kv.value.cmp(value),
            TargetUnion::Lease(lease) => kv.lease.cmp(lease),
        };
        match compare.result() {
            CompareResult::Equal => order.is_eq(),
            CompareResult::Greater => order.is_gt(),
            CompareResult::Less => order.is_lt(),
            CompareResult::NotEqual => order.is_ne(),
        }
    }

    pub(crate) fn put(&mut self, PutRequest { key, value, lease, .. }: PutRequest, revision: i64) {
        let (create_revision, version) =
            self.current(&key).map_or((revision, 0), |kv| (kv.create_revision, kv.version));
        self.append(KeyValue { key, value, lease, create_revision, mod_revision: revision, version: version + 1 });
    }

    pub(crate) fn delete(&mut self, key: Bytes, revision: i64) {
        self.append(KeyValue { key, mod_revision: revision, ..KeyValue::default() });
    }

    fn append(&mut self, kv: KeyValue) {
        let kind = if kv.version == 0 { EventType::Delete } else { EventType::Put };
        self.revision = kv.mod_revision;
        self.log.push(Event { r#type: kind.into(), kv: Some(kv.clone()), prev_kv: self.current(&kv.key).cloned() });
        self.versions.entry(kv.key.clone()).or_default().push(kv);
    }

    /// Gives a key a new revision, so that a write based on the old one conflicts.
    pub fn touch(&mut self, key: &Bytes) {
        if let Some(KeyValue { key, value, lease, .. }) = self.current(key).cloned() {
            self.put(PutRequest { key, value, lease, ..PutRequest::default() }, self.revision + 1);
        }
    }

    /// Forgets all changes after `revision`.
    pub fn restore(&mut self, revision: i64) {
        self.log.retain(|event| changed(event).mod_revision <= revision);
        self.versions.values_mut().for_each(|versions| versions.retain(|kv| kv.mod_revision <= revision));
        self.revision += REVISION_BUMP;
        self.compacted = self.revision;
    }
}

//! A model of etcd's v2 store: a tree of keys and directories, each with an optional expiry.
//!
//! The log also has the requests that failed, so only a replay by etcd's rules tells which keys exist. That includes the
//! store's index, which grows with each write: conditions compare it, and `POST` names keys after it.
//! Source: etcd 3.5, `server/etcdserver/apply_v2.go`, `api/v2store/store.go`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use crate::backup::Time;

/// etcd's members and versions.
const OWN: &str = "/0";
const VERSION: &str = "/0/version";
/// What clients see as `/v2/keys`.
const KEYS: &str = "/1";
const USERS: &str = "/2/users/";
const ROLES: &str = "/2/roles/";
/// The year 2000, in nanoseconds since 1970. An earlier expiry means none.
const EXPIRY_MIN: i64 = 946_684_800_000_000_000;

/// etcd's `etcdserverpb.Request`. Times are nanoseconds since 1970.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
    #[prost(bool, tag = "5")]
    is_dir: bool,
    #[prost(bytes = "bytes", tag = "6")]
    prev_value: Bytes,
    #[prost(uint64, tag = "7")]
    prev_index: u64,
    #[prost(bool, optional, tag = "8")]
    prev_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    expiry: i64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
    #[prost(int64, tag = "15")]
    time: i64,
    /// Only the expiry changes.
    #[prost(bool, tag = "17")]
    is_refresh: bool,
}

impl Request {
    /// None for a v3 request, which has nothing in the field of the method.
    pub fn parse(data: &Bytes) -> Option<Request> {
        Request::decode(data.clone()).ok().filter(|request| !request.method.is_empty())
    }

    fn has_condition(&self) -> bool {
        self.prev_index > 0 || !self.prev_value.is_empty()
    }

    /// Whether the node is a key that meets the request's conditions.
    fn matches(&self, node: &Node) -> bool {
        let has_index = self.prev_index == 0 || self.prev_index == node.modified;
        let has_value = |value: &Bytes| self.prev_value.is_empty() || self.prev_value == value;
        has_index && node.value.as_ref().is_some_and(has_value)
    }
}

#[derive(Default)]
pub struct Store {
    index: u64,
    /// By path, without the root.
    nodes: BTreeMap<String, Node>,
    /// The expiries and paths of the nodes that have a TTL.
    expiring: BTreeSet<(i64, String)>,
}

#[derive(Clone)]
struct Node {
    /// None for a directory.
    value: Option<Bytes>,
    /// The store's index after the last write to this node.
    modified: u64,
    expiry: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedStore {
    root: SavedNode,
    current_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedNode {
    path: String,
    modified_index: u64,
    expire_time: Time,
    value: String,
    /// None for a key.
    children: Option<BTreeMap<String, SavedNode>>,
}

impl Store {
    /// Reads the store of a snapshot file. No bytes give an empty store.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Store> {
        if json.is_empty() {
            return Ok(Store::default());
        }
        let saved: SavedStore = serde_json::from_slice(json)?;
        let mut store = Store { index: saved.current_index, ..Store::default() };
        let mut pending: Vec<SavedNode> = saved.root.children.unwrap_or_default().into_values().collect();
        while let Some(saved) = pending.pop() {
            let value = saved.children.is_none().then(|| saved.value.into());
            let expiry = saved.expire_time.unix_ms.saturating_mul(1_000_000);
            store.insert(saved.path, Node { value, modified: saved.modified_index, expiry });
            pending.extend(saved.children.unwrap_or_default().into_values());
        }
        Ok(store)
    }

    /// A description of each key, user and role, in the order of their paths.
    pub(crate) fn user_data(&self) -> impl Iterator<Item = String> {
        self.nodes.iter().filter(|(_, node)| node.value.is_some()).filter_map(|(path, _)| {
            let kinds = [(KEYS, "key"), (USERS, "user"), (ROLES, "role")];
            kinds.into_iter().find_map(|(prefix, kind)| Some(format!("{kind} {:?}", path.strip_prefix(prefix)?)))
        })
    }

    /// Only the index follows etcd's writes about its members.
    pub(crate) fn count_own_writes(&mut self, count: u64) {
        self.index += count;
    }

    pub fn apply(&mut self, request: &Request) {
        let path = String::from_utf8_lossy(&request.path);
        let path = path.trim_end_matches('/');
        match request.method.as_str() {
            "SYNC" => self.expire(request.time),
            "PUT" if path == VERSION => self.put(path, request),
            "PUT" if path.starts_with(OWN) => self.count_own_writes(1),
            // The root of the keys is read-only.
            "PUT" | "DELETE" if path == KEYS => {}
            "PUT" => self.put(path, request),
            "POST" => self.create(&format!("{path}/{:020}", self.index + 1), request),
            "DELETE" => self.delete(path, request),
            _ => {}
        }
    }

    /// Removes what expires up to `time`. A directory takes its content with it.
    pub fn expire(&mut self, time: i64) {
        while let Some((_, path)) = self.expiring.first().filter(|(expiry, _)| *expiry <= time).cloned() {
            self.remove_tree(&path);
            self.index += 1;
        }
    }

    fn put(&mut self, path: &str, request: &Request) {
        let Some(node) = self.nodes.get(path).cloned() else {
            let needs_node = request.prev_exist.unwrap_or(request.has_condition() || request.is_refresh);
            if !needs_node {
                self.create(path, request);
            }
            return;
        };
        if node.value.is_none() {
            return self.update_directory(path, node, request);
        }
        if request.prev_exist == Some(false) || !request.matches(&node) {
            return;
        }
        let is_replaced = request.prev_exist.is_none() && !request.has_condition();
        let value = match (is_replaced && request.is_dir, request.is_refresh) {
            (true, _) => None,
            (false, true) => node.value,
            (false, false) => Some(request.value.clone()),
        };
        self.index += 1;
        self.insert(path.into(), Node { value, modified: self.index, expiry: request.expiry });
    }

    /// etcd 3.4 can change a directory's TTL. In 3.5 that request fails.
    fn update_directory(&mut self, path: &str, node: Node, request: &Request) {
        let version = self.nodes.get(VERSION).and_then(|node| node.value.as_ref());
        let is_supported = version.is_some_and(|version| version[..] < b"3.5"[..]);
        let is_update = request.prev_exist == Some(true) && !request.has_condition() && request.value.is_empty();
        if is_supported && is_update {
            self.index += 1;
            self.insert(path.into(), Node { expiry: request.expiry, ..node });
        }
    }

    /// Also creates the directories above.
    fn create(&mut self, path: &str, request: &Request) {
        let parents = || path.match_indices('/').map(|(end, _)| &path[..end]).filter(|parent| !parent.is_empty());
        let is_key = |path: &str| self.nodes.get(path).is_some_and(|node| node.value.is_some());
        if self.nodes.contains_key(path) || parents().any(is_key) {
            return;
        }
        self.index += 1;
        for parent in parents() {
            self.nodes.entry(parent.into()).or_insert(Node { value: None, modified: self.index, expiry: 0 });
        }
        let value = (!request.is_dir).then(|| request.value.clone());
        self.insert(path.into(), Node { value, modified: self.index, expiry: request.expiry });
    }

    fn delete(&mut self, path: &str, request: &Request) {
        let Some(node) = self.nodes.get(path) else { return };
        let succeeds = if node.value.is_some() || request.has_condition() {
            request.matches(node)
        } else {
            request.is_recursive || (request.is_dir && self.below(path).next().is_none())
        };
        if succeeds {
            self.remove_tree(path);
            self.index += 1;
        }
    }

    fn below(&self, path: &str) -> impl Iterator<Item = &String> {
        // '0' follows '/'.
        self.nodes.range(format!("{path}/")..format!("{path}0")).map(|(path, _)| path)
    }

    fn insert(&mut self, path: String, node: Node) {
        self.remove(&path);
        if node.expiry >= EXPIRY_MIN {
            self.expiring.insert((node.expiry, path.clone()));
        }
        self.nodes.insert(path, node);
    }

    fn remove(&mut self, path: &str) {
        if let Some(node) = self.nodes.remove(path) {
            self.expiring.remove(&(node.expiry, path.into()));
        }
    }

    fn remove_tree(&mut self, path: &str) {
        let below: Vec<String> = self.below(path).cloned().collect();
        for inner in below {
            self.remove(&inner);
        }
        self.remove(path);
    }
}

//! Who the members of etcd's cluster are, and who of them votes.
//!
//! etcd's Raft takes that from the newest snapshot file and from the changes in the log behind it, and so does this module.
//! The database has copies, which cannot be trusted:
//!
//! | in the database | is wrong |
//! |---|---|
//! | the voters (`confState`) | after a restore: they are the former cluster's until the members next change |
//! | the members, and the removed ones | after a restore by etcd 3.4: the former cluster's stay |
//! | who is a learner | before etcd 3.5.20, where a promotion may not be recorded; after a change of its URLs |
//!
//! Source: etcd, `server/etcdserver/api/membership/cluster.go` (ValidateConfigurationChange),
//! `etcdutl/snapshot/v3_snapshot.go`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use bytes::Bytes;
use prost::Message;
use proto::MemberId;
use serde::Deserialize;

use super::{
    ImportError,
    database::Described,
    snap::{self, ConfState, Snapshot},
};

/// raftpb's `ConfChange`.
#[derive(Clone, PartialEq, Message)]
struct Change {
    #[prost(int32, optional, tag = "2")]
    kind: Option<i32>,
    #[prost(uint64, optional, tag = "3")]
    node: Option<u64>,
    /// [`Attributes`], but for a removal.
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

#[derive(Deserialize)]
struct Attributes {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isPromote", default)]
    is_promotion: bool,
}

/// The store of API 2, as far as it is etcd's own: the directory `/0`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OldStore {
    root: OldRoot,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OldRoot {
    children: OldDirectories,
}

#[derive(Deserialize)]
struct OldDirectories {
    #[serde(rename = "0")]
    own: OldNode,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OldNode {
    #[serde(default)]
    value: String,
    children: Option<BTreeMap<String, OldNode>>,
}

impl OldNode {
    fn child(&self, name: &str) -> Option<&OldNode> {
        self.children.as_ref()?.get(name)
    }
}

/// The members at some place of the log.
#[derive(Debug, Clone, Default)]
pub struct Membership {
    peers: BTreeMap<u64, Peer>,
    removed: BTreeSet<u64>,
    /// It is the database's copy, because the log does not reach back to a snapshot file.
    pub is_copy: bool,
    /// It follows a change that etcd may have refused, and that the database does not have yet.
    pub is_uncertain: bool,
}

#[derive(Debug, Clone)]
struct Peer {
    urls: Vec<String>,
    is_learner: bool,
}

impl Membership {
    /// That of the newest snapshot file in `snap` that is not ahead of the entry `index_max`, and its index. A log without
    /// one begins with the changes that add the first members. A damaged file is passed over, as etcd does.
    pub(crate) fn of_snapshot(snap: &Path, index_max: u64) -> Result<(u64, Membership), ImportError> {
        Ok(snap::newest(snap, index_max, Membership::decode)?.unwrap_or_default())
    }

    pub fn decode(snapshot: Snapshot) -> Option<Membership> {
        let ConfState { voters, learners } = snapshot.metadata?.conf_state?;
        let own = serde_json::from_slice::<OldStore>(&snapshot.data).ok()?.root.children.own;
        let peer = |id: u64, is_learner| {
            let text = &own.child("members")?.child(&format!("{id:x}"))?.child("raftAttributes")?.value;
            Some((id, Peer { urls: serde_json::from_str::<Attributes>(text).ok()?.peer_urls?, is_learner }))
        };
        let peers = voters.iter().map(|id| peer(*id, false)).chain(learners.iter().map(|id| peer(*id, true)));
        let removed = own.child("removed_members").and_then(|node| node.children.as_ref());
        let removed = removed.into_iter().flat_map(BTreeMap::keys).map(|id| u64::from_str_radix(id, 16).ok());
        Some(Membership {
            peers: peers.collect::<Option<_>>()?,
            removed: removed.collect::<Option<_>>()?,
            ..Membership::default()
        })
    }

    /// The database's copy, which is what etcd 3.7 starts from: it needs no snapshot file.
    pub(crate) fn of_database(database: &Described) -> Membership {
        let peer = |member: &raft::Member| Peer { urls: member.peer_urls.clone(), is_learner: member.is_learner };
        Membership {
            peers: database.members.iter().map(|member| (member.id.0, peer(member))).collect(),
            removed: database.removed.iter().map(|id| id.0).collect(),
            is_copy: true,
            is_uncertain: false,
        }
    }

    /// Follows the change in the entry `index`. etcd checks a change when it applies it, so the log has refused ones too.
    /// Returns whether etcd accepted it.
    pub fn follow(&mut self, index: u64, change: Bytes, database: &Described) -> Result<bool, String> {
        let change = Change::decode(change).map_err(|error| error.to_string())?;
        let id = change.node();
        if change.kind() == REMOVE {
            let is_member = self.peers.remove(&id).is_some();
            self.removed.extend(is_member.then_some(id));
            return Ok(is_member);
        }
        let Attributes { peer_urls, is_promotion } =
            serde_json::from_slice(&change.context).map_err(|error| error.to_string())?;
        let urls = peer_urls.unwrap_or_default();
        let mut others = self.peers.iter().filter(|(other, _)| **other != id);
        if self.removed.contains(&id) || others.any(|(_, other)| other.urls.iter().any(|url| urls.contains(url))) {
            return Ok(false);
        }
        // Two refusals depend on etcd's flags and release, so only the database tells: of one learner too many, and of
        // promoting one whose URLs were changed. Its copies are right about a learner, which no restored cluster begins with.
        let is_applied = index <= database.index;
        let is_beyond_limit = is_applied && self.has_learners() && !database.has_had(MemberId(id));
        let stays_learner = is_applied && database.learners.contains(&id);
        let is_learner = self.peers.get(&id).is_some_and(|peer| peer.is_learner);
        let may_be_refused = match change.kind() {
            ADD_LEARNER => self.has_learners(),
            // The database lists a learner as a voter once its URLs were changed.
            ADD_VOTER => is_learner && database.members.iter().any(|member| member.id.0 == id && !member.is_learner),
            _ => is_learner,
        };
        self.is_uncertain |= may_be_refused && !is_applied;
        match (change.kind(), self.peers.get_mut(&id)) {
            (UPDATE, Some(peer)) => peer.urls = urls,
            (ADD_VOTER, Some(peer)) if is_promotion && !stays_learner => peer.is_learner = false,
            (ADD_VOTER, None) if !is_promotion => self.peers.extend([(id, Peer { urls, is_learner: false })]),
            (ADD_LEARNER, None) if !is_beyond_limit => self.peers.extend([(id, Peer { urls, is_learner: true })]),
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(crate) fn has_one_voter(&self) -> bool {
        self.peers.values().filter(|peer| !peer.is_learner).count() == 1
    }

    pub(crate) fn has_learners(&self) -> bool {
        self.peers.values().any(|peer| peer.is_learner)
    }

    /// With the names that the database has of them.
    pub fn members(&self, database: &Described) -> Vec<raft::Member> {
        let member = |(id, peer): (&u64, &Peer)| {
            let known = database.members.iter().find(|member| member.id.0 == *id);
            raft::Member {
                id: MemberId(*id),
                name: known.map(|member| member.name.clone()).unwrap_or_default(),
                peer_urls: peer.urls.clone(),
                client_urls: Vec::new(),
                is_learner: peer.is_learner,
            }
        };
        self.peers.iter().map(member).collect()
    }

    pub fn removed(&self) -> impl Iterator<Item = MemberId> {
        self.removed.iter().copied().map(MemberId)
    }
}

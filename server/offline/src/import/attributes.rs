//! The names and client URLs that etcd's members have published. Source: etcd, `server/etcdserver/server.go` (publish,
//! publishV3), `api/membershippb/membership.proto`.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::command::MemberAttributes;
use serde::Deserialize;

use super::{ImportError, database::Described, tail::Tail};

/// A request of API 2, with which etcd publishes up to 3.5, or an `InternalRaftRequest`.
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(bytes = "bytes", tag = "3")]
    path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    json: Bytes,
    #[prost(message, optional, tag = "1301")]
    set: Option<SetAttributes>,
}

#[derive(Clone, PartialEq, Message)]
struct SetAttributes {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(message, optional, tag = "2")]
    attributes: Option<Attributes>,
}

#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
struct Attributes {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

/// Those of the members that have started, as of the last committed entry.
pub fn published(database: &Described, tail: &Tail) -> Result<Vec<MemberAttributes>, ImportError> {
    let mut all = BTreeMap::new();
    for member in database.members.iter().filter(|member| !member.client_urls.is_empty()) {
        all.insert(member.id.0, Attributes { name: member.name.clone(), client_urls: member.client_urls.clone() });
    }
    for entry in tail.entries() {
        all.extend(entry?.request().and_then(publication));
    }
    Ok(all
        .into_iter()
        .map(|(id, Attributes { name, client_urls })| MemberAttributes { id, name, client_urls })
        .collect())
}

/// None for any other request.
fn publication(request: &Bytes) -> Option<(u64, Attributes)> {
    let Request { path, json, set } = Request::decode(request.clone()).ok()?;
    if let Some(SetAttributes { member, attributes }) = set {
        return Some((member, attributes?));
    }
    let id = str::from_utf8(&path).ok()?.strip_prefix("/0/members/")?.strip_suffix("/attributes")?;
    Some((u64::from_str_radix(id, 16).ok()?, serde_json::from_slice(&json).ok()?))
}

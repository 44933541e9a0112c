//! The servers' records in the store. With the embedded store a record counts only while its member exists, so a
//! change of the members and the write of a record need not be atomic.

use std::net::SocketAddr;

use anyhow::Context as _;
use client::{Client, Delete, Get, Put, pb::Member};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::peer;

pub const PREFIX: &str = "/rudder/servers/";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Server {
    /// The node's name, which is the end of the key.
    #[serde(skip)]
    pub name: String,
    /// The URL of its API server.
    pub url: String,
    /// Its `--tls-san`, its address in the secondary family, and the virtual IP.
    pub tls_san: Vec<String>,
    /// The id of its member in the embedded store.
    pub member: Option<u64>,
    /// Tells a server with an external store that it was removed.
    pub is_removed: bool,
}

impl Server {
    pub(crate) fn is(&self, name: &str, member: Option<u64>) -> bool {
        self.name == name || member.is_some() && self.member == member
    }
}

/// All records, and the members of the store.
pub struct Roster {
    pub records: Vec<Server>,
    pub members: Vec<Member>,
}

impl Roster {
    /// Reads what the majority has agreed on.
    pub async fn read(store: &Client) -> anyhow::Result<Self> {
        Self::read_with(store, true).await
    }

    /// Reads this member's copy, which needs no majority and may be stale.
    pub async fn read_local(store: &Client) -> anyhow::Result<Self> {
        Self::read_with(store, false).await
    }

    /// A member is added before its record is written, so this order finds the member of every current record.
    async fn read_with(store: &Client, is_linearizable: bool) -> anyhow::Result<Self> {
        let get = if is_linearizable { Get::prefix(PREFIX) } else { Get::prefix(PREFIX).serializable() };
        let records = read_prefix::<Server>(store, get, PREFIX).await?;
        let records: Vec<Server> = records.into_iter().map(|(name, record)| Server { name, ..record }).collect();
        // An external store's members are not Rudder's, and its proxy or its permissions may not let them be listed.
        let is_embedded = store.endpoints().iter().all(|endpoint| endpoint.ends_with("/store.sock"));
        let members = if is_embedded { store.member_list(is_linearizable).await?.members } else { Vec::new() };
        Ok(Self { records, members })
    }

    /// The records that count.
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        self.records.iter().filter(|server| match server.member {
            Some(id) => self.member(id).is_some(),
            None => self.members.is_empty() && !server.is_removed,
        })
    }

    pub fn server(&self, name: &str) -> Option<&Server> {
        self.servers().find(|server| server.name == name)
    }

    /// The URLs of all servers but the one with this name or member. A server that has moved changes its member's
    /// address before its record, which a full store does not take at all, so both addresses count.
    pub(crate) fn other_urls(&self, name: &str, member: Option<u64>) -> Vec<String> {
        let mut urls = Vec::new();
        for server in self.servers().filter(|server| !server.is(name, member)) {
            let moved = || {
                let found = peer::address(self.member(server.member?)?.peer_ur_ls.first()?)?;
                let listed = peer::address(&server.url).filter(|listed| listed.ip() != found.ip())?;
                Some(peer::url(SocketAddr::new(found.ip(), listed.port())))
            };
            urls.push(server.url.clone());
            urls.extend(moved());
        }
        urls
    }

    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The role of the server's member in the embedded store, whose leader has this id.
    pub fn role(&self, server: &Server, leader: u64) -> Option<&'static str> {
        Some(match self.member(server.member?)? {
            member if member.is_learner => "learner",
            member if member.id == leader => "leader",
            _ => "voter",
        })
    }

    /// A member whose join was interrupted may have no record. It goes by its id.
    pub fn name_of(&self, id: u64) -> String {
        let server = self.servers().find(|server| server.member == Some(id));
        server.map_or_else(|| format!("{id:x}"), |server| server.name.clone())
    }

    /// All servers, and the members without a record.
    pub fn entries(&self) -> Vec<Server> {
        let unnamed =
            self.members.iter().filter(|member| self.servers().all(|server| server.member != Some(member.id)));
        let unnamed = unnamed.map(|member| Server {
            name: self.name_of(member.id),
            member: Some(member.id),
            ..Server::default()
        });
        self.servers().cloned().chain(unnamed).collect()
    }

    pub fn find(&self, name: &str) -> anyhow::Result<Server> {
        let entries = self.entries();
        let names = entries.iter().map(|server| server.name.as_str()).collect::<Vec<_>>().join(", ");
        let found = entries.into_iter().find(|server| server.name == name);
        found.with_context(|| format!("the cluster has no server named {name:?}, only {names}"))
    }
}

pub async fn list(store: &Client) -> anyhow::Result<Vec<Server>> {
    Ok(Roster::read(store).await?.servers().cloned().collect())
}

pub(crate) async fn put(store: &Client, server: &Server) -> anyhow::Result<()> {
    store.put(Put::new(format!("{PREFIX}{}", server.name), serde_json::to_vec(server)?)).await?;
    Ok(())
}

pub async fn delete(store: &Client, name: &str) -> anyhow::Result<()> {
    store.delete(Delete::key(format!("{PREFIX}{name}"))).await?;
    Ok(())
}

/// Returns the JSON values that `get` finds, each with the part of its key that follows `prefix`.
pub(crate) async fn read_prefix<T: DeserializeOwned>(
    store: &Client,
    get: Get,
    prefix: &str,
) -> anyhow::Result<Vec<(String, T)>> {
    let parse = |pair: &client::mvccpb::KeyValue| {
        let key = String::from_utf8_lossy(&pair.key);
        let value = serde_json::from_slice(&pair.value).with_context(|| key.to_string())?;
        Ok((key.strip_prefix(prefix).unwrap_or(&key).to_owned(), value))
    };
    store.get(get).await?.kvs.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_moved_is_known_under_both_addresses() {
        let record = |id: u64| Server {
            name: format!("m{id}"),
            url: format!("https://192.0.2.{id}:6443"),
            member: Some(id),
            ..Server::default()
        };
        let member = |(id, host): (u64, u8)| Member {
            id,
            peer_ur_ls: vec![format!("https://192.0.2.{host}:2380")],
            ..Member::default()
        };
        let roster =
            Roster { records: [1, 2, 3, 4].map(record).into(), members: [(1, 1), (2, 2), (3, 9)].map(member).into() };
        let expected = [2, 3, 9].map(|host| format!("https://192.0.2.{host}:6443"));
        assert_eq!(roster.other_urls("m1", None), expected);
        assert_eq!(roster.other_urls("renamed", Some(1)), expected);
    }
}

//! The records in the store through which servers get new keys and acknowledge them.
//!
//! | key | value |
//! |---|---|
//! | `/rudder/keys/current` | the newest key files, sealed for each server |
//! | `/rudder/keys/servers/ID` | a server's public key, and the generation that it runs with |
//! | `/rudder/keys/ending` | the rotation whose end no command has reported yet |

use std::collections::BTreeMap;

use anyhow::Context as _;
use client::{Client, Compare, Get, Op, Put, Txn};
use credentials::key_files::{KeyFiles, State, Target};
use serde::{Deserialize, Serialize};

use super::sealing;
use crate::membership::servers::Roster;

pub const PREFIX: &str = "/rudder/keys/";
const CURRENT: &str = "/rudder/keys/current";
pub const ENDING: &str = "/rudder/keys/ending";
const SERVERS: &str = "/rudder/keys/servers/";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Server {
    pub name: String,
    /// Its member of the embedded store.
    pub member: Option<u64>,
    /// Empty for a server that has not registered.
    pub public_key: String,
    /// `None` until its API server runs.
    pub generation: Option<u64>,
    /// Whether it uses the administrator's encryption configuration instead of Rudder's.
    pub has_own_encryption: bool,
}

impl Server {
    pub fn has(&self, generation: u64) -> bool {
        self.generation >= Some(generation)
    }

    pub async fn register(&self, store: &Client) -> anyhow::Result<()> {
        let id = self.member.map_or_else(|| self.name.clone(), |member| format!("{member:x}"));
        store.put(Put::new(format!("{SERVERS}{id}"), serde_json::to_vec(self)?)).await?;
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
pub struct Sealed {
    pub state: State,
    /// The key files by the recipient's public key.
    pub copies: BTreeMap<String, String>,
}

pub struct Records {
    pub current: Sealed,
    revision: i64,
    pub ending: Option<Target>,
    /// The servers that belong to the cluster now. The record of a removed one is ignored.
    pub servers: Vec<Server>,
}

impl Records {
    pub async fn read(store: &Client) -> anyhow::Result<Self> {
        let mut records = Self { current: Sealed::default(), revision: 0, ending: None, servers: Vec::new() };
        let mut registered = Vec::new();
        for record in store.get(Get::prefix(PREFIX)).await?.kvs {
            if record.key == CURRENT {
                records.current = serde_json::from_slice(&record.value).context(CURRENT)?;
                records.revision = record.mod_revision;
            } else if record.key == ENDING {
                records.ending = serde_json::from_slice(&record.value).context(ENDING)?;
            } else if record.key.starts_with(SERVERS.as_bytes()) {
                registered.push(serde_json::from_slice::<Server>(&record.value).context(SERVERS)?);
            }
        }
        for server in Roster::read(store).await?.entries() {
            let is_it = |found: &&Server| {
                found.member == server.member && (server.member.is_some() || found.name == server.name)
            };
            let found = registered.iter().find(is_it).cloned();
            records.servers.push(found.unwrap_or(Server { name: server.name, ..Server::default() }));
        }
        Ok(records)
    }

    /// The servers that do not run with the current keys yet.
    pub fn lagging(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| !server.has(self.current.state.generation))
    }

    /// Seals the files for all servers. Returns false if another process has published since these records were read.
    pub async fn publish(&self, store: &Client, set: &KeyFiles) -> anyhow::Result<bool> {
        let plain = serde_json::to_vec(set)?;
        let mut sealed = Sealed { state: set.state, copies: BTreeMap::new() };
        for server in self.servers.iter().filter(|server| !server.public_key.is_empty()) {
            let copy = sealing::seal(&server.public_key, &plain).with_context(|| server.name.clone())?;
            sealed.copies.insert(server.public_key.clone(), copy);
        }
        let put = Op::put(Put::new(CURRENT, serde_json::to_vec(&sealed)?));
        Ok(store.txn(Txn::new().when(Compare::mod_revision(CURRENT).equals(self.revision)).then(put)).await?.succeeded)
    }
}

//! `server.json`: what a server must know about its place in the cluster before its store has a majority.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use anyhow::Context as _;
use cluster_config::{data_dir::DataDir, options::StoreOptions};
use host::files;
use lifecycle::lineage::{Descent, Lineage};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct State {
    pub stage: Stage,
    /// The cluster's id, once the store has it too.
    pub cluster: Option<String>,
    /// The id in the running store that the last start has refused, for `rudder adopt`.
    pub refused_cluster: Option<String>,
    /// The id of the last token that it was a member with.
    pub token: Option<String>,
    /// The version of Rudder that has last checked the workers' versions.
    pub version: Option<String>,
    /// The id of its member in the embedded store.
    pub member: Option<u64>,
    /// The address that it serves at whenever the machine has it.
    pub address: Option<IpAddr>,
    /// Where it listens for the other members. A cluster that never had a second server has none.
    pub peer: Option<SocketAddr>,
    /// The cluster's address ranges, which this machine's own address is chosen to avoid.
    pub ranges: Option<String>,
    /// The URLs of the other servers.
    pub others: Vec<String>,
    /// The Unix time of the last recovery or restore. All servers of a cluster have the same.
    pub generation: i64,
    /// A copy of the store's, for commands. `None` until a start has read it.
    pub lineage: Option<Lineage>,
    /// Whether the store has said that this cluster is a promoted trial.
    pub is_promoted: bool,
    pub external: Option<ExternalStore>,
    /// Whether the start that created this cluster found the machine to be a member of another.
    pub is_abandoned: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// `rudder join` is writing the keys.
    Copying,
    /// From the keys until the API server has started once. `replace` names the server whose place this one takes.
    Joining {
        replace: Option<String>,
    },
    #[default]
    Member,
    /// `rudder member recover` is rebuilding the store.
    Recovering,
    Removed {
        reason: String,
    },
}

/// The values of `--etcd-servers` and its TLS flags.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExternalStore {
    endpoints: Vec<String>,
    authority: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
}

impl ExternalStore {
    pub fn of(options: &StoreOptions) -> Option<Self> {
        let absolute = |path: &Option<PathBuf>| std::path::absolute(path.as_ref()?).ok();
        (!options.is_embedded()).then(|| Self {
            endpoints: options.etcd_servers.clone(),
            authority: absolute(&options.etcd_cafile),
            identity: absolute(&options.etcd_certfile).zip(absolute(&options.etcd_keyfile)),
        })
    }

    pub fn endpoints(&self) -> (Vec<String>, Option<client::Tls>) {
        let tls = self.authority.clone().map(client::Tls::with_ca);
        let tls = match self.identity.clone() {
            Some((certificate, key)) => Some(tls.unwrap_or_default().identity(certificate, key)),
            None => tls,
        };
        (self.endpoints.clone(), tls)
    }
}

impl State {
    pub fn read(data_dir: &DataDir) -> anyhow::Result<Option<Self>> {
        let path = data_dir.server_state();
        let damaged = || {
            format!(
                "{} is damaged: on the cluster's only server delete it; on another run `rudder reset`, and join again",
                path.display()
            )
        };
        let parse = |text: String| serde_json::from_str(&text).with_context(damaged);
        files::read_if_exists(&path)?.map(parse).transpose()
    }

    pub fn write(&self, data_dir: &DataDir) -> anyhow::Result<()> {
        Ok(files::write(&data_dir.server_state(), &serde_json::to_string_pretty(self)?, 0o600)?)
    }

    /// Adds to the other servers, and returns whether any was new.
    pub(crate) fn add_others(&mut self, urls: impl IntoIterator<Item = String>) -> bool {
        let known = self.others.len();
        for url in urls {
            if !self.others.contains(&url) {
                self.others.push(url);
            }
        }
        self.others.len() > known
    }

    /// A join and earlier releases record only the peer address.
    pub fn recorded_address(&self) -> Option<IpAddr> {
        self.address.or(self.peer.map(|peer| peer.ip()))
    }

    pub fn descent(&self) -> Descent {
        let lineage = self.lineage.clone().unwrap_or_default();
        Descent { generation: self.generation, lineage, is_promoted: self.is_promoted }
    }

    pub fn is_joining(&self) -> bool {
        matches!(self.stage, Stage::Joining { .. })
    }

    pub fn connect(&self, data_dir: &DataDir) -> anyhow::Result<client::Client> {
        let embedded = || (vec![data_dir.store_endpoint()], None);
        let (endpoints, tls) = self.external.as_ref().map_or_else(embedded, ExternalStore::endpoints);
        let options = client::Options { tls, ..client::Options::default() };
        client::Client::with_options(endpoints, options).context("--etcd-servers")
    }
}

//! The requests between servers: JSON under `/rudder/v1/` on the API server's port.

use std::{net::SocketAddr, time::Duration};

use anyhow::Context as _;
use api_client::{ClientConfig, Error, Token, Trust};
use cluster_config::data_dir::DataDir;
use http::Method;
use lifecycle::lineage::{Descent, Lineage};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::{peer, state::State, token};
use crate::transient::Unavailable;

pub const PREFIX: &str = "/rudder/v1/";
/// The request for a server's backup settings, with its passphrase and credentials.
pub const BACKUP_TARGET: &str = "backup-target";

/// Every API server's certificate has this name, and no node can obtain one for it.
pub const SERVER_NAME: &str = "kubernetes.default.svc";
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(30);

/// A machine that wants to be a server.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Candidate {
    pub name: String,
    /// The address of its API server.
    pub api: SocketAddr,
    /// Its peer port. A server with an external store has none.
    pub peer: Option<SocketAddr>,
    /// The dead server whose place it takes.
    pub replace: Option<String>,
    /// The member that an interrupted attempt has added, if its store still exists.
    pub member: Option<u64>,
}

/// The answer to `settings`: what a candidate checks its flags against.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub ranges: String,
    pub port: u16,
    pub has_external_store: bool,
    /// The cluster's `--disable`.
    pub disabled: Option<String>,
    /// The server's clock, in Unix seconds.
    pub time: i64,
    pub roll: Roll,
}

/// Tells a machine that has joined before whether it is still a server.
#[derive(Serialize, Deserialize)]
pub struct Roll {
    pub cluster: Option<String>,
    pub generation: i64,
    /// The name and the member of each server.
    pub servers: Vec<(String, Option<u64>)>,
}

/// The answer to `keys`.
#[derive(Serialize, Deserialize)]
pub struct Keys {
    pub files: Vec<KeyFile>,
    /// The URLs of the other servers.
    pub servers: Vec<String>,
    /// The peer ports of the members that run.
    pub peers: Vec<SocketAddr>,
    pub generation: i64,
}

#[derive(Serialize, Deserialize)]
pub struct KeyFile {
    pub name: String,
    pub mode: u32,
    /// In base64.
    pub content: String,
}

/// The answer to `admit`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Admission {
    pub cluster: u64,
    pub member: u64,
}

/// The request `move`: a member has a new address.
#[derive(Serialize, Deserialize)]
pub struct Move {
    pub member: u64,
    pub peer: SocketAddr,
}

/// The request `remove`. With an id, a later member of the same name is left alone.
#[derive(Serialize, Deserialize)]
pub struct Removal {
    pub name: String,
    pub member: Option<u64>,
}

/// The answer to `status`, which needs no credential. Every release must understand that of every other: it tells a
/// server that its peer is too old, and a restore that a former server still runs.
#[derive(Debug, Serialize, Deserialize)]
pub struct Status {
    /// An unpromoted trial gives 0, because servers of earlier releases stop for any generation above their own.
    generation: i64,
    /// The generation and the lineage. Missing if the server is of an earlier release.
    descent: Option<(i64, Lineage)>,
    #[serde(default)]
    is_promoted: bool,
    pub version: String,
    /// The controllers and the scheduler, as far as they have stopped making progress.
    #[serde(default)]
    pub stalled: Vec<String>,
}

impl Status {
    pub(crate) fn new(state: &State, version: &str, stalled: Vec<String>) -> Self {
        let descent = state.descent();
        Self {
            generation: if descent.is_trial() { 0 } else { descent.generation },
            descent: Some((descent.generation, descent.lineage)),
            is_promoted: descent.is_promoted,
            version: version.to_owned(),
            stalled,
        }
    }

    /// Whether it is a server of the cluster that has this record.
    pub fn is_peer_of(&self, state: &State) -> bool {
        let own = state.descent();
        self.descent_beside(&own).is_peer_of(&own)
    }

    /// A server of an earlier release counts as one of the same lineage.
    pub(crate) fn descent_beside(&self, own: &Descent) -> Descent {
        let (generation, lineage) = self.descent.clone().unwrap_or((self.generation, own.lineage.clone()));
        Descent { generation, lineage, is_promoted: self.is_promoted }
    }
}

/// What servers show each other. It is derived from a shared key, and does not yield the keys.
pub(crate) fn credential(data_dir: &DataDir) -> anyhow::Result<String> {
    let key = read_pki(data_dir, &format!("{}.key", peer::AUTHORITY))?;
    Ok(token::hash(&format!("rudder server\n{key}")))
}

fn read_pki(data_dir: &DataDir, name: &str) -> anyhow::Result<String> {
    let path = data_dir.pki().join(name);
    std::fs::read_to_string(&path).with_context(|| path.display().to_string())
}

/// The other server does not accept the credential.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unauthorized(String);

/// A client of another server.
pub struct Remote {
    url: String,
    client: api_client::Client,
}

impl Remote {
    pub fn new(url: &str, authority: String, credential: String) -> anyhow::Result<Self> {
        let config = ClientConfig {
            server: url.to_owned(),
            trust: Trust { authorities: Some(authority.into()), identity: None },
            tls_server_name: Some(SERVER_NAME.to_owned()),
            token: Some(Token::Fixed(credential)),
            ..ClientConfig::default()
        };
        Ok(Self { url: url.to_owned(), client: config.connect()? })
    }

    /// A client with this server's own credential.
    pub(crate) fn as_server(url: &str, data_dir: &DataDir) -> anyhow::Result<Self> {
        Self::new(url, read_pki(data_dir, "ca.crt")?, credential(data_dir)?)
    }

    /// Returns nothing if the server does not answer promptly.
    pub(super) async fn status(&self) -> Option<Status> {
        timeout(STATUS_TIMEOUT, self.call("status", &())).await.ok()?.ok()
    }

    /// Has no timeout.
    pub(super) async fn request(&self, operation: &str, body: Vec<u8>) -> Result<impl AsRef<[u8]> + use<>, Error> {
        self.client.request_bytes(Method::POST, &format!("{PREFIX}{operation}"), Some(body)).await
    }

    pub async fn call<T: DeserializeOwned>(&self, operation: &str, request: &impl Serialize) -> anyhow::Result<T> {
        let answer = timeout(TIMEOUT, self.request(operation, serde_json::to_vec(request)?)).await;
        let answer = answer.map_err(|_| Unavailable(format!("{}: no answer in time", self.url)))?.map_err(|error| {
            // The client's message already has its causes.
            let message = format!("{}: {error}", self.url);
            match error.code() {
                Some(401) => Unauthorized(message).into(),
                Some(503) => Unavailable(message).into(),
                _ if matches!(error, Error::Transport(_)) => Unavailable(message).into(),
                _ => anyhow::anyhow!(message),
            }
        })?;
        serde_json::from_slice(answer.as_ref()).with_context(|| self.url.clone())
    }
}

/// Returns nothing if the server does not answer promptly.
pub async fn status(url: &str, data_dir: &DataDir) -> Option<Status> {
    Remote::as_server(url, data_dir).ok()?.status().await
}

/// Returns a client of the peer that answers first. A trial or a recovered server cannot speak for this cluster.
pub(crate) async fn any_server(state: &State, data_dir: &DataDir) -> anyhow::Result<Remote> {
    let urls = &state.others;
    let is_peer = |status: &Status| status.is_peer_of(state);
    let probes = urls.iter().map(|url| async move { status(url, data_dir).await.filter(is_peer).map(|_| url) });
    let mut probes: futures::stream::FuturesUnordered<_> = probes.collect();
    while let Some(answered) = futures::StreamExt::next(&mut probes).await {
        if let Some(url) = answered {
            return Remote::as_server(url, data_dir);
        }
    }
    Err(Unavailable(format!("no other server answers ({})", urls.join(", "))).into())
}

/// Returns the answers of the peers that run. A trial or a recovered server is not asked.
pub async fn ask_peers<T: DeserializeOwned>(
    state: &State,
    data_dir: &DataDir,
    operation: &str,
) -> Vec<anyhow::Result<T>> {
    let answers = state.others.iter().map(|url| async move {
        status(url, data_dir).await.filter(|status| status.is_peer_of(state))?;
        Some(async { Remote::as_server(url, data_dir)?.call(operation, &()).await }.await)
    });
    futures::future::join_all(answers).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(generation: i64, trials: &[&str]) -> State {
        let lineage = Lineage { trials: trials.iter().map(ToString::to_string).collect(), ..Lineage::default() };
        State { generation, lineage: Some(lineage), ..State::default() }
    }

    #[test]
    fn earlier_releases_are_understood_and_not_stopped_by_a_trial() {
        let earlier: Status = serde_json::from_str(r#"{"generation": 7, "version": ""}"#).unwrap();
        assert!(earlier.is_peer_of(&state(7, &["a"])));
        let own = state(5, &[]).descent();
        assert!(earlier.descent_beside(&own).succeeds(&own));

        let told = |state: &State| Status::new(state, "", Vec::new()).generation;
        assert_eq!(told(&state(7, &[])), 7);
        assert_eq!(told(&state(7, &["a"])), 0);
        assert_eq!(told(&State { is_promoted: true, ..state(7, &["a"]) }), 7);
    }

    #[test]
    fn the_replacement_of_an_earlier_release_stops_every_server() {
        let text = r#"{"generation": 7, "descent": [7, {"trials": [], "epoch": 1}], "version": ""}"#;
        let earlier: Status = serde_json::from_str(text).unwrap();
        assert_eq!(earlier.descent_beside(&Descent::default()).lineage.found_stopped, None);
    }
}

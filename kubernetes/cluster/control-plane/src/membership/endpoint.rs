//! Serves the requests of other servers. They bypass the API server's authentication and authorization, so that no
//! Kubernetes identity or permission, not even an administrator's, yields the keys.
//!
//! | request | credential |
//! |---|---|
//! | `status`, `prove` | none |
//! | `settings`, `keys` | a server token |
//! | `admit`, `promote`, `move`, `remove`, `majority`, `locate`, `backup-target` | that of a server |

use std::{fs, os::unix::fs::PermissionsExt as _, sync::Arc, time::Duration};

use anyhow::{Context as _, bail, ensure};
use api_client::{Body, BoxError, body};
use api_types::core::{self, NodeConditionType};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use cluster_config::data_dir::DataDir;
use http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use node_agent::{machine, node::Node};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::{
    sync::Mutex,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use super::{
    changes,
    chosen::ChosenTokens,
    local::LocalMember,
    peer,
    protocol::{self, Candidate, KeyFile, Keys, Removal, Roll, Settings, Status},
    servers::{Roster, Server},
    token,
};
use crate::{
    halt::{Halt, is_from_store},
    transient::Unavailable,
};

const BODY_BYTES_MAX: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes the answer to [`protocol::BACKUP_TARGET`]. It may block.
pub type ReadBackupTarget = fn(&DataDir) -> anyhow::Result<Value>;

struct Endpoint {
    local: LocalMember,
    node: Node,
    api: api_client::Client,
    chosen: ChosenTokens,
    version: &'static str,
    read_backup_target: ReadBackupTarget,
    /// Held during a change, whose checks would not hold with another one under way.
    changing: Mutex<()>,
}

/// The service for [`protocol::PREFIX`]. `api` may read Nodes. `version` is the program's.
pub fn service(
    local: LocalMember,
    node: Node,
    api: api_client::Client,
    chosen: ChosenTokens,
    version: &'static str,
    read_backup_target: ReadBackupTarget,
) -> apiserver::Service {
    let endpoint =
        Arc::new(Endpoint { local, node, api, chosen, version, read_backup_target, changing: Mutex::default() });
    apiserver::Service::new(tower::service_fn(move |request| {
        // In a task of its own a change is finished even if its client disconnects.
        let response = host::task::spawn(endpoint.clone().respond(request));
        async move { response.await.map_err(BoxError::from) }
    }))
}

impl Endpoint {
    async fn respond(self: Arc<Self>, request: Request<Body>) -> Response<Body> {
        let (parts, content) = request.into_parts();
        let operation = parts.uri.path().strip_prefix(protocol::PREFIX).unwrap_or_default();
        let credential = parts.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let credential = credential.and_then(|value| value.strip_prefix("Bearer ")).unwrap_or_default();
        let (code, text) = match self.is_allowed(operation, credential).await {
            Ok(true) => match self.handle(operation, content).await {
                Ok(answer) => (StatusCode::OK, answer.to_string()),
                Err(error) if is_from_store(&error) || error.is::<Unavailable>() => {
                    (StatusCode::SERVICE_UNAVAILABLE, format!("{error:#}"))
                }
                Err(error) => {
                    tracing::warn!(operation, "refused the request of another server: {error:#}");
                    (StatusCode::CONFLICT, format!("{error:#}"))
                }
            },
            Ok(false) => {
                let text = if takes_token(operation) {
                    "the token is unknown, expired or revoked: `rudder token --control-plane` prints a new one"
                } else {
                    "the two servers have different keys: see `rudder rotate status`"
                };
                (StatusCode::UNAUTHORIZED, text.to_owned())
            }
            Err(error) => {
                tracing::debug!("a token could not be checked: {error:#}");
                (StatusCode::SERVICE_UNAVAILABLE, changes::NO_MAJORITY.to_owned())
            }
        };
        let mut response = Response::new(body(text));
        *response.status_mut() = code;
        response
    }

    async fn is_allowed(&self, operation: &str, credential: &str) -> anyhow::Result<bool> {
        match operation {
            "status" | "prove" => Ok(true),
            _ if takes_token(operation) => {
                let id = token::verify(self.local.store(), credential).await?;
                Ok(id.inspect(|id| tracing::info!(token = id, operation, "a server token is used")).is_some())
            }
            // The time that comparing hashes takes tells nothing about the credential.
            _ => Ok(token::hash(credential) == token::hash(&protocol::credential(self.local.data_dir())?)),
        }
    }

    async fn handle(&self, operation: &str, content: Body) -> anyhow::Result<Value> {
        let store = self.local.store();
        let data_dir = self.local.data_dir();
        let state = self.local.state();
        Ok(match operation {
            "status" => {
                let stalled = api_client::progress::stalls().iter().map(|stall| stall.component.to_owned()).collect();
                json!(Status::new(&state, self.version, stalled))
            }
            "prove" => {
                // Anybody may ask, so a bad request is no cause for a line in the log.
                let question: String = read(content).await.unwrap_or_default();
                json!(self.chosen.answer(store, &question).await?)
            }
            "settings" => json!(Settings {
                ranges: self.node.ranges.to_string(),
                port: self.local.api_port(),
                disabled: self.node.built_ins.disabled().map(|disabled| disabled.to_string()),
                has_external_store: state.external.is_some(),
                time: OffsetDateTime::now_utc().unix_timestamp(),
                roll: Roll {
                    cluster: state.cluster,
                    generation: state.generation,
                    servers: changes::roster(store)
                        .await?
                        .entries()
                        .into_iter()
                        .map(|it| (it.name, it.member))
                        .collect(),
                },
            }),
            "locate" => {
                let name: String = read(content).await?;
                json!(Roster::read_local(store).await?.server(&name).map(|server| &server.url))
            }
            "keys" => json!(self.keys(&read(content).await?).await?),
            protocol::BACKUP_TARGET => {
                let read = self.read_backup_target;
                let data_dir = data_dir.clone();
                spawn_blocking(move || read(&data_dir)).await??
            }
            "admit" => {
                let candidate: Candidate = read(content).await?;
                let _changing = self.changing.lock().await;
                self.local.grow(self.node.address).await?;
                let admission = changes::admit(store, &candidate, data_dir).await?;
                tracing::info!(server = candidate.name, address = %candidate.api, "a server is joining");
                self.local.refresh().await.map_err(Halt::into_error)?;
                json!(admission)
            }
            "majority" => json!(changes::roster(store).await.map(drop)?),
            "promote" => json!(changes::promote(store, read(content).await?).await?),
            "move" => json!(changes::update_address(store, &read(content).await?).await?),
            "remove" => json!(self.remove(&read(content).await?).await?),
            _ => bail!("this release does not know the request {operation:?}"),
        })
    }

    /// Sends the keys only if the join can be expected to succeed.
    async fn keys(&self, candidate: &Candidate) -> anyhow::Result<Keys> {
        let store = self.local.store();
        let data_dir = self.local.data_dir();
        // A further server would not share the pause of the backups, and would write into the original's target.
        ensure!(
            self.local.state().external.is_some() || !machine::may_be_clone(data_dir),
            "{} has new hardware, and may be a clone, so no server can join it. If its former machine stays off, stop \
             rudder on the new one, run `rudder adopt`, and start it again",
            self.node.name
        );
        let _changing = self.changing.lock().await;
        let displaced = changes::displaced(&changes::roster(store).await?, candidate, data_dir).await?;
        self.check_node(candidate, &displaced).await?;
        if let Some(address) = candidate.peer {
            let context = || format!("{} cannot reach this machine's --peer-port at {address}", self.node.name);
            peer::probe(address).await.with_context(context)?;
        }
        self.local.grow(self.node.address).await?;
        let roster = changes::roster(store).await?;
        let mut servers = Vec::new();
        let mut peers = Vec::new();
        for server in roster.servers().filter(|server| !displaced.contains(server) && server.name != candidate.name) {
            if server.name == self.node.name || protocol::status(&server.url, data_dir).await.is_some() {
                let member = server.member.and_then(|id| roster.member(id));
                peers.extend(member.and_then(|member| peer::address(member.peer_ur_ls.first()?)));
            }
            servers.push(server.url.clone());
        }
        tracing::info!(server = candidate.name, address = %candidate.api, "sending the cluster's keys");
        Ok(Keys { files: self.key_files()?, servers, peers, generation: self.local.state().generation })
    }

    /// Two machines under one name would both run that node's pods.
    async fn check_node(&self, candidate: &Candidate, displaced: &[Server]) -> anyhow::Result<()> {
        let name = &candidate.name;
        let node = match self.api.api::<core::Node>().get("", name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            node => node?,
        };
        let address = candidate.api.ip().to_string();
        let is_own = node.status.addresses.iter().any(|found| *found.address == *address)
            || displaced.iter().any(|server| server.name == *name);
        ensure!(
            is_own || !node.status.conditions.is_true(NodeConditionType::Ready),
            "the cluster has a Ready node named {name}: give another --node-name. If this machine takes its place, \
             repeat the command when that node is NotReady, about a minute after it has stopped or was restored"
        );
        Ok(())
    }

    fn key_files(&self) -> anyhow::Result<Vec<KeyFile>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(self.local.data_dir().pki())? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).filter(|name| !name.ends_with(".new"));
            let Some(name) = name.filter(|_| path.is_file()) else { continue };
            let content = BASE64_STANDARD.encode(fs::read(&path).with_context(|| path.display().to_string())?);
            files.push(KeyFile { name: name.to_owned(), mode: fs::metadata(&path)?.permissions().mode(), content });
        }
        Ok(files)
    }

    async fn remove(&self, removal: &Removal) -> anyhow::Result<()> {
        let _changing = self.changing.lock().await;
        let entries = changes::roster(self.local.store()).await?.entries();
        let is_meant = |server: &&Server| match removal.member {
            Some(_) => server.member == removal.member,
            None => server.name == removal.name && server.member.is_none(),
        };
        if let Some(server) = entries.iter().find(is_meant) {
            changes::remove(self.local.store(), server).await?;
        }
        self.local.refresh().await.map_err(Halt::into_error)
    }
}

fn takes_token(operation: &str) -> bool {
    matches!(operation, "settings" | "keys")
}

async fn read<T: DeserializeOwned>(mut content: Body) -> anyhow::Result<T> {
    let mut bytes = Vec::new();
    let deadline = Instant::now() + BODY_TIMEOUT;
    while let Some(frame) = timeout_at(deadline, content.frame()).await? {
        bytes.extend(frame.map_err(anyhow::Error::from_boxed)?.into_data().unwrap_or_default());
        ensure!(bytes.len() <= BODY_BYTES_MAX, "the request is too large");
    }
    Ok(serde_json::from_slice(&bytes)?)
}

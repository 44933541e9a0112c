//! The servers' side of [chosen tokens](node_agent::join::chosen).
//!
//! The first start that has one in its settings registers it: it stores the ordinary token that is derived from it, and
//! the answer that vouches for the authority. Whatever revokes ordinary tokens therefore revokes this one too. The
//! record of the registration stays, so that a revoked token does not return from the settings. The token itself is not
//! stored.
//!
//! A key keeps the role in which it was first registered, since a worker that has the servers' token can fetch all keys.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use anyhow::{Context as _, ensure};
use client::{Client, Get, Put};
use cluster_config::{
    data_dir::DataDir,
    options::{ClusterOptions, read_token},
};
use host::supervisor::Supervisor;
use node_agent::join::{
    chosen::{ChosenToken, Role},
    token::{self as worker_token, Token},
};
use serde::{Deserialize, Serialize};

use super::{local::LocalMember, servers, token};
use crate::transient::Unavailable;

/// The keys end with `ROLE/ID`.
const PREFIX: &str = "/rudder/chosen-tokens/";
const DESCRIPTION: &str = "chosen in the settings";

#[derive(Serialize, Deserialize)]
struct Registration {
    /// The hash of the question.
    question: String,
    answer: String,
}

#[derive(Debug, thiserror::Error)]
#[error("it has the servers' token, which would give each worker the cluster's keys")]
struct SameToken;

/// Those in this server's settings.
#[derive(Clone)]
pub struct ChosenTokens {
    tokens: Vec<ChosenToken>,
    /// Whether this start has tried to register them.
    has_tried: Arc<AtomicBool>,
}

impl ChosenTokens {
    /// `given` is the server's own `--token`, of any kind. Its join reports one that is invalid.
    pub fn read(options: &ClusterOptions, given: Option<&str>) -> anyhow::Result<Self> {
        let mut tokens = Vec::from_iter(read_for_workers(options, given)?);
        if let Some(Ok(Token::Chosen(token))) = given.map(token::parse) {
            tokens.push(token);
        }
        Ok(Self { tokens, has_tried: Arc::default() })
    }

    /// Like [`Self::read`], but a file that only new workers need does not keep a server of a cluster down.
    pub fn for_start(options: &ClusterOptions, given: Option<&str>) -> anyhow::Result<Self> {
        match Self::read(options, given) {
            Err(error) if DataDir::at(&options.node.data.data_dir).is_server() => {
                // Either file may be the wrong one.
                if error.is::<SameToken>() {
                    tracing::warn!("both chosen tokens are ignored: {error:#}");
                    return Ok(Self { tokens: Vec::new(), has_tried: Arc::default() });
                }
                tracing::warn!("a setting is ignored: {error:#}");
                Self::read(&ClusterOptions { worker_token_file: None, ..options.clone() }, given)
            }
            read => read,
        }
    }

    /// Registers them in the background, because a full store or a webhook that is down must not stop a start.
    pub fn start(&self, supervisor: &mut Supervisor, local: &LocalMember, api: &api_client::Client) {
        if let Some(own) = self.tokens.iter().find(|token| token.role == Role::Server) {
            // A token that a member is started with must not bring it back after a later removal.
            local.remember(|state| state.token = Some(own.id()));
        }
        let this = self.clone();
        let local = local.clone();
        let api = api.clone().with_retries();
        supervisor.spawn("chosen tokens", move |stop| {
            let this = this.clone();
            let local = local.clone();
            let api = api.clone();
            let register_all = async move {
                let registry = Registry { store: local.store(), api: &api, data_dir: local.data_dir() };
                let results = futures::future::join_all(this.tokens.iter().map(|token| registry.ensure(token))).await;
                this.has_tried.store(true, Ordering::Release);
                results.into_iter().collect::<anyhow::Result<()>>().map_err(|error| format!("{error:#}"))
            };
            async move { stop.run_until_cancelled(register_all).await.unwrap_or(Ok(())) }
        });
    }

    /// The answer to a joining machine's question, if that is of a registered token.
    pub(super) async fn answer(&self, store: &Client, question: &str) -> anyhow::Result<Option<String>> {
        let has_tried = self.has_tried.load(Ordering::Acquire);
        let all = servers::read_prefix::<Registration>(store, Get::prefix(PREFIX), PREFIX).await?;
        // The time that comparing hashes takes tells nothing about the question.
        let question = token::hash(question);
        let found = all.into_iter().find(|(_, registration)| registration.question == question);
        ensure!(found.is_some() || has_tried, Unavailable("the server is starting".into()));
        Ok(found.map(|(_, registration)| registration.answer))
    }
}

fn read_for_workers(options: &ClusterOptions, servers_token: Option<&str>) -> anyhow::Result<Option<ChosenToken>> {
    let read = |path| {
        let text = read_token(path)?;
        let is_servers = servers_token.is_some_and(|token| token.trim().eq_ignore_ascii_case(&text));
        ensure!(!is_servers, SameToken);
        ChosenToken::parse(&text, Role::Worker)
    };
    options.worker_token_file.as_deref().map(read).transpose().context("--worker-token-file")
}

fn prefix(role: Role) -> String {
    format!("{PREFIX}{}/", role.name())
}

/// The store has the servers' tokens, and the API has the workers'.
struct Registry<'a> {
    store: &'a Client,
    api: &'a api_client::Client,
    data_dir: &'a DataDir,
}

impl Registry<'_> {
    /// A new token takes the place of the former one of its role. The record comes last, so this is safe to repeat.
    async fn ensure(&self, chosen: &ChosenToken) -> anyhow::Result<()> {
        let role = chosen.role;
        let id = chosen.id();
        let setting = role.setting();
        let other = chosen.in_other_role();
        if self.registered(other.role).await?.contains(&other.id()) {
            let owner = other.role.name();
            tracing::warn!("the token in `{setting}` is ignored, because it is or was the {owner}s' token");
            return Ok(());
        }
        let registered = self.registered(role).await?;
        if registered.contains(&id) {
            if !self.exists(role, &id).await? {
                tracing::warn!("the token {id} in `{setting}` is revoked: choose a new one for machines that join");
            }
            return Ok(());
        }
        for former in &registered {
            self.revoke(role, former).await?;
        }
        let fingerprint = worker_token::own_fingerprint(self.data_dir)?;
        self.put(role, &id, &chosen.secret(&fingerprint)).await?;
        let registration =
            Registration { question: token::hash(&chosen.question(&fingerprint)), answer: chosen.answer(&fingerprint) };
        self.store.put(Put::new(prefix(role) + &id, serde_json::to_vec(&registration)?)).await?;
        tracing::info!(token = id, role = role.name(), "machines can join with the chosen token");
        Ok(())
    }

    /// The ids of all tokens that this role has had.
    async fn registered(&self, role: Role) -> anyhow::Result<Vec<String>> {
        let prefix = prefix(role);
        let all = servers::read_prefix::<Registration>(self.store, Get::prefix(prefix.clone()), &prefix).await?;
        Ok(all.into_iter().map(|(id, _)| id).collect())
    }

    async fn exists(&self, role: Role, id: &str) -> anyhow::Result<bool> {
        match role {
            Role::Server => Ok(token::list(self.store).await?.iter().any(|(stored, _)| stored == id)),
            Role::Worker => worker_token::exists(self.api, id).await,
        }
    }

    async fn revoke(&self, role: Role, id: &str) -> anyhow::Result<bool> {
        match role {
            Role::Server => token::revoke(self.store, id).await,
            Role::Worker => worker_token::revoke(self.api, id).await,
        }
    }

    async fn put(&self, role: Role, id: &str, secret: &str) -> anyhow::Result<()> {
        match role {
            Role::Server => token::put(self.store, id, secret, None, DESCRIPTION).await,
            // Without the usage `signing`, which would publish a signature in `cluster-info`.
            Role::Worker => match self.api.api().create(&worker_token::object(id, secret, DESCRIPTION)).await {
                Err(error) if !error.is_already_exists() => Err(error.into()),
                _ => Ok(()),
            },
        }
    }
}

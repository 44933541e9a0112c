//! `rudder token`, for the tokens of workers and of servers.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api_client::{Client, Selection};
use api_types::{ApiObject as _, core::Secret};
use clap::{Args, Subcommand};
use cluster_config::{
    data_dir::DataDir,
    options::{DataOptions, parse_duration},
};
use control_plane::membership;
use node_agent::join::token::{self, NAMESPACE, SECRET_PREFIX};
use terminal::table;
use time::OffsetDateTime;

#[derive(Debug, Clone, Args)]
#[group(skip)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TokenOptions {
    #[command(subcommand)]
    pub command: Option<Command>,

    #[command(flatten)]
    pub data: DataOptions,

    /// How long machines may join with the token. 0 means no limit.
    #[arg(long, default_value = "24h", value_parser = parse_duration)]
    pub ttl: Duration,

    /// Makes a token for a further server. Whoever has it obtains the cluster's keys.
    #[arg(long)]
    pub control_plane: bool,
}

#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Lists the tokens with which machines can join.
    List(DataOptions),
    /// Revokes a token. Machines that have joined with it stay.
    Revoke {
        /// The token's id, as `rudder token list` shows it.
        id: String,
        #[command(flatten)]
        data: DataOptions,
    },
}

pub async fn run(options: TokenOptions) -> anyhow::Result<()> {
    let data_dir = DataDir::at(&options.data.data_dir);
    match options.command {
        Some(command) => list_or_revoke(command).await,
        None if options.control_plane => membership::token::create(&data_dir, options.ttl).await,
        None => token::create(&data_dir, options.ttl).await,
    }
}

async fn list_or_revoke(command: Command) -> anyhow::Result<()> {
    let (Command::List(data) | Command::Revoke { data, .. }) = &command;
    let data_dir = DataDir::at(&data.data_dir);
    let store = membership::connect(&data_dir)?;
    let api = Client::from_kubeconfig(&data_dir.admin_conf())?.with_retries();
    match &command {
        Command::List(_) => list(&api, &store).await,
        Command::Revoke { id, .. } => revoke(&api, &store, id).await,
    }
}

async fn list(api: &Client, store: &client::Client) -> anyhow::Result<()> {
    let row = |id: &str, role: &str, expires: Option<OffsetDateTime>, description: String| {
        let expires = match expires {
            Some(time) if time <= OffsetDateTime::now_utc() => "expired".to_owned(),
            Some(time) => schema::time::format(time),
            None => "never".to_owned(),
        };
        [id.to_owned(), role.to_owned(), expires, description]
    };
    let mut rows = Vec::new();
    let bootstrap = Selection::all().namespace(NAMESPACE).fields("type=bootstrap.kubernetes.io/token");
    for secret in api.api::<Secret>().list(&bootstrap).await? {
        let Some(id) = secret.name().strip_prefix(SECRET_PREFIX) else { continue };
        let text = |key| secret.data.get(key).map(|value| String::from_utf8_lossy(value).into_owned());
        // The API server takes a time that it cannot parse as past.
        let expires = text("expiration").filter(|text| !text.is_empty());
        let expires = expires.map(|text| schema::time::parse(&text).unwrap_or(OffsetDateTime::UNIX_EPOCH));
        rows.push(row(id, "worker", expires, text("description").unwrap_or_default()));
    }
    for (id, token) in membership::token::list(store).await? {
        let expires = token.expires.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
        rows.push(row(&id, "server", expires, token.description));
    }
    table::print(["ID", "JOINS AS", "EXPIRES", "DESCRIPTION"], &rows);
    Ok(())
}

/// `text` may be a whole token, so errors repeat only its id.
async fn revoke(api: &Client, store: &client::Client, text: &str) -> anyhow::Result<()> {
    let is_id = |part: &&str| part.len() == 6 && part.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let text = text.trim();
    let id = text.strip_prefix(membership::token::KIND).unwrap_or(text).split('.').next().filter(is_id);
    let id = id.context("a token's id has 6 letters and digits: `rudder token list` shows it")?;
    let was_worker = token::revoke(api, id).await?;
    let was_server = membership::token::revoke(store, id).await?;
    ensure!(was_worker || was_server, "there is no token {id}: `rudder token list` shows all");
    println!("The token {id} is revoked.");
    Ok(())
}

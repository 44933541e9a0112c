//! `rudder join --control-plane`: fetches the cluster's keys with a server token. The server then adds itself to the
//! store when it starts (`membership::enrollment`), so the token is needed only once and its secret is never written to disk.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, bail, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use cluster_config::{
    built_ins::Disabled,
    data_dir::{self, DataDir},
    options::{ClusterOptions, JoinOptions},
    preflight, unit,
};
use credentials::{
    certificates,
    key_files::{self, ENCRYPTION_FILE},
};
use host::files;
use lifecycle::plan::{self, Join, Reply};
use node_agent::{
    join::{
        discovery, retry,
        token::{Access, Token},
    },
    machine,
};
use terminal::progress::Step;
use time::OffsetDateTime;
use tokio::time::timeout;

use crate::{
    checks,
    membership::{
        founding, identity, local, lost_disk, peer,
        protocol::{self, Candidate, Keys, Remote, Settings, Unauthorized},
        skew,
        state::{ExternalStore, Stage, State},
        token::{self, KIND as SERVER_TOKEN},
    },
    transient::wait_for_server,
};

/// In seconds. Beyond it, one server would reject the service account tokens that another has just issued.
pub const CLOCK_SKEW_MAX: i64 = 60;
/// How long each question about an earlier membership may delay a start.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);

/// Leaves the data directory ready for a start. That start creates the cluster if [`founding`] says so.
pub async fn prepare(options: &JoinOptions, data_dir: &DataDir, as_service: bool) -> anyhow::Result<()> {
    data_dir.check_is_free()?;
    let is_boot = options.is_boot();
    let given = options.token.as_deref().filter(|token| !token.is_empty());
    let parse = || anyhow::Ok((discovery::server_urls(&options.server)?, given.map(token::parse).transpose()?));
    let (servers, token) = match parse() {
        Err(error) if is_boot && data_dir.is_server() => {
            tracing::warn!("the settings for joining are not used: {error:#}");
            return Ok(());
        }
        parsed => parsed?,
    };
    if is_boot
        && let Some(Token::Chosen(chosen)) = &token
        && founding::settle(&servers, chosen, &options.cluster, data_dir).await?
    {
        return Ok(());
    }
    let disk = identity::observe(data_dir).await?;
    let state = State::read(data_dir)?;
    let given = token.as_ref().map(|token| plan::Token { id: token.id(), is_typed: as_service });
    let is_new = plan::has_new_token(&disk, given.as_ref());
    let reply = match (&state, &token) {
        (Some(state), Some(token)) if is_new || state.is_joining() => ask(&servers, token, state, data_dir).await?,
        _ => Reply::Unknown,
    };
    let join = plan::join_server(&disk, given.as_ref(), reply, is_boot)?;
    let token_id = given.map(|token| token.id);
    match (join, &state) {
        (Join::Fetch, _) => {}
        (Join::Resume, Some(state)) => {
            let _lock = lock(data_dir, as_service).await?;
            let token = token_id.or(state.token.clone());
            return State { stage: joining(options), token, ..state.clone() }.write(data_dir);
        }
        (Join::Start | Join::Resume, _) => {
            let is_only_server = disk.record().is_some_and(|record| !record.has_others);
            if token.is_some() && (reply == Reply::OtherCluster || is_only_server && reply == Reply::Unknown) {
                tracing::warn!("this machine starts the cluster that it has, and does not join {}", servers.join(", "));
            }
            // After a restore on a new machine, the token in its settings is not a request to join either.
            let is_left_over = is_boot && is_only_server && disk.store.is_some() && reply == Reply::Unknown;
            if (reply == Reply::IsMember || is_left_over && is_new)
                && let Err(error) = record_token(token_id, data_dir)
            {
                tracing::debug!("the token is not recorded: {error:#}");
            }
            return Ok(());
        }
    }
    let token = token.context("--token is missing")?;
    let peer_port = options.cluster.store.peer_port.unwrap_or(peer::DEFAULT_PORT);
    let servers = instead_of_itself(&servers, options.cluster.port, peer_port).await.map_or(servers, |url| vec![url]);
    let _step = Step::begin(&format!("Fetching the cluster's keys from {}", servers.join(" or ")));
    let Access { server, authority, credential } = retry::until_answered(|| token.verify_any(&servers)).await?;
    let remote = Remote::new(&server, authority, credential)?;
    skew::check_server(&server, &wait_for_server(|| remote.call("status", &())).await?)?;
    let settings: Settings = wait_for_server(|| remote.call("settings", &())).await?;
    check_settings(&options.cluster, &settings)?;

    let _lock = lock(data_dir, as_service && state.is_some()).await?;
    preflight::port_is_free("--port", options.cluster.port)?;
    let node = checks::joining_node(&options.cluster, data_dir, &settings.ranges.parse()?)?;
    let candidate = Candidate {
        name: node.name.clone(),
        api: SocketAddr::new(node.address, options.cluster.port),
        peer: (!settings.has_external_store).then(|| SocketAddr::new(node.address, peer_port)),
        replace: replaced(options),
        member: None,
    };
    // The server checks that it reaches this port.
    let _listener = candidate.peer.map(peer::bind).transpose()?;
    let keys: Keys = wait_for_server(|| remote.call("keys", &candidate)).await?;
    for address in &keys.peers {
        peer::probe(*address).await.with_context(|| format!("this machine cannot reach the peer port at {address}"))?;
    }

    if state.is_none() {
        check_replaces_no_key(&keys, data_dir)?;
    }
    check_adds_no_encryption(&keys, data_dir)?;

    // The next record no longer says whose the store is.
    if !plan::keeps_store(&disk) {
        identity::set_store_aside(data_dir)?;
    }
    // A start refuses this stage, so that it cannot found a second cluster with some of the keys.
    let mut state = State { stage: Stage::Copying, token: token_id, ..State::default() };
    data_dir.save_node_name(&node.name)?;
    state.write(data_dir)?;
    machine::record(data_dir, &node);
    identity::set_store_aside(data_dir)?;
    data_dir.secure()?;
    save_keys(&keys, data_dir)?;
    // The address that the token was used with may be the only one that this machine reaches.
    state.others = std::iter::once(server).chain(keys.servers).collect();
    state.others.dedup();
    state.cluster = settings.roll.cluster;
    (state.peer, state.ranges, state.generation) = (candidate.peer, Some(settings.ranges), keys.generation);
    State { stage: joining(options), external: ExternalStore::of(&options.cluster.store), ..state }.write(data_dir)
}

/// A file that names only the first server tells it to join itself after a reinstallation. It joins one that calls its
/// peer port, which must prove the token's authority like any other. Another machine's address cannot be bound, and
/// gives `None`.
async fn instead_of_itself(servers: &[String], api_port: u16, peer_port: u16) -> Option<String> {
    let [server] = servers else { return None };
    let named = peer::address(server).filter(|named| named.port() == api_port)?;
    let caller = lost_disk::calling_server(SocketAddr::new(named.ip(), peer_port), api_port).await?;
    Some(peer::url(SocketAddr::new(caller, api_port)))
}

fn replaced(options: &JoinOptions) -> Option<String> {
    options.replace.as_deref().map(|name| name.trim().to_ascii_lowercase())
}

fn joining(options: &JoinOptions) -> Stage {
    Stage::Joining { replace: replaced(options) }
}

async fn lock(data_dir: &DataDir, stops_service: bool) -> anyhow::Result<data_dir::Lock> {
    if stops_service {
        unit::stop().await?;
    }
    data_dir.lock()
}

/// A token that a member is started with must not bring it back after a later removal.
fn record_token(token: Option<String>, data_dir: &DataDir) -> anyhow::Result<()> {
    let _lock = data_dir.lock()?;
    State::read(data_dir)?.map_or(Ok(()), |state| State { token, ..state }.write(data_dir))
}

/// Asks the server that the token is for about this machine. A start must not depend on the answer.
async fn ask(servers: &[String], token: &Token, state: &State, data_dir: &DataDir) -> anyhow::Result<Reply> {
    let Ok(Ok(Access { server, authority, credential })) = timeout(ASK_TIMEOUT, token.verify_any(servers)).await else {
        return Ok(Reply::Unknown);
    };
    let remote = Remote::new(&server, authority.clone(), credential)?;
    let settings = timeout(ASK_TIMEOUT, remote.call::<Settings>("settings", &())).await;
    let roll = settings.ok().and_then(Result::ok).map(|settings| settings.roll);
    let ids = state.cluster.as_ref().zip(roll.as_ref().and_then(|roll| roll.cluster.as_ref()));
    let is_other = match ids {
        Some((own, other)) => own != other,
        None => has_other_keys(&server, &authority, data_dir).await?,
    };
    if is_other {
        return Ok(Reply::OtherCluster);
    }
    let Some(roll) = roll.filter(|roll| roll.generation >= state.generation) else { return Ok(Reply::Unknown) };
    let own_name = data_dir.node_name(None)?;
    let is_own = |(name, member): &(String, Option<u64>)| match state.member {
        Some(_) => *member == state.member,
        None => *name == own_name,
    };
    if !roll.servers.iter().any(is_own) {
        return Ok(Reply::IsNoMember);
    }
    let as_server = async { Remote::as_server(&server, data_dir)?.call::<Option<String>>("locate", &own_name).await };
    let is_rejected = matches!(timeout(ASK_TIMEOUT, as_server).await, Ok(Err(error)) if error.is::<Unauthorized>());
    Ok(if is_rejected { Reply::RejectsKeys } else { Reply::IsMember })
}

/// Whether the server, which has the token's authority, cannot be verified with this machine's. After a rotation it can.
async fn has_other_keys(server: &str, authority: &str, data_dir: &DataDir) -> anyhow::Result<bool> {
    let Some(own) = files::read_if_exists(&data_dir.pki().join("ca.crt"))? else { return Ok(false) };
    let differs = certificates::pem_fingerprint(&own)? != certificates::pem_fingerprint(authority)?;
    Ok(differs && protocol::status(server, data_dir).await.is_none())
}

fn check_settings(options: &ClusterOptions, settings: &Settings) -> anyhow::Result<()> {
    local::check_port(options.port, settings.port)?;
    options.disabled(settings.disabled.as_deref().map(Disabled::parse).as_ref())?;
    match (settings.has_external_store, options.store.is_embedded()) {
        (true, true) => bail!("--etcd-servers is missing: this cluster has an external store"),
        (false, false) => bail!("--etcd-servers: this cluster's servers use the embedded store"),
        _ => {}
    }
    let skew = OffsetDateTime::now_utc().unix_timestamp() - settings.time;
    let direction = if skew > 0 { "ahead of" } else { "behind" };
    ensure!(skew.abs() <= CLOCK_SKEW_MAX, "this machine's clock is {} s {direction} the server's: set it", skew.abs());
    Ok(())
}

/// The directory may hold an administrator's own authority, or the encryption keys of an external store.
fn check_replaces_no_key(keys: &Keys, data_dir: &DataDir) -> anyhow::Result<()> {
    for file in &keys.files {
        let path = data_dir.pki().join(&file.name);
        let differs = std::fs::read(&path).is_ok_and(|own| BASE64_STANDARD.encode(own) != file.content);
        ensure!(!differs, "{} is not this cluster's: move it away", path.display());
    }
    Ok(())
}

/// This server would encrypt Secrets with a key that the others do not have.
fn check_adds_no_encryption(keys: &Keys, data_dir: &DataDir) -> anyhow::Result<()> {
    let path = data_dir.pki().join(ENCRYPTION_FILE);
    let is_replaced = keys.files.iter().any(|file| file.name == ENCRYPTION_FILE);
    ensure!(is_replaced || !path.exists(), "{} is not this cluster's: move it away", path.display());
    Ok(())
}

fn save_keys(keys: &Keys, data_dir: &DataDir) -> anyhow::Result<()> {
    key_files::remove_rotation(&data_dir.pki())?;
    for file in &keys.files {
        let is_plain = std::path::Path::new(&file.name).file_name().is_some_and(|name| *name == *file.name);
        ensure!(is_plain, "the server sent a key named {:?}", file.name);
        files::write_bytes(
            &data_dir.pki().join(&file.name),
            &BASE64_STANDARD.decode(&file.content)?,
            file.mode & 0o644,
        )?;
    }
    Ok(())
}

/// Checks the form of the servers' URLs and of a token of any kind.
pub fn check_arguments(server: Option<&str>, token: Option<&str>) -> anyhow::Result<()> {
    server.map(discovery::server_urls).transpose().context("--server")?;
    token.map(|token| parse_any(token, false)).transpose().map(drop)
}

/// Parses a token of any kind. Only a printed one says whether it is a server's.
pub fn parse_any(text: &str, is_server: bool) -> anyhow::Result<Token> {
    let is_servers = if text.contains('.') { text.trim().starts_with(SERVER_TOKEN) } else { is_server };
    if is_servers { token::parse(text) } else { Token::for_worker(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_the_cluster_does_not_have_are_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(directory.path());
        let keys = Keys { files: Vec::new(), servers: Vec::new(), peers: Vec::new(), generation: 0 };
        let [revoked, foreign] = [key_files::OTHER_TOKEN_KEY, ENCRYPTION_FILE].map(|name| data_dir.pki().join(name));
        files::write(&revoked, "", 0o600).unwrap();
        check_adds_no_encryption(&keys, &data_dir).unwrap();
        files::write(&foreign, "", 0o600).unwrap();
        assert!(check_adds_no_encryption(&keys, &data_dir).is_err());
        save_keys(&keys, &data_dir).unwrap();
        assert!(!revoked.exists() && foreign.exists());
    }

    #[test]
    fn flags_and_clock_must_fit_the_cluster() {
        let check = |flags: &[&str], behind: i64| {
            let options = ClusterOptions::parse(flags.iter().copied()).unwrap();
            let time = OffsetDateTime::now_utc().unix_timestamp() + behind;
            let settings = Settings {
                ranges: String::new(),
                port: 6443,
                has_external_store: false,
                disabled: None,
                time,
                roll: protocol::Roll { cluster: None, generation: 0, servers: Vec::new() },
            };
            check_settings(&options, &settings).map_err(|error| error.to_string())
        };
        assert_eq!(check(&[], 20), Ok(()));
        assert!(check(&[], 600).unwrap_err().contains("behind the server's"));
        assert!(check(&[], -600).unwrap_err().contains("ahead of the server's"));
        assert!(check(&["--port=7443"], 0).unwrap_err().ends_with("7443: the other servers of this cluster use 6443"));
        assert!(check(&["--etcd-servers=http://10.0.0.9:2379"], 0).unwrap_err().contains("embedded store"));
    }
}

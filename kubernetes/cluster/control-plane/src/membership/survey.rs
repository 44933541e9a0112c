//! Asks whether the cluster still serves elsewhere, before a recovery or a restore makes this machine its only server.

use std::{io, time::Duration};

use api_client::{Client, Error, Trust};
use cluster_config::data_dir::DataDir;
use futures::future::join_all;
use http::Method;
use lifecycle::plan::{self, Answer};
use tokio::{net::TcpStream, time::timeout};

use super::{
    changes::NO_MAJORITY,
    identity,
    protocol::{self, Remote},
    servers::Roster,
    state::State,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than a server waits for its store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Refuses a recovery that is not needed, or that may split a working cluster.
pub(crate) async fn check_recovery(data_dir: &DataDir, is_forced: bool) -> anyhow::Result<()> {
    let disk = identity::observe(data_dir).await?;
    plan::recover(&disk, &[], is_forced)?;
    let state = State::read(data_dir)?.unwrap_or_default();
    let answers = if data_dir.lock().is_err() && Roster::read(&state.connect(data_dir)?).await.is_ok() {
        vec![("localhost".to_owned(), Answer::Majority)]
    } else {
        ask_others(&state, data_dir).await?
    };
    Ok(plan::recover(&disk, &answers, is_forced)?)
}

/// Repeats the check if `records`, which are from the survivor's whole log, have servers that it had not saved.
#[cfg(feature = "embedded-store")]
pub(crate) async fn check_unsaved_servers(
    data_dir: &DataDir,
    records: Vec<super::servers::Server>,
    is_forced: bool,
) -> anyhow::Result<()> {
    let mut state = State::read(data_dir)?.unwrap_or_default();
    let name = data_dir.node_name(None)?;
    let member = state.member;
    if state.add_others(records.into_iter().filter(|server| !server.is(&name, member)).map(|server| server.url)) {
        state.write(data_dir)?;
        plan::recover(&identity::read_disk(data_dir)?, &ask_others(&state, data_dir).await?, is_forced)?;
    }
    Ok(())
}

async fn ask_others(state: &State, data_dir: &DataDir) -> anyhow::Result<Vec<(String, Answer)>> {
    let own = state.descent();
    let ask_other = async |url: &String| {
        if protocol::status(url, data_dir).await.is_some_and(|status| status.descent_beside(&own).succeeds(&own)) {
            return Ok((url.clone(), Answer::Recovered));
        }
        let remote = Remote::as_server(url, data_dir)?;
        Ok((url.clone(), ask(url, remote.request("majority", b"null".to_vec())).await))
    };
    join_all(state.others.iter().map(ask_other)).await.into_iter().collect()
}

/// Refuses a restore beside servers that work, with which the workers would stay. `authority` is the backup's (PEM).
pub async fn check_restore(
    data_dir: &DataDir,
    servers: impl IntoIterator<Item = String>,
    authority: Vec<u8>,
    is_forced: bool,
) -> anyhow::Result<()> {
    let trust = Trust { authorities: Some(authority), identity: None };
    let ask_server = async |url: String| {
        let ready = async { Client::connect(&url, &trust, None)?.request_bytes(Method::GET, "/readyz", None).await };
        let answer = ask(&url, ready).await;
        (url, answer)
    };
    let answers = join_all(servers.into_iter().filter(|_| !is_forced).map(ask_server)).await;
    // Only a server has a record that can be damaged, and the restore replaces it.
    Ok(plan::restore(&identity::read_disk(data_dir).unwrap_or_default(), &answers, is_forced)?)
}

/// The URLs of the servers that are stopped. Their machines refuse the connection, unlike those that are off or cut off.
pub async fn find_stopped(urls: impl IntoIterator<Item = String>) -> Vec<String> {
    let if_stopped = async |url: String| {
        connect(&url).await.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused).then_some(url)
    };
    join_all(urls.into_iter().map(if_stopped)).await.into_iter().flatten().collect()
}

async fn connect(url: &str) -> io::Result<()> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(url.trim_start_matches("https://"))).await?.map(drop)
}

/// `question` succeeds if the server has a majority. Only the server's own word counts as a no.
async fn ask<T>(url: &str, question: impl Future<Output = Result<T, Error>>) -> Answer {
    if connect(url).await.is_err() {
        return Answer::Silent;
    }
    match timeout(ANSWER_TIMEOUT, question).await {
        Ok(Ok(_)) => Answer::Majority,
        Ok(Err(error)) if error.code() >= Some(500) || error.to_string().contains(NO_MAJORITY) => Answer::NoMajority,
        Ok(Err(error)) => Answer::Unclear(error.to_string()),
        Err(_) => Answer::Unclear("no answer in time".into()),
    }
}

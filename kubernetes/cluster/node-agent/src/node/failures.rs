//! Publishes what this process keeps retrying ([`host::failures`]).
//!
//! A file has it for `rudder status` and `rudder doctor` on this machine, which must work without an API server. A
//! condition of the Node has it for `rudder why` and for other machines. The Ready condition is not affected.

use std::{convert::Infallible, path::Path, time::Duration};

use api_client::Client;
use api_types::{
    Condition as _,
    core::{Node, NodeCondition},
    meta::ConditionStatus,
};
use host::{failures, files};
use time::OffsetDateTime;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// It is not in the data directory, whose disk may be the cause.
const FILE: &str = "/run/rudder-failures";
/// The Node has this condition only while it is true. Its message has a line for each failure.
const CONDITION: &str = "PartsFailing";
const MAX_LINES: usize = 20;
const INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_secs(5);

/// The failures of the `rudder` that runs on this machine. One that was killed leaves its last ones behind.
pub fn of_this_machine() -> Result<Vec<String>, files::Error> {
    Ok(files::read_if_exists(Path::new(FILE))?.unwrap_or_default().lines().map(str::to_owned).collect())
}

/// The failures that a node has last reported.
pub fn of_node(node: &Node) -> Vec<String> {
    let condition = node.status.conditions.find(CONDITION).filter(|condition| condition.is_true());
    condition.into_iter().flat_map(|condition| condition.message.lines()).map(str::to_owned).collect()
}

pub(super) async fn publish(client: Client, name: String, stop: CancellationToken) -> Result<(), files::Error> {
    stop.run_until_cancelled(futures::future::join(keep_file(), keep_condition(&client, &name))).await;
    files::remove(Path::new(FILE))
}

fn current() -> Vec<String> {
    let mut lines = failures::current();
    lines.truncate(MAX_LINES);
    lines
}

async fn keep_file() -> Infallible {
    let tracker = failures::Tracker::new("failure report");
    let mut written = None;
    loop {
        let lines = current();
        if written.as_ref() != Some(&lines) {
            let path = Path::new(FILE);
            let saved =
                if lines.is_empty() { files::remove(path) } else { files::write(path, &lines.join("\n"), 0o600) };
            tracker.set(saved.as_ref().err().map(ToString::to_string).into_iter().collect());
            written = saved.is_ok().then_some(lines);
        }
        sleep(INTERVAL).await;
    }
}

/// It compares with the Node itself, which an earlier process or a restore may have left with another list.
async fn keep_condition(client: &Client, name: &str) -> Infallible {
    let nodes = client.informer::<Node>();
    loop {
        let lines = current();
        if nodes.get("", name).is_some_and(|node| of_node(&node) != lines) {
            let written = timeout(REQUEST_TIMEOUT, write_condition(client, name, &lines)).await;
            if let Ok(Err(error)) = written {
                tracing::debug!(%error, "the Node's condition {CONDITION} is not current");
                sleep(BACKOFF).await;
            }
        }
        sleep(INTERVAL).await;
    }
}

async fn write_condition(client: &Client, name: &str, lines: &[String]) -> Result<(), api_client::Error> {
    let mut node = client.api::<Node>().get("", name).await?;
    let now = Some(OffsetDateTime::now_utc().into());
    let since = node.status.conditions.find(CONDITION).and_then(|condition| condition.last_transition_time);
    node.status.conditions.unset(CONDITION);
    if !lines.is_empty() {
        node.status.conditions.push(NodeCondition {
            type_: CONDITION.into(),
            status: ConditionStatus::True,
            reason: "Retrying".into(),
            message: lines.join("\n").into(),
            last_heartbeat_time: now,
            last_transition_time: since.or(now),
            ..NodeCondition::default()
        });
    }
    client.api().update_status(&node).await.map(drop)
}

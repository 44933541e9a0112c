//! Keeps a member from starting beside members that are more than one release of Pintle away.
//!
//! The cluster version cannot tell, because it is that of etcd's API, which several releases of Pintle share.

use std::time::Duration;

use futures::future::try_join_all;
use serde::Deserialize;
use version_skew::Skew;

use crate::{
    context::Context,
    peer_http::{CLUSTER_HEADER, PeerHttp},
};

/// How long a silent member delays a start.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The part of `/version` that etcd lacks.
#[derive(Deserialize)]
struct Version {
    pintle: String,
}

/// The version of the Pintle at this peer URL. It is `None` for etcd, and without an answer.
pub async fn pintle_version(http: &PeerHttp, url: &str, timeout: Duration) -> Option<String> {
    let version: Version = http.get(url, "/version", timeout).await.ok()?.json().ok()?;
    Some(version.pintle)
}

/// Asks the other members. Call it once this member serves its peers, or members that start together wait for each other.
pub async fn check_members(ctx: &Context) -> Result<(), Skew> {
    let members = ctx.node.members();
    let mut checks = Vec::new();
    for member in members.iter().filter(|member| member.id != ctx.member) {
        checks.extend(member.peer_urls.iter().map(|url| check_member(ctx, member, url)));
    }
    try_join_all(checks).await.map(drop)
}

async fn check_member(ctx: &Context, member: &raft::Member, url: &str) -> Result<(), Skew> {
    let Some(version) = pintle_version(&ctx.peer_http, url, ANSWER_TIMEOUT).await else { return Ok(()) };
    match version_skew::check(&format!("the member {} at {url}", member.id), &version) {
        Err(skew) if is_in_this_cluster(ctx, url).await => Err(skew),
        _ => Ok(()),
    }
}

/// Another cluster may have a dead member's address, or still run at the addresses of one that is being restored.
async fn is_in_this_cluster(ctx: &Context, url: &str) -> bool {
    let answer = ctx.peer_http.get(url, "/members", ANSWER_TIMEOUT).await;
    answer.is_ok_and(|answer| answer.headers.get(CLUSTER_HEADER).is_some_and(|id| *id == ctx.cluster.to_string()))
}

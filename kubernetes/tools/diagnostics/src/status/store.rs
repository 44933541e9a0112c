//! The store: its leader, quorum, size and alarms.

use std::time::Duration;

use client::{Client, pb::StatusResponse};
use control_plane::membership::{
    peer,
    servers::{self, Roster},
};
use futures::future::join_all;
use serde::Serialize;

use super::{
    checks::{Check, Checks},
    cluster::{Health, Server},
    machine::{Machine, Role},
};
use crate::findings::{Finding, size};

/// The share of the quota from which its use is a finding.
const QUOTA_WARNING: f64 = 0.8;

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Store {
    pub is_external: bool,
    /// Whether a linearizable read was answered.
    pub has_quorum: bool,
    pub leader: Option<String>,
    pub voters: Option<usize>,
    pub revision: Option<i64>,
    /// What counts towards the quota: the live data of the embedded store, the files of an external one.
    pub size_bytes: Option<i64>,
    /// etcd reports it from 3.6 on.
    pub quota_bytes: Option<i64>,
    pub alarms: Vec<Alarm>,
    /// Those of an external store.
    pub endpoints: Vec<Endpoint>,
}

#[derive(Serialize)]
pub struct Alarm {
    /// `NOSPACE` or `CORRUPT`.
    pub name: String,
    pub member: String,
}

#[derive(Serialize)]
pub struct Endpoint {
    pub url: String,
    pub error: Option<String>,
}

/// What this server's member knows, which it tells without a quorum too.
pub struct Embedded {
    client: Client,
    endpoint: String,
    status: StatusResponse,
    roster: Roster,
}

impl Embedded {
    pub async fn read(machine: &Machine, limit: Duration) -> Option<Self> {
        if machine.role != Role::Server || machine.state.external.is_some() || machine.process.is_none() {
            return None;
        }
        let client = machine.state.connect(&machine.data_dir).ok()?.with_request_timeout(limit);
        let endpoint = machine.data_dir.store_endpoint();
        let status = client.status(&endpoint).await.ok()?;
        let roster = Roster::read_local(&client).await.ok()?;
        Some(Self { client, endpoint, status, roster })
    }

    pub fn servers(&self, machine: &Machine) -> Vec<Server> {
        let server = |entry: servers::Server| {
            let member = entry.member.and_then(|id| self.roster.member(id));
            Server {
                is_own: entry.name == machine.name,
                role: self.roster.role(&entry, self.status.leader),
                peer: member.and_then(|member| peer::address(member.peer_ur_ls.first()?)),
                url: Some(entry.url).filter(|url| !url.is_empty()),
                name: Some(entry.name),
                ..Server::default()
            }
        };
        self.roster.entries().into_iter().map(server).collect()
    }

    pub async fn summary(&self) -> Store {
        Store {
            has_quorum: self.status.leader != 0 && self.client.health(&self.endpoint).await.is_ok(),
            voters: Some(self.roster.members.iter().filter(|member| !member.is_learner).count()),
            size_bytes: Some(self.status.db_size_in_use),
            ..Store::of(&self.status, |id| self.roster.name_of(id))
        }
    }
}

impl Store {
    fn of(status: &StatusResponse, name_of: impl Fn(u64) -> String) -> Self {
        let alarm = |error: &String| {
            let (member, name) = error.trim().strip_prefix("memberID:")?.split_once("alarm:")?;
            Some(Alarm { name: name.to_owned(), member: name_of(member.trim().parse().ok()?) })
        };
        Self {
            leader: (status.leader != 0).then(|| name_of(status.leader)),
            revision: status.header.as_ref().map(|header| header.revision),
            size_bytes: Some(status.db_size),
            quota_bytes: Some(status.db_size_quota).filter(|quota| *quota > 0),
            alarms: status.errors.iter().filter_map(alarm).collect(),
            ..Self::default()
        }
    }

    /// The store of `--etcd-servers`, whether `rudder` runs or not. A proxy or its permissions may allow only reads.
    pub async fn external(machine: &Machine, limit: Duration) -> Option<Self> {
        let (urls, _) = machine.state.external.as_ref()?.endpoints();
        let client = match machine.state.connect(&machine.data_dir) {
            Ok(client) => client.with_request_timeout(limit),
            Err(error) => {
                let endpoints = urls.into_iter().map(|url| Endpoint { url, error: Some(format!("{error:#}")) });
                return Some(Self { is_external: true, endpoints: endpoints.collect(), ..Self::default() });
            }
        };
        let (health, statuses, members) = tokio::join!(
            join_all(urls.iter().map(|url| client.health(url))),
            join_all(urls.iter().map(|url| client.status(url))),
            client.member_list(false),
        );
        let members = members.map_or_else(|_| Vec::new(), |listed| listed.members);
        let name_of = |id: u64| {
            let member = members.iter().find(|member| member.id == id);
            member.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
        };
        let largest = statuses.iter().flatten().max_by_key(|status| (status.leader != 0, status.db_size));
        let endpoint = |(url, health): (&String, &client::Result<()>)| Endpoint {
            url: url.clone(),
            error: health.as_ref().err().map(ToString::to_string),
        };
        Some(Self {
            is_external: true,
            has_quorum: health.iter().any(Result::is_ok),
            voters: Some(members.iter().filter(|member| !member.is_learner).count()).filter(|count| *count > 0),
            endpoints: urls.iter().zip(&health).map(endpoint).collect(),
            ..largest.map_or_else(Self::default, |status| Self::of(status, name_of))
        })
    }

    pub(super) fn check(&self, servers: &[Server], checks: &mut Checks) {
        for Endpoint { url, error } in &self.endpoints {
            let Some(error) = error else { continue };
            let cure = "start that member, or correct --etcd-servers and its TLS files";
            let message = format!("the store at {url} serves no requests: {error}");
            checks.add(
                Check::STORE,
                "",
                &format!("endpoint {}", url.rsplit('@').next().unwrap_or(url)),
                Finding::warning(message, cure),
            );
        }
        if !self.has_quorum {
            checks.add(Check::QUORUM, "", "", self.lost_quorum(servers));
        }
        checks.complete(Check::QUORUM);
        let more_room = match self.is_external {
            true => "compact and defragment the store, or raise its --quota-backend-bytes",
            false => "delete objects, or restart each server with a higher --store-arg quota-backend-bytes=BYTES",
        };
        for Alarm { name, member } in &self.alarms {
            if name == "NOSPACE" && !self.is_external {
                let finding = Finding::error(
                    format!(
                        "the store is full, and refuses new and larger objects: {member} has raised the alarm {name}"
                    ),
                    format!("{more_room}. The alarm then ends by itself"),
                );
                checks.add(Check::STORE, "", name, finding);
                continue;
            }
            let first = if name == "NOSPACE" { more_room } else { "replace the member whose data differs" };
            let endpoint = if self.is_external { "" } else { " --endpoints unix://<data-dir>/store.sock" };
            let finding = Finding::error(
                format!("the store refuses writes: {member} has raised the alarm {name}"),
                format!("{first}. Then run `etcdctl{endpoint} alarm disarm`"),
            );
            checks.add(Check::STORE, "", name, finding);
        }
        if let (Some(used), Some(quota), []) = (self.size_bytes, self.quota_bytes, &self.alarms[..])
            && used as f64 >= quota as f64 * QUOTA_WARNING
        {
            let message = format!("the store has {}, and refuses writes from {} on", size(used), size(quota));
            // It is the same problem as the alarm that follows it.
            checks.add(Check::STORE, "", "NOSPACE", Finding::warning(message, more_room));
        }
        if self.has_quorum && self.size_bytes.is_some() {
            checks.complete(Check::STORE);
        }
    }

    fn lost_quorum(&self, servers: &[Server]) -> Finding {
        let effect = "The API fails, and containers keep running";
        if self.is_external {
            let cure = "bring back a majority of its members";
            return Finding::error(format!("the external store has no quorum or is out of reach. {effect}"), cure);
        }
        let voters = servers.iter().filter(|server| matches!(server.role, Some("leader" | "voter")));
        let answering = voters.filter(|server| server.is_own || server.status != Health::Unreachable).count();
        let all = self.voters.unwrap_or_default();
        let needed = all / 2 + 1;
        let cure = if answering >= needed {
            "if that lasts, `rudder doctor` on each server checks the peer port and the disk".to_owned()
        } else {
            format!(
                "start the other servers. If they are lost for good, run `rudder member recover` on the survivor with \
                 the highest revision; this one has {}",
                self.revision.unwrap_or_default()
            )
        };
        Finding::error(format!("the store has no quorum: {answering} of {all} voters answer. {effect}"), cure)
    }
}

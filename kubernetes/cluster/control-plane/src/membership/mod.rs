//! The servers of a cluster: how one is added, listed and taken out.
//!
//! ```text
//! new server                                      any server of the cluster
//! `join`           ── token ──────────────────>   checks the request, opens its peer port, sends the shared keys
//! `enrollment`     ── admit ──────────────────>   adds a learner to the store
//!   store catches up ══ mutual TLS ═══════════    the store's leader
//!                  ── promote ────────────────>   makes it a voter
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`commands`] | `rudder leave`, `rudder member list` and `remove` |
//! | [`endpoint`] | serves the requests of other servers, on the API server's port |
//! | [`local`] | this machine's server: waits for a majority, registers, notices its removal |
//! | [`identity`] | what the plans of the crate `lifecycle` decide on: the record, the disk and the store |
//! | [`survey`] | asks whether the cluster still serves elsewhere |
//! | [`successors`] | whether it gives way to a recovered or restored server |
//! | [`skew`] | refuses a start beside machines that are more than one release away |
//! | [`enrollment`] | its way from learner to voter |
//! | [`changes`] | the rules for adding and removing members |
//! | [`protocol`] | the requests between servers, and their client |
//! | [`founding`] | whether a server with a list of all servers creates the cluster, or joins it |
//! | [`lost_disk`] | keeps a server without that list from creating a second cluster after it has lost its disk |
//! | [`peer`] | the store's peer port and certificates |
//! | [`servers`], [`token`], [`chosen`] | the records in the store |
//! | [`state`] | the record on this machine |

pub(crate) mod changes;
pub mod chosen;
pub mod commands;
pub mod endpoint;
mod enrollment;
pub mod founding;
pub mod identity;
pub mod local;
pub(crate) mod lost_disk;
pub mod peer;
pub mod protocol;
pub mod servers;
pub mod skew;
pub mod state;
mod successors;
pub mod survey;
pub mod token;

use cluster_config::data_dir::DataDir;
use host::privileges;

use self::state::State;

/// The label that `kubectl get nodes` shows as the node's role. A kubelet may not set it on its own Node.
pub const ROLE_LABEL: &str = "node-role.kubernetes.io/control-plane";

/// A client of this server's store, for commands that run beside the server.
pub fn connect(data_dir: &DataDir) -> anyhow::Result<client::Client> {
    privileges::root()?;
    anyhow::ensure!(data_dir.is_server(), "--data-dir {}: this machine is not a server", data_dir.path().display());
    State::read(data_dir)?.unwrap_or_default().connect(data_dir)
}

/// Whether the cluster had further servers when this one last ran.
pub(crate) fn has_other_servers(data_dir: &DataDir) -> anyhow::Result<bool> {
    Ok(State::read(data_dir)?.is_some_and(|state| !state.others.is_empty()))
}

/// Records that the store was rebuilt with this server as its only member.
/// `restored` has the id and the lineage of a restored cluster.
#[cfg(feature = "embedded-store")]
pub fn begin_alone(
    data_dir: &DataDir,
    restored: Option<(Option<String>, lifecycle::lineage::Lineage)>,
) -> anyhow::Result<()> {
    host::files::remove(&data_dir.backup_series())?;
    // A restore replaces a damaged record too.
    let former = State::read(data_dir).ok().flatten().unwrap_or_default();
    // After a restore on a new machine the former generation is unknown, but the time is larger.
    let generation = time::OffsetDateTime::now_utc().unix_timestamp().max(former.generation + 1);
    node_agent::machine::claim(data_dir)?;
    let former_trials = former.lineage.as_ref().map(|lineage| &lineage.trials);
    let is_same_trial = restored.as_ref().is_none_or(|(_, lineage)| former_trials == Some(&lineage.trials));
    let is_promoted = former.is_promoted && is_same_trial;
    let (cluster, lineage) =
        restored.map_or((former.cluster, former.lineage), |(cluster, lineage)| (cluster, Some(lineage)));
    let token = former.token;
    let address = former.address;
    State { generation, cluster, lineage, is_promoted, token, address, ..State::default() }.write(data_dir)
}

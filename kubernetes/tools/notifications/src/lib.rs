//! Tells a webhook what `rudder status` finds, when a problem begins and when it ends, and feeds a dead man's switch.
//!
//! ```text
//! status::observe ──> record: open problems, unsent events ──> message ──> webhook
//!                        │                                                    │
//!                        └──> ConfigMap                                       └──> heartbeat
//! ```
//!
//! | module | job |
//! |---|---|
//! | `notifier` | the loop: check, store, send, store |
//! | `record` | which problems have begun or ended, and what is still to be sent |
//! | `storage` | the record in its ConfigMap |
//! | `message` | the request for Slack, Mattermost and ntfy |
//! | `receiver` | requests to a URL that is a credential |
//!
//! The loop runs once on each server for the checks that only it can make, and once in the cluster for all others. The
//! first needs no leader and goes on without the store, so it can tell of a lost quorum.
//!
//! Invariants:
//! - A problem ends only if a check has looked for it.
//! - An event leaves the record only when the webhook has accepted it, or when too many wait.
//! - A trial sends nothing.
//! - No error, log line or object has one of the URLs.

mod message;
mod notifier;
mod receiver;
mod record;
mod storage;

use api_client::Client;
use cluster_config::options::ClusterOptions;
use control_plane::components::Leadership;
use diagnostics::status::Scope;
use host::supervisor::Supervisor;

use self::{notifier::Notifier, receiver::Receiver};

/// `leader` is among the servers that have notifications turned on. `client` may write ConfigMaps in `kube-system`.
pub fn start(
    supervisor: &mut Supervisor,
    options: &ClusterOptions,
    server: &str,
    client: &Client,
    leader: &Leadership,
) -> anyhow::Result<()> {
    let for_server = Notifier {
        scope: Scope::Server,
        options: options.clone(),
        server: server.to_owned(),
        client: client.clone(),
        webhook: options.notifications.webhook()?.map(|url| Receiver::new("the webhook", url)),
        heartbeat: None,
    };
    let heartbeat = options.notifications.heartbeat()?.map(|url| Receiver::new("the heartbeat's URL", url));
    let for_cluster = Notifier { scope: Scope::Cluster, heartbeat, ..for_server.clone() };
    leader.spawn(supervisor, notifier::PART, move |term, stop| {
        Notifier { client: term.fence(&for_cluster.client), ..for_cluster.clone() }.run(stop)
    });
    if for_server.webhook.is_some() {
        supervisor.spawn(notifier::PART, move |stop| for_server.clone().run(stop));
    }
    Ok(())
}

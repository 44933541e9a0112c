//! `rudder scheduler`.

use std::sync::Arc;

use api_client::{Client, Informer, Selection};
use api_types::core::{Namespace, Node, Pod};
use flags::{Declaration, Flags};
use host::name;
use tokio_util::sync::CancellationToken;

use crate::{
    connection,
    health_server::{self, ReadinessCheck},
    logging, serving,
};

flags::declare! {
    const FLAGS = {
        /// The HTTPS port for health checks and metrics. 0 turns the server off.
        SECURE_PORT: u16 = "secure-port", default "10259";
    }
}

pub fn declarations() -> Vec<Declaration> {
    // The first declaration of a name wins, so `--master` and `--tls-min-version`, which the library ignores, work.
    [FLAGS, connection::FLAGS, logging::FLAGS, serving::FLAGS, scheduler::FLAG_DECLARATIONS].concat()
}

pub async fn run(flags: Flags, stop: CancellationToken) -> anyhow::Result<()> {
    let mut options = scheduler::Options::from_flags(&flags, &[])?;
    let master = flags.get(connection::MASTER)?;
    let client = connection::connect(options.kubeconfig.as_deref(), master.as_deref(), "kube-scheduler")?;
    if options.elects_leader {
        options.identity = Some(api_client::unique_identity(&name::node_name(None)?));
    }
    let checks = readiness_checks(&client, stop.clone());
    health_server::start(&flags, flags.get(SECURE_PORT)?, client.clone(), checks, stop.clone()).await?;
    Ok(scheduler::run(client, options, stop).await?)
}

/// A scheduler that waits for the lease runs none of its informers. It is ready once the API server has answered a list.
fn readiness_checks(client: &Client, stop: CancellationToken) -> Arc<[ReadinessCheck]> {
    // This informer is not shared, so that a new leader still begins with fresh lists.
    let namespaces = Informer::<Namespace>::start(client.clone(), Selection::all());
    let client = client.clone();
    let has_synced = move || {
        namespaces.has_synced()
            && client.running_informer::<Node>().is_none_or(|nodes| nodes.has_synced())
            && client.running_informer::<Pod>().is_none_or(|pods| pods.has_synced())
    };
    Arc::new([
        ReadinessCheck {
            name: "sched-handler-sync",
            passes: Box::new(has_synced),
            reason: "handlers are not fully synchronized",
        },
        ReadinessCheck {
            name: "shutdown",
            passes: Box::new(move || !stop.is_cancelled()),
            reason: "process is shutting down",
        },
    ])
}

#[cfg(test)]
mod tests {
    use api_client::{Body, BoxError, Service};

    use super::*;

    #[tokio::test]
    async fn a_scheduler_is_not_ready_before_the_api_server_answers() {
        let silent = tower::service_fn(|_| std::future::pending::<Result<http::Response<Body>, BoxError>>());
        let checks = readiness_checks(&Client::over(Service::new(silent)), CancellationToken::new());
        let failed: Vec<_> = checks.iter().filter(|check| !(check.passes)()).map(|check| check.name).collect();
        assert_eq!(failed, ["sched-handler-sync"]);
    }

    #[test]
    fn the_configuration_may_be_in_utf_16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
                    leaderElection: {leaderElect: false}\n";
        std::fs::write(file.path(), Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        let flags = Flags::parse(&declarations(), [format!("--config={}", file.path().display())]).unwrap();
        assert!(!scheduler::Options::from_flags(&flags, &[]).unwrap().elects_leader);
    }
}

//! Starts what a server does for volumes. A failure is logged and counted, and affects nothing else.

use std::{
    convert::Infallible,
    sync::{Arc, LazyLock},
    time::Duration,
};

use api_client::Client;
use api_types::core::PersistentVolume;
use cluster_config::{data_dir::DataDir, options::ClusterOptions};
use control_plane::{components::Leadership, membership::servers};
use futures::FutureExt as _;
use host::supervisor::Supervisor;
use lifecycle::lineage::Lineage;
use prometheus::IntCounter;
use tokio::time::{sleep, timeout};

use crate::{
    controller,
    endpoint::Endpoint,
    expiry,
    metrics::Metrics,
    read_back,
    repositories::Repositories,
    server::{CountServers, Server},
    settings::Settings,
};
use local_volume::state::Volume;

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3600);
/// The pause after a pass that could not use the target at all.
const RETRY_DELAY: Duration = Duration::from_secs(60);

static FAILURES: LazyLock<IntCounter> = LazyLock::new(|| {
    let help = "Attempts to verify or remove backups of volumes, or to change their password, that failed.";
    prometheus::register_int_counter!("rudder_volume_backup_maintenance_failures_total", help)
        .expect("the metric is registered once")
});

pub struct Service {
    server: Arc<Server>,
    endpoint: Arc<Endpoint>,
    /// For how many days copies are kept. `None` with `--backup=false`, which leaves the target as it is.
    days: Option<u16>,
}

impl Service {
    /// `client` must be an administrator's.
    pub fn new(options: &ClusterOptions, client: &Client, store: &client::Client, lineage: &Lineage) -> Self {
        let flags = &options.backup;
        let store = store.clone();
        let repositories = Repositories::new(flags, &DataDir::at(&options.node.data.data_dir), lineage);
        let count_servers: CountServers = Box::new(move || {
            let store = store.clone();
            async move { servers::list(&store).await.map(|servers| servers.len()) }.boxed()
        });
        let server =
            Server::new(client.clone(), repositories, Settings::new(flags), options.volume_trash, count_servers);
        let endpoint = Endpoint::new(server.clone());
        Self { server, endpoint, days: flags.backup.then_some(flags.backup_keep) }
    }

    /// Answers the requests of nodes.
    pub fn endpoint(&self) -> api_client::Service {
        self.endpoint.clone().service()
    }

    /// `leader` runs what only one server may do at a time.
    pub fn start(self, supervisor: &mut Supervisor, leader: &Leadership) -> anyhow::Result<()> {
        let Self { server, endpoint, days } = self;
        let metrics = Metrics::new(&server)?;
        // These replace the metrics of a service with earlier settings, if there was one.
        let _ = prometheus::unregister(Box::new(metrics.clone()));
        prometheus::register(Box::new(metrics))?;
        LazyLock::force(&FAILURES);
        let own = server.clone();
        supervisor.spawn("volume backups", move |stop| {
            let server = own.clone();
            let endpoint = endpoint.clone();
            async move {
                let maintenance = async {
                    if !server.settings.has_target {
                        remove_temporary(&server).await;
                    } else if days.is_some() {
                        keep_passwords(&server).await;
                    }
                };
                stop.run_until_cancelled(futures::future::join(endpoint.follow_volumes(), maintenance)).await;
                Ok::<_, Infallible>(())
            }
        });
        let settings = server.settings;
        let own = server.clone();
        leader.spawn(supervisor, "volume moves", move |term, stop| {
            controller::run(term.fence(&own.client), own.clone(), stop)
        });
        if let Some(days) = days.filter(|_| settings.has_target) {
            leader.spawn(supervisor, "expiry of volume backups", move |_, stop| {
                let server = server.clone();
                async move {
                    stop.run_until_cancelled(keep_expiring(&server, days)).await;
                    Ok::<_, Infallible>(())
                }
            });
        }
        Ok(())
    }
}

async fn keep_passwords(server: &Server) {
    let mut log = Log::new("the password of volumes' backups cannot be checked");
    server.volumes.synced().await;
    loop {
        let pass = async {
            let failures = server.repositories.follow_password(server.cluster().await?).await?;
            expiry::forget_removed(server).await?;
            anyhow::Ok(failures)
        };
        let pause = log.note(pass.await);
        // What other servers add to the target gives no event.
        sleep(pause).await;
    }
}

async fn keep_expiring(server: &Server, days: u16) {
    let mut log = Log::new("old backups of volumes cannot be removed");
    let mut read_back_log = Log::new("the backups of a volume cannot be verified");
    server.volumes.synced().await;
    loop {
        read_back_log.note(Ok(read_back::run(server, schema::time::now().unix_timestamp()).await));
        let pause = log.note(expiry::run(server, days).await);
        // Copies grow old without an event.
        sleep(pause).await;
    }
}

async fn remove_temporary(server: &Server) {
    let mut log = Log::new("the copy of a moved volume cannot be removed");
    let mut changes = server.volumes.subscribe();
    let is_moving = |object: Option<&PersistentVolume>| {
        object.is_some_and(|object| Volume::read(object).is_ok_and(|volume| volume.transfer.is_some()))
    };
    loop {
        let pause = log.note(expiry::remove_temporary(server).await.map(|()| Vec::new()));
        let move_ends = async {
            loop {
                let change = changes.recv().await;
                if is_moving(change.old.as_deref()) && !is_moving(change.new.as_deref()) {
                    break;
                }
            }
        };
        // A disk that works again gives no event.
        let _ = timeout(pause, move_ends).await;
    }
}

/// The failures of a pass that repeats. One that repeats too is logged once.
struct Log {
    what: &'static str,
    last: Vec<String>,
}

impl Log {
    fn new(what: &'static str) -> Self {
        Self { what, last: Vec::new() }
    }

    /// Returns the time until the next pass.
    fn note(&mut self, pass: anyhow::Result<Vec<anyhow::Error>>) -> Duration {
        let pause = if pass.is_ok() { MAINTENANCE_INTERVAL } else { RETRY_DELAY };
        let failures: Vec<String> =
            pass.unwrap_or_else(|error| vec![error]).iter().map(|error| format!("{error:#}")).collect();
        FAILURES.inc_by(failures.len() as u64);
        for failure in failures.iter().filter(|failure| !self.last.contains(failure)) {
            tracing::error!("{}: {failure}; trying again", self.what);
        }
        self.last = failures;
        pause
    }
}

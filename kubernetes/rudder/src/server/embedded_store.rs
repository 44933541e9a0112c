//! What a server does only if the program contains Pintle: it runs the store, and backs up objects and volumes.
//! `external_store.rs` takes this file's place without the feature `embedded-store`.

use api_client::Client;
use backup::{keeper, replacement::Lookout, volumes};
use cluster_config::{data_dir::DataDir, options::ClusterOptions};
use control_plane::{
    components::Leadership,
    halt::{Halt, Removed},
    membership::{local::LocalMember, protocol::Admission},
    store::Store,
};
use host::supervisor::Supervisor;
use lifecycle::lineage::Lineage;
use tokio_util::sync::CancellationToken;

pub struct StoreSupport<'a> {
    options: &'a ClusterOptions,
    local: &'a LocalMember,
    backups: keeper::Keeper,
}

impl<'a> StoreSupport<'a> {
    pub fn prepare(options: &mut ClusterOptions) -> anyhow::Result<()> {
        keeper::pause_in_clone(&mut options.backup, &DataDir::at(&options.node.data.data_dir));
        keeper::prepare(&backup_settings(options))
    }

    pub async fn start_store(
        options: &ClusterOptions,
        data_dir: &DataDir,
        admission: Option<Admission>,
        stop: &CancellationToken,
    ) -> Result<Store, Halt> {
        if !options.store.is_embedded() {
            return Ok(Store::external());
        }
        let arguments = [
            keeper::store_arguments(&backup_settings(options)).await,
            cluster_config::parts::store_arguments(options)?,
        ];
        Store::start(data_dir, admission, arguments.concat(), stop).await
    }

    /// Begins the backups of a store that has started.
    pub fn start(options: &'a ClusterOptions, local: &'a LocalMember) -> Self {
        Self { options, local, backups: keeper::Keeper::start(backup_settings(options)) }
    }

    pub async fn first_backup(&self) {
        self.backups.first_save().await;
    }

    /// Fails if a restore from the backups has replaced this cluster.
    pub async fn check_not_replaced(&self, lineage: &Lineage) -> Result<(), Removed> {
        Lookout::new(self.options, self.local.store(), lineage).check_at_start().await
    }

    /// Waits until a restore replaces this cluster.
    pub async fn replaced(&self, lineage: &Lineage) -> Removed {
        Lookout::new(self.options, self.local.store(), lineage).wait().await
    }

    /// Adds the routes of the volume backups to the API server. The result starts their components.
    pub fn serve_volume_backups(
        &self,
        server: &apiserver::Handle,
        client: &Client,
        lineage: &Lineage,
    ) -> impl FnOnce(&mut Supervisor, &Leadership) -> anyhow::Result<()> + use<> {
        let service = volumes::service::Service::new(self.options, server, client, self.local.store(), lineage);
        |supervisor, leader| service.start(supervisor, leader)
    }

    pub async fn stop(self) {
        self.backups.stop().await;
    }
}

fn backup_settings(options: &ClusterOptions) -> keeper::Settings {
    keeper::Settings {
        backup: options.backup.clone(),
        data_dir: DataDir::at(&options.node.data.data_dir),
        node_name: options.node.node_name.clone(),
        has_embedded_store: options.store.is_embedded(),
    }
}

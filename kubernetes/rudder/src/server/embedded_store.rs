//! What a server does only if the program contains Pintle: it runs the store, and backs up objects and volumes.
//! `external_store.rs` takes this file's place without the feature `embedded-store`.

use std::sync::Arc;

use api_client::Client;
use backup::{
    cluster_target::{self, Follower},
    keeper,
    replacement::Lookout,
};
use cluster_config::{data_dir::DataDir, options::ClusterOptions};
use control_plane::{
    components::Leadership,
    halt::{Halt, Removed},
    membership::{endpoint::ReadBackupTarget, local::LocalMember, protocol::Admission},
    store::Store,
};
use host::supervisor::Supervisor;
use lifecycle::lineage::Lineage;
use target::original_target;
use tokio_util::sync::CancellationToken;
use volume_backup::volume_service::VolumeService;

pub struct StoreSupport<'a> {
    options: &'a ClusterOptions,
    local: &'a LocalMember,
    target: Arc<Follower>,
    backups: keeper::Keeper,
}

impl<'a> StoreSupport<'a> {
    pub const READ_BACKUP_TARGET: ReadBackupTarget = cluster_target::hand_over;

    pub async fn prepare(options: &mut ClusterOptions) -> anyhow::Result<()> {
        let mut own = own_settings(options);
        keeper::prepare(&mut own)?;
        options.backup = own.backup;
        cluster_target::prepare(&options.backup, &own.data_dir).await;
        let in_use = cluster_target::in_use(&options.backup, &own.data_dir);
        keeper::pause_in_clone(&mut options.backup, &in_use, &own.data_dir);
        Ok(())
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
            keeper::store_arguments(&settings_in_use(options)).await,
            cluster_config::parts::store_arguments(options)?,
        ];
        Store::start(data_dir, admission, arguments.concat(), stop).await
    }

    /// Begins the backups of a store that has started.
    pub fn start(options: &'a ClusterOptions, local: &'a LocalMember) -> Self {
        let target = Follower::new(&options.backup, local);
        let backups = keeper::Keeper::start(settings_in_use(options), target.in_use());
        Self { options, local, target, backups }
    }

    pub async fn first_backup(&self) {
        self.backups.first_save().await;
    }

    /// Fails if a restore from the backups has replaced this cluster.
    pub async fn check_not_replaced(&self, lineage: &Lineage) -> Result<(), Removed> {
        self.lookout(lineage).check_at_start().await
    }

    /// Waits until a restore replaces this cluster.
    pub async fn replaced(&self, lineage: &Lineage) -> Removed {
        let mut changes = self.target.in_use();
        loop {
            let lookout = self.lookout(lineage);
            tokio::select! {
                removed = lookout.wait() => return removed,
                Ok(()) = changes.changed() => {}
            }
        }
    }

    fn lookout(&self, lineage: &Lineage) -> Lookout {
        let backup = self.target.in_use().borrow().clone();
        Lookout::new(&ClusterOptions { backup, ..self.options.clone() }, self.local.store(), lineage)
    }

    /// Adds the routes of the volume backups to the API server. The result starts the components of the backups.
    pub fn serve_backups(
        &self,
        server: &apiserver::Handle,
        client: &Client,
        lineage: &Lineage,
    ) -> impl FnOnce(&mut Supervisor, &Leadership) + use<> {
        let volumes = VolumeService::new(self.options, server, client, self.local.store(), lineage);
        let target = self.target.clone();
        let has_embedded_store = self.options.store.is_embedded();
        move |supervisor, leader| {
            volumes.start(supervisor, leader, target.in_use());
            if has_embedded_store {
                target.start(supervisor);
            }
        }
    }

    pub async fn stop(self) {
        self.backups.stop().await;
    }
}

fn settings_in_use(options: &ClusterOptions) -> keeper::Settings {
    let own = own_settings(options);
    let in_use = cluster_target::in_use(&own.backup, &own.data_dir);
    keeper::Settings { backup: original_target::for_store(in_use, &own.data_dir), ..own }
}

fn own_settings(options: &ClusterOptions) -> keeper::Settings {
    keeper::Settings {
        backup: options.backup.clone(),
        data_dir: DataDir::at(&options.node.data.data_dir),
        node_name: options.node.node_name.clone(),
        has_embedded_store: options.store.is_embedded(),
    }
}

//! What the parts of a server share for volumes: their view of the cluster, and the repositories.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use api_client::{Client, EventRecorder, Informer, Kind};
use api_types::{
    ApiObject as _,
    core::{Namespace, Node, ObjectReference, PersistentVolume},
};
use futures::future::BoxFuture;
use tokio::sync::OnceCell;

use crate::{repositories::Repositories, settings::Settings};
use local_volume::state::Volume;

/// How often a change is tried when others write the same volume.
const CONFLICTS_MAX: usize = 10;

pub type CountServers = Box<dyn Fn() -> BoxFuture<'static, anyhow::Result<usize>> + Send + Sync>;

pub struct Server {
    pub client: Client,
    pub volumes: Informer<PersistentVolume>,
    pub nodes: Informer<Node>,
    pub repositories: Repositories,
    pub settings: Settings,
    /// The value of `--volume-trash`.
    pub trash: Duration,
    pub count_servers: CountServers,
    events: EventRecorder,
    cluster: OnceCell<String>,
}

impl Server {
    pub fn new(
        client: Client,
        repositories: Repositories,
        settings: Settings,
        trash: Duration,
        count_servers: CountServers,
    ) -> Arc<Self> {
        let volumes = client.informer();
        let nodes = client.informer();
        let events = EventRecorder::new(client.clone(), "volume-backups", "");
        Arc::new(Self {
            client,
            volumes,
            nodes,
            repositories,
            settings,
            trash,
            count_servers,
            events,
            cluster: OnceCell::new(),
        })
    }

    /// The cluster's id: the uid of the namespace `kube-system`, as in a series.
    pub async fn cluster(&self) -> anyhow::Result<&str> {
        let read = || async {
            let namespace = self.client.api::<Namespace>().get("", "kube-system").await;
            namespace.map(|namespace| namespace.uid().to_owned())
        };
        Ok(self.cluster.get_or_try_init(read).await?.as_str())
    }

    pub fn cached(&self, name: &str) -> Option<Volume> {
        Volume::read(&*self.volumes.get("", name)?).ok()
    }

    /// Reads a volume from the store's majority, so the answer is not that of a server which is behind.
    pub async fn current(&self, name: &str) -> anyhow::Result<Option<PersistentVolume>> {
        read_volume(&self.client, name).await
    }

    pub(crate) async fn current_state(&self, name: &str) -> anyhow::Result<Option<Volume>> {
        Ok(self.current(name).await?.and_then(|object| Volume::read(&object).ok()))
    }

    /// Applies `change` to the volume's current state. `None` if there is no such volume.
    pub async fn change<T>(&self, name: &str, change: impl Fn(&mut Volume) -> T) -> anyhow::Result<Option<T>> {
        change_volume(&self.client, name, change).await
    }

    /// Records a warning on the volume's claim.
    pub fn warn(&self, name: &str, reason: &str, message: &str) {
        let Some(volume) = self.volumes.get("", name) else { return };
        let Some(claim) = volume.spec.claim_ref.as_ref() else { return };
        let about = ObjectReference {
            api_version: "v1".into(),
            kind: "PersistentVolumeClaim".into(),
            namespace: claim.namespace.clone(),
            name: claim.name.clone(),
            uid: claim.uid.clone(),
            ..ObjectReference::default()
        };
        self.events.record_for(about, Kind::Warning, reason, message);
    }
}

async fn read_volume(client: &Client, name: &str) -> anyhow::Result<Option<PersistentVolume>> {
    match client.api::<PersistentVolume>().get("", name).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// Like [`Server::change`], for a command that has only a client.
pub async fn change_volume<T>(
    client: &Client,
    name: &str,
    change: impl Fn(&mut Volume) -> T,
) -> anyhow::Result<Option<T>> {
    Ok(update_volume(client, name, change).await?.map(|(result, _)| result))
}

/// Like [`change_volume`], and also returns the PersistentVolume as it is afterwards.
pub async fn update_volume<T>(
    client: &Client,
    name: &str,
    change: impl Fn(&mut Volume) -> T,
) -> anyhow::Result<Option<(T, PersistentVolume)>> {
    let mut conflict = None;
    for _ in 0..CONFLICTS_MAX {
        let Some(mut object) = read_volume(client, name).await? else { return Ok(None) };
        let before = Volume::read(&object).with_context(|| format!("volume {name}"))?;
        let mut after = before.clone();
        let result = change(&mut after);
        if after != before {
            after.write(&mut object);
            object = match client.api::<PersistentVolume>().update(&object).await {
                Err(error) if error.is_conflict() => {
                    conflict = Some(error);
                    continue;
                }
                updated => updated?,
            };
        }
        return Ok(Some((result, object)));
    }
    conflict.map_or(Ok(None), |error| Err(error.into()))
}

//! What the scheduler hears, in one line: changes of all it follows, and how its writes went.

use std::sync::Arc;

use api_client::{Cache, Change, Client, Error, Key, Resource, Selection, resource};
use tokio::{sync::mpsc, task::JoinSet};

use crate::{pod_volumes::Bindings, storage::Kind, volume_binding};

pub enum News {
    Node(Change),
    Pod(Change),
    Namespace(Change),
    Service(Change),
    /// With its kind.
    Owner(&'static str, Change),
    Budget(Change),
    Storage(Kind, Change),
    Bound(Bound),
}

/// How a binding went.
pub struct Bound {
    pub key: Key,
    pub uid: String,
    pub node: String,
    pub result: Result<(), Fault>,
    /// What was assumed for the pod's volumes.
    pub bindings: Bindings,
}

#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("running PreBind plugin \"VolumeBinding\": {0}")]
    Volumes(volume_binding::Error),
    #[error("{0}")]
    Extender(String),
    #[error("running Bind plugin \"DefaultBinder\": {0}")]
    Bind(#[from] Error),
}

type Wrap = fn(Change) -> News;

pub struct Sources {
    pub claims: Arc<Cache>,
    caches: Vec<(Arc<Cache>, Wrap)>,
    followers: JoinSet<()>,
}

impl Sources {
    pub fn start(client: &Client) -> Self {
        let follow = |resource: Resource, selection: Selection, wrap: Wrap| {
            (Arc::new(Cache::start(client.clone(), resource, selection)), wrap)
        };
        let all = Selection::all;
        let unfinished = all().fields("status.phase!=Succeeded,status.phase!=Failed");
        let claims = follow(resource::PERSISTENT_VOLUME_CLAIMS, all(), |change| News::Storage(Kind::Claim, change));
        let of_claims = claims.0.clone();
        let caches = vec![
            follow(resource::NODES, all(), News::Node),
            follow(resource::NAMESPACES, all(), News::Namespace),
            follow(resource::SERVICES, all(), News::Service),
            follow(resource::REPLICA_SETS, all(), |change| News::Owner("ReplicaSet", change)),
            follow(resource::STATEFUL_SETS, all(), |change| News::Owner("StatefulSet", change)),
            follow(resource::REPLICATION_CONTROLLERS, all(), |change| News::Owner("ReplicationController", change)),
            follow(resource::POD_DISRUPTION_BUDGETS, all(), News::Budget),
            follow(resource::PERSISTENT_VOLUMES, all(), |change| News::Storage(Kind::Volume, change)),
            follow(resource::STORAGE_CLASSES, all(), |change| News::Storage(Kind::Class, change)),
            follow(resource::CSI_DRIVERS, all(), |change| News::Storage(Kind::Driver, change)),
            follow(resource::CSI_NODES, all(), |change| News::Storage(Kind::Node, change)),
            follow(resource::CSI_STORAGE_CAPACITIES, all(), |change| News::Storage(Kind::Capacity, change)),
            follow(resource::VOLUME_ATTACHMENTS, all(), |change| News::Storage(Kind::Attachment, change)),
            claims,
            follow(resource::PODS, unfinished, News::Pod),
        ];
        Self { claims: of_claims, caches, followers: JoinSet::new() }
    }

    /// Waits for the first lists and sends them, then all that changes.
    pub async fn tell(&mut self, news: &mpsc::UnboundedSender<News>) {
        for (cache, _) in &self.caches {
            cache.synced().await;
        }
        for (cache, wrap) in &self.caches {
            let mut changes = cache.subscribe();
            // What is there already, before anything is decided.
            while let Ok(change) = changes.try_recv() {
                let _ = news.send(wrap(change));
            }
            let (news, wrap) = (news.clone(), *wrap);
            self.followers.spawn(async move {
                while let Some(change) = changes.recv().await {
                    if news.send(wrap(change)).is_err() {
                        return;
                    }
                }
            });
        }
    }
}

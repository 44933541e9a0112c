//! A node's requests about its copies of replicated volumes. [`Volume::answer`] decides them.

use anyhow::Context as _;
use api_types::{
    ApiObject as _, Str,
    core::{PersistentVolume, Secret},
    meta::ObjectMeta,
};
use local_volume::{replicas::Repair, state::Volume};
use node_agent::volumes::protocol::{Assignment, POLL_TIME, ReplicaAnswer, ReplicaRequest, Versions};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, timeout_at};

use super::{Endpoint, Node};
use crate::{commands::size, server::update_volume};

/// The Secret from which the secret of each pair is derived.
const KEY_SECRET: (&str, &str) = ("kube-system", "rudder-replication");
const KEY: &str = "key";
/// DRBD takes at most 63 characters.
const SECRET_BYTES: usize = 24;

/// The index of volumes by the nodes that have a copy, or a former one.
pub(super) fn replica_nodes(object: &PersistentVolume) -> Vec<Str> {
    let Some(volume) = Volume::read(object).ok().filter(Volume::is_replicated) else { return Vec::new() };
    let mut nodes: Vec<Str> = volume.replicas.nodes().map(Str::from).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

impl Endpoint {
    pub(super) async fn poll_replicas(&self, node: &Node, known: &Versions) -> Versions {
        let mut changed = node.changed.subscribe();
        let deadline = Instant::now() + POLL_TIME;
        loop {
            let objects = self.server.volumes.by_index(replica_nodes, &node.name);
            let versions: Versions =
                objects.iter().map(|object| (object.name().to_owned(), object.resource_version().to_owned())).collect();
            if versions != *known || timeout_at(deadline, changed.changed()).await.is_err() {
                return versions;
            }
        }
    }

    pub(super) async fn decide(&self, node: &str, asked: &ReplicaRequest) -> anyhow::Result<ReplicaAnswer> {
        let key = self.key().await?;
        let now = schema::time::now().unix_timestamp();
        let answer = |volume: &mut Volume| {
            let before = volume.clone();
            let is_granted = volume.is_replicated() && volume.answer(node, asked.epoch, &asked.request, now);
            (before, is_granted)
        };
        let updated = update_volume(&self.server.client, &asked.volume, answer).await?;
        let Some(((before, is_granted), stored)) = updated else { return Ok(ReplicaAnswer::default()) };
        let volume = Volume::read(&stored)?;
        self.announce(&before, &volume);
        let is_concerned = volume.replicas.nodes().any(|other| other == node);
        let assignment = volume.image.clone().filter(|_| is_concerned).map(|image| Assignment {
            version: stored.resource_version().to_owned(),
            directory: volume.directory.clone().into(),
            claim: volume.argument(),
            image,
            pointer: volume.pointer_on(node),
            home: volume.home.node.clone(),
            is_busy: volume.hold().is_some(),
            is_reclaimed: volume.is_reclaimed,
            trash_seconds: self.server.trash.as_secs(),
            secret: volume.replicas.on(node).map(|_| secret(key, &volume)).unwrap_or_default(),
            replicas: volume.replicas,
        });
        Ok(ReplicaAnswer { is_granted, assignment })
    }

    fn announce(&self, before: &Volume, after: &Volume) {
        let [was, is] = [before, after].map(|volume| &volume.replicas);
        if is.compared_at != was.compared_at && is.differed > 0 && was.repair != Repair::Interrupted {
            let differed = size(is.differed);
            let message =
                format!("the copies differed in {differed}, which node {} overwrites with its own", after.home.node);
            self.server.warn(&after.name, "VolumeCopiesDiffered", &message);
        } else if was.current_count() == 2
            && is.current_count() == 1
            && let Some(outdated) = is.copies.iter().find(|copy| !copy.is_current)
        {
            tracing::warn!(
                claim = after.argument(),
                node = outdated.node(),
                "a copy of a replicated volume is outdated"
            );
            let message = format!("the copy on node {} is outdated, so only one is current", outdated.node());
            self.server.warn(&after.name, "VolumeDegraded", &message);
        } else if was.current_count() == 1 && is.current_count() == 2 {
            tracing::info!(claim = after.argument(), "both copies of a replicated volume are current");
        }
    }

    /// It is read once, so that a decision needs nothing but the volume.
    async fn key(&self) -> anyhow::Result<&[u8]> {
        let (namespace, name) = KEY_SECRET;
        let secrets = || self.server.client.api::<Secret>();
        let read = async || {
            let key = hex::encode(rand::random::<[u8; 32]>());
            let metadata = ObjectMeta::named(namespace, name);
            let new = Secret { metadata, data: [(KEY, key.as_str())].into(), ..Secret::default() };
            let stored = match secrets().create(&new).await {
                Err(error) if error.is_already_exists() => secrets().get(namespace, name).await?,
                created => created?,
            };
            let key = stored.data.get(KEY).filter(|key| !key.is_empty()).map(|key| key.to_vec());
            key.with_context(|| format!("the Secret {namespace}/{name} has no {KEY}: delete it"))
        };
        Ok(self.replication_key.get_or_try_init(read).await?)
    }
}

/// It is particular to the two directories, so a copy that has been replaced cannot connect.
fn secret(key: &[u8], volume: &Volume) -> String {
    let mut members: Vec<String> = volume
        .replicas
        .copies
        .iter()
        .map(|copy| format!("{} {}", copy.node(), serde_json::json!(copy.member.stamp)))
        .collect();
    members.sort_unstable();
    // The cut keeps anyone who has one secret from extending its hash.
    let hash =
        Sha256::new_with_prefix(key).chain_update(format!("\n{}\n{}", volume.name, members.join("\n"))).finalize();
    hex::encode(&hash[..SECRET_BYTES])
}

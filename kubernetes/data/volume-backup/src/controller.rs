//! Carries out the [`plan`](crate::plan) of every volume, and the [provisioner](crate::provisioner)'s work. It runs on one server at a time.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    path::Path,
    sync::Arc,
    time::Duration,
};

use api_client::{Client, DeleteOptions, Delta, Subscription, resource::PODS};
use api_types::{
    ApiObject,
    core::{Node, NodeConditionType, PersistentVolume, PersistentVolumeClaim, Pod},
    storage::StorageClass,
};
use local_volume::{
    generation::Id,
    image::Kind,
    state::{Transfer, Volume},
};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    observer::Observer,
    placement::Cluster,
    plan::{self, Clock, Plan, Stage, replicas::is_unsettled},
    provisioner::{Provisioner, Work},
    server::Server,
    settings::Settings,
    survey::RoomQuestion,
};

/// A claim with the value `false` gets no scheduled backups.
const BACKUP_ANNOTATION: &str = "rudder.io/backup";
const TRANSFER_PERIOD: Duration = Duration::from_secs(1);
const IDLE_PERIOD: Duration = Duration::from_secs(5);

/// Runs until `stop`. The client must be an administrator's.
pub async fn run(client: Client, server: Arc<Server>, stop: CancellationToken) -> anyhow::Result<()> {
    let settings = server.settings;
    let observer = Observer::new(server);
    let provisioner = Provisioner::new(client.clone());
    let mut controller =
        Controller { client, settings, observer, provisioner, stages: HashMap::new(), errors: BTreeSet::new() };
    stop.run_until_cancelled(controller.run()).await;
    Ok(())
}

struct Controller {
    client: Client,
    settings: Settings,
    observer: Observer,
    provisioner: Provisioner,
    /// Since when each volume is at its stage. A new leader counts from the start.
    stages: HashMap<String, (Stage, Instant)>,
    /// The errors of the last pass. One that repeats is logged once.
    errors: BTreeSet<String>,
}

impl Controller {
    async fn run(&mut self) -> Infallible {
        let volumes = self.client.informer::<PersistentVolume>();
        let nodes = self.client.informer::<Node>();
        let claims = self.client.informer::<PersistentVolumeClaim>();
        let classes = self.client.informer::<StorageClass>();
        tokio::join!(volumes.synced(), nodes.synced(), claims.synced(), classes.synced());
        let mut changes = volumes.subscribe();
        let mut node_changes = nodes.subscribe();
        let mut claim_changes = claims.subscribe();
        loop {
            while changes.try_recv().is_some() {}
            while node_changes.try_recv().is_some() {}
            while claim_changes.try_recv().is_some() {}
            let mut stored = volumes.list("");
            let mut cluster = Cluster::new(&stored, nodes.list(""));
            // Replicas take turns, and the one that has waited longest is next.
            stored.sort_by_key(|stored| cluster.volumes.get(stored.name()).map(|volume| volume.backups.requested_at));
            cluster.classes = classes.list("").into_iter().map(|class| (class.name().to_owned(), class)).collect();
            let all_claims = claims.list("");
            let work = Work::find(&all_claims, &volumes, &cluster);
            cluster.rooms.reports = self.observer.rooms(room_question(&work, &cluster));
            for claim in all_claims {
                // A claim's author may name any volume, so the volume must name the claim too.
                let volume = cluster.volumes.get(claim.spec.volume_name.as_str());
                if claim.annotation(BACKUP_ANNOTATION) == Some("false")
                    && let Some(volume) = volume
                    && volume.namespace == claim.namespace()
                    && volume.claim == claim.name()
                {
                    cluster.excluded.insert(volume.name.clone());
                }
            }
            self.note_stages(&cluster);
            let mut errors = BTreeSet::new();
            let mut written = None;
            let now = schema::time::now().unix_timestamp();
            let unobserved = self.observe(&mut cluster, &work, now).await.err();
            for stored in &stored {
                let Some(volume) = cluster.volumes.get(stored.name()).cloned() else { continue };
                if unobserved.is_some() && self.needs_pods(&volume, &cluster, now) {
                    continue;
                }
                match self.sync(stored, &volume, &mut cluster, now).await {
                    Ok(version) => written = version.or(written),
                    Err(error) if error.is_conflict() || error.is_not_found() => {}
                    Err(error) => errors.extend([format!("{}: {error}", volume.name)]),
                }
            }
            if unobserved.is_none() {
                let (version, failures) = self.provisioner.pass(&work, &mut cluster).await;
                written = version.or(written);
                errors.extend(failures.iter().map(ToString::to_string));
            }
            errors.extend(unobserved.map(|error| error.to_string()));
            for error in errors.difference(&self.errors) {
                tracing::warn!("cannot provision, schedule or move a volume: {error}; trying again");
            }
            self.errors = errors;
            self.note_stages(&cluster);
            self.observer.ask(&cluster, |volume| self.stages[&volume.name].1);
            // Volumes that move together decide by each other's state, so the next pass must see this one's writes.
            if let Some(version) = written {
                volumes.reached(&version).await;
            }
            let is_busy = cluster.volumes.values().any(|volume| volume.transfer.is_some());
            tokio::select! {
                _ = changes.recv() => {}
                () = until(&mut node_changes, changes_readiness) => {}
                () = until(&mut claim_changes, |delta| is_for_image(delta.object(), &cluster)) => {}
                () = self.observer.learn() => {}
                // Schedules and grace periods end without an event, and pods are read afresh instead of being watched.
                () = sleep(if is_busy { TRANSFER_PERIOD } else { IDLE_PERIOD }) => {}
            }
        }
    }

    /// Whether the next step depends on which pods use the volume. A backup does if it may have a set or replicas.
    fn needs_pods(&self, volume: &Volume, cluster: &Cluster, now: i64) -> bool {
        let is_due = self.settings.interval.is_some_and(|interval| plan::is_backup_due(volume, cluster, interval, now));
        let is_neighbour = |other: &Volume| other.name != volume.name && other.namespace == volume.namespace;
        volume.transfer.is_some()
            || volume.generations.check.is_some()
            || is_unsettled(volume, cluster)
            || ((is_due || volume.backups.is_queued) && cluster.volumes.values().any(is_neighbour))
    }

    /// Reads what transfers and sets depend on. The pods come from the API server and after the volumes, so the list has every
    /// pod that got a volume before it was held.
    async fn observe(&self, cluster: &mut Cluster, work: &Work, now: i64) -> Result<(), api_client::Error> {
        let active = cluster.volumes.values().filter(|volume| self.needs_pods(volume, cluster, now));
        let mut namespaces = work.namespaces();
        namespaces.extend(active.map(|volume| volume.namespace.clone()));
        for namespace in namespaces {
            cluster.read_pods(&self.client, &namespace).await?;
        }
        Ok(())
    }

    /// Takes a volume's next step, and returns the resource version if that was a write.
    async fn sync(
        &mut self,
        stored: &Arc<PersistentVolume>,
        volume: &Volume,
        cluster: &mut Cluster,
        now: i64,
    ) -> Result<Option<String>, api_client::Error> {
        let since = self.stages[&volume.name].1;
        let clock = Clock { now, waited: since.elapsed() };
        let facts = self.observer.facts(volume, since);
        let Plan { mut next, evict, delete } =
            plan::plan(volume, cluster, &facts, self.settings.interval, clock, Id::random());
        for pod in delete {
            let uid = Some(pod.uid().to_owned());
            let options = DeleteOptions { grace_period_seconds: Some(0), uid, ..DeleteOptions::default() };
            match self.client.delete(&PODS, pod.namespace(), pod.name(), &options).await {
                Err(error) if error.is_not_found() => {}
                deleted => drop(deleted?),
            }
        }
        for pod in evict {
            if let (Err(error), Some(transfer)) = (self.evict(&pod).await, &mut next.transfer)
                && !error.is_not_found()
            {
                let namespace = pod.namespace();
                let name = pod.name();
                transfer.note = Some(format!(
                    "pod {name} cannot be evicted ({error}); `kubectl delete pod -n {namespace} {name}` stops it anyway"
                ));
            }
        }
        let mut changed = PersistentVolume::clone(stored);
        next.write(&mut changed);
        if changed == **stored {
            return Ok(None);
        }
        let updated = self.client.api::<PersistentVolume>().update(&changed).await?;
        log(volume, &next);
        if let Some(backup) = next
            .transfer
            .as_ref()
            .filter(|one| one.is_automatic && volume.transfer.is_none())
            .and_then(Transfer::snapshot)
        {
            let message = format!("the claim's data is gone, so it gets its backup {backup:.8}");
            self.observer.server.warn(&next.name, "VolumeRestoredFromBackup", &message);
        }
        if next.is_replicated()
            && next.home != volume.home
            && volume.transfer.is_none()
            && volume.replicas.is_confirmed()
        {
            let message = format!("node {} takes the volume over from node {}", next.home.node, volume.home.node);
            tracing::warn!(claim = next.argument(), "{message}");
            self.observer.server.warn(&next.name, "VolumeFailedOver", &message);
        }
        cluster.note(&updated);
        Ok(Some(updated.resource_version().to_owned()))
    }

    fn note_stages(&mut self, cluster: &Cluster) {
        self.stages
            .retain(|name, (stage, _)| cluster.volumes.get(name).is_some_and(|volume| Stage::of(volume) == *stage));
        for volume in cluster.volumes.values() {
            self.stages.entry(volume.name.clone()).or_insert_with(|| (Stage::of(volume), Instant::now()));
        }
    }

    async fn evict(&self, pod: &Pod) -> Result<(), api_client::Error> {
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"namespace": pod.namespace(), "name": pod.name()},
            "deleteOptions": {"preconditions": {"uid": pod.uid()}},
        });
        self.client.create_subresource(&PODS, pod.namespace(), pod.name(), "eviction", &eviction).await.map(drop)
    }
}

fn room_question(work: &Work, cluster: &Cluster) -> RoomQuestion {
    let unsettled = cluster.volumes.values().filter(|volume| volume.replicas.stalled_since.is_some());
    let rebuilt = unsettled.filter_map(|volume| Some((Path::new(&volume.directory).parent()?.to_str()?, true)));
    let mut question = RoomQuestion::default();
    for (root, is_replicated) in work.roots().chain(rebuilt) {
        question.roots.insert(root.to_owned());
        question.has_replicas |= is_replicated;
    }
    question
}

async fn until<K: ApiObject>(changes: &mut Subscription<K>, matters: impl Fn(&Delta<K>) -> bool) {
    while !matters(&changes.recv().await) {}
}

fn changes_readiness(delta: &Delta<Node>) -> bool {
    let is_ready = |node: &Node| node.status.conditions.is_true(NodeConditionType::Ready);
    delta.old.as_deref().map(is_ready) != delta.new.as_deref().map(is_ready)
}

/// A class that is not known may have been created just now.
fn is_for_image(claim: &PersistentVolumeClaim, cluster: &Cluster) -> bool {
    let name = controllers::class_of_claim(claim);
    let is_image = |class: &Arc<StorageClass>| Kind::of_provisioner(&class.provisioner).is_some_and(Kind::is_image);
    cluster.classes.get(name).map_or(!name.is_empty() && claim.spec.volume_name.is_empty(), is_image)
}

fn log(before: &Volume, after: &Volume) {
    let claim = format!("{}/{}", before.namespace, before.claim);
    let generation = after.pointer().to.generation.id;
    if before.pointer().to.generation.id != generation {
        tracing::info!(claim, %generation, from = before.home.node, to = after.home.node, "a volume has another generation now");
    } else if let (None, Some(problem)) = (&before.generations.problem, &after.generations.problem) {
        tracing::warn!(claim, "no pod can start with a volume: {problem}");
    } else if let Some(reason) =
        after.failure.as_ref().filter(|_| before.transfer.is_some() && after.transfer.is_none())
    {
        tracing::warn!(claim, node = after.home.node, "a volume stays as it was: {reason}");
    }
}

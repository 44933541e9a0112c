//! Provisions and expands the volumes of the classes `disk` and `replicated`. It is a part of the controller's pass, so
//! one decision at a time counts on a node's room.
//!
//! | file | job |
//! |---|---|
//! | `capacity` | tells the scheduler which nodes have room |
//! | `expansion` | raises a volume's capacity |

mod capacity;
mod expansion;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use api_client::{Client, EventRecorder, Informer, Kind as EventKind, Selection};
use api_types::{
    ApiObject as _,
    core::{PersistentVolume, PersistentVolumeClaim},
    storage::{CSIStorageCapacity, StorageClass, VolumeBindingMode},
};
use local_volume::{
    image::{self, Image, Kind},
    state::{self, Volume},
};
use tokio::time::Instant;

use crate::{
    placement::Cluster,
    plan::replicas::choose_port,
    rooms::{Lack, Need},
};

const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// How often the warning of a claim that still waits is repeated. Events expire after an hour.
const REMINDER: Duration = Duration::from_secs(600);

pub struct Provisioner {
    client: Client,
    events: EventRecorder,
    capacities: Option<Informer<CSIStorageCapacity>>,
    /// The last warning for each claim, by its uid.
    warnings: HashMap<String, (String, Instant)>,
}

/// A claim that waits for an image.
pub struct Waiting {
    claim: Arc<PersistentVolumeClaim>,
    class: Arc<StorageClass>,
    /// The root and the image, or why the claim is refused.
    wish: Result<(String, Image), String>,
}

/// The claims that the provisioner has work for.
#[derive(Default)]
pub struct Work {
    waiting: Vec<Waiting>,
    growing: Vec<(Arc<PersistentVolumeClaim>, Arc<PersistentVolume>)>,
}

impl Work {
    pub fn find(
        claims: &[Arc<PersistentVolumeClaim>],
        volumes: &Informer<PersistentVolume>,
        cluster: &Cluster,
    ) -> Self {
        let mut work = Self::default();
        for claim in claims.iter().filter(|claim| !claim.is_deleted()) {
            if let Some(name) = claim.spec.volume_name.non_empty() {
                let volume = volumes.get("", name).filter(|volume| expansion::is_due(claim, volume));
                work.growing.extend(volume.map(|volume| (claim.clone(), volume)));
                continue;
            }
            let class = cluster.classes.get(controllers::class_of_claim(claim));
            let kind = class.and_then(|class| Kind::of_provisioner(&class.provisioner)).filter(|kind| kind.is_image());
            if let Some((class, kind)) =
                class.zip(kind).filter(|_| volumes.get("", &format!("pvc-{}", claim.uid())).is_none())
            {
                let image = Image {
                    bytes: image::bytes_for(claim.spec.resources.requests.amount("storage").value()),
                    is_replicated: controllers::kind_for(claim, kind) == Kind::Replicated,
                    ..Image::default()
                };
                let wish = controllers::volume_root(claim, class).map(|root| (root.to_owned(), image));
                let wish = wish.map_err(|error| error.to_string());
                work.waiting.push(Waiting { claim: claim.clone(), class: class.clone(), wish });
            }
        }
        work.waiting.sort_by_key(|waiting| waiting.claim.metadata.creation_timestamp);
        work
    }

    /// The roots whose room must be known, each with whether a replicated volume needs it.
    pub fn roots(&self) -> impl Iterator<Item = (&str, bool)> {
        let wishes = self.waiting.iter().filter_map(|waiting| waiting.wish.as_ref().ok());
        let growing = self.growing.iter().filter_map(|(_, volume)| Some((state::root(volume)?, false)));
        wishes.map(|(root, image)| (root.as_str(), image.is_replicated)).chain(growing)
    }

    /// The namespaces whose pods decide the place of a second copy.
    pub fn namespaces(&self) -> BTreeSet<String> {
        let is_due = |waiting: &&Waiting| {
            waiting.claim.annotation(SELECTED_NODE).is_some()
                && waiting.wish.as_ref().is_ok_and(|(_, image)| image.is_replicated)
        };
        self.waiting.iter().filter(is_due).map(|waiting| waiting.claim.namespace().to_owned()).collect()
    }
}

impl Provisioner {
    pub fn new(client: Client) -> Self {
        let events = EventRecorder::new(client.clone(), "volume-provisioner", "");
        Self { client, events, capacities: None, warnings: HashMap::new() }
    }

    /// Returns the resource version of the last volume that it has written, and the errors.
    pub async fn pass(&mut self, work: &Work, cluster: &mut Cluster) -> (Option<String>, Vec<api_client::Error>) {
        let claims =
            work.waiting.iter().map(|waiting| &waiting.claim).chain(work.growing.iter().map(|(claim, _)| claim));
        let uids: BTreeSet<&str> = claims.map(|claim| claim.uid()).collect();
        self.warnings.retain(|uid, _| uids.contains(uid.as_str()));
        let mut results = Vec::new();
        for waiting in &work.waiting {
            results.push(self.provision(waiting, cluster).await);
        }
        for (claim, volume) in &work.growing {
            results.push(self.expand(claim, volume, cluster).await);
        }
        // An earlier leader may have left objects, which are removed when the next claim has come and gone.
        if self.capacities.is_none() && !work.waiting.is_empty() {
            let selection = Selection::all().namespace(capacity::NAMESPACE).labels(capacity::LABEL);
            self.capacities.insert(Informer::start(self.client.clone(), selection)).synced().await;
        }
        if let Some(present) = &self.capacities {
            results.push(capacity::publish(&self.client, present, &work.waiting, cluster).await.map(|()| None));
        }
        let written = results.iter().rev().find_map(|result| result.as_ref().ok().cloned().flatten());
        let is_news =
            |error: &api_client::Error| !error.is_conflict() && !error.is_not_found() && !error.is_already_exists();
        (written, results.into_iter().filter_map(Result::err).filter(is_news).collect())
    }

    async fn provision(
        &mut self,
        waiting: &Waiting,
        cluster: &mut Cluster,
    ) -> Result<Option<String>, api_client::Error> {
        let claim = &*waiting.claim;
        let selected = claim.annotation(SELECTED_NODE);
        match new_volume(waiting, cluster) {
            Ok(None) | Err(Lack::Unknown) => Ok(None),
            Ok(Some(volume)) => {
                let created = self.client.api::<PersistentVolume>().create(&volume).await?;
                let message =
                    format!("Successfully provisioned volume {} using {}", created.name(), waiting.class.provisioner);
                self.events.record(claim, EventKind::Normal, "ProvisioningSucceeded", message);
                cluster.note(&created);
                Ok(Some(created.resource_version().to_owned()))
            }
            Err(Lack::Known(cause)) => {
                let class = waiting.class.name();
                self.warn(
                    claim,
                    "ProvisioningFailed",
                    format!("Failed to provision volume with StorageClass {class:?}: {cause}"),
                );
                // Without the annotation, the scheduler selects another node.
                if selected.is_some() && waiting.wish.is_ok() {
                    let mut unselected = claim.clone();
                    unselected.metadata.annotations.remove(SELECTED_NODE);
                    self.client.api::<PersistentVolumeClaim>().update(&unselected).await?;
                }
                Ok(None)
            }
        }
    }

    /// A message that differs only in its figures is no news.
    fn warn(&mut self, claim: &PersistentVolumeClaim, reason: &str, message: String) {
        let words: String = message.chars().filter(|letter| !letter.is_ascii_digit()).collect();
        let is_known = |(known, at): &(String, Instant)| *known == words && at.elapsed() < REMINDER;
        if !self.warnings.get(claim.uid()).is_some_and(is_known) {
            self.warnings.insert(claim.uid().to_owned(), (words, Instant::now()));
            self.events.record(claim, EventKind::Warning, reason, message);
        }
    }
}

/// `None` if the claim could get a volume, but waits for the scheduler.
fn new_volume(waiting: &Waiting, cluster: &Cluster) -> Result<Option<PersistentVolume>, Lack> {
    let Waiting { claim, class, wish } = waiting;
    let (root, image) = wish.as_ref().map_err(|refusal| Lack::Known(refusal.clone()))?;
    let need = Need { root, image, class: Some(class), claim: (claim.namespace(), claim.name()) };
    let prefixed = |prefix: &str, lack: Lack| match lack {
        Lack::Known(cause) => Lack::Known(format!("{prefix}{cause}")),
        Lack::Unknown => Lack::Unknown,
    };
    let selected = claim.annotation(SELECTED_NODE);
    let first = match selected {
        Some(node) => {
            let room = cluster.check_room(node, root, image.is_replicated, image.bytes);
            room.map(|_| node.to_owned()).map_err(|lack| prefixed(&format!("node {node}: "), lack))?
        }
        None => cluster.choose_node(&need, None, None)?.node,
    };
    let second = image.is_replicated.then(|| cluster.choose_node(&need, Some(&first), None)).transpose();
    let second = second.map_err(|lack| prefixed(&format!("it needs a second node besides {first}, but "), lack))?;
    if selected.is_none() && class.volume_binding_mode == Some(VolumeBindingMode::WaitForFirstConsumer) {
        return Ok(None);
    }
    let provisioned = controllers::provision_volume(claim, class, &cluster.nodes[&first]);
    let mut stored = provisioned.map_err(|error| Lack::Known(error.to_string()))?;
    if let (Some(second), Ok(mut volume)) = (second, Volume::read(&stored)) {
        volume.start_replicas("", false);
        volume.replace_copy(Some(&second));
        let too_many =
            || Lack::Known(format!("a cluster can have {} replicated volumes", network::replicas::PORTS.len()));
        volume.replicas.port = choose_port(&volume, cluster).ok_or_else(too_many)?;
        volume.write(&mut stored);
    }
    Ok(Some(stored))
}

//! Mounts one pod's volumes and keeps them up to date. It gathers the API objects that the plugins in [`crate::volume`]
//! need: claims, ConfigMaps, Secrets, tokens and certificates.

mod certificates;
mod csi;
mod flex;
mod image_file;
mod issuance;
mod local;
mod metrics;
mod operations;
mod orphaned_users;
mod scsi;
pub mod sources;
mod tokens;

use std::{
    collections::{HashMap, HashSet},
    io,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use api_client::Kind;
use api_types::{
    ApiObject, Str,
    core::{
        ConfigMap, Container, Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, Pod, Secret,
        Volume,
    },
    rules::ParsedNodeSelector,
};
use futures::{FutureExt, future::BoxFuture};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::Instant,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    image,
    state::{Backoff, SyncError, WorkerState},
};
use crate::{
    blocking::Locks,
    host::Host,
    metrics::operations::OPERATIONS,
    objects::Entry,
    paths::pod_directory,
    runtime::cri,
    spec::{self, references::References},
    time::Time,
    volume::{
        self, Mounted, Volumes,
        claim::{self, Persistent},
        directories, files,
        manager::{self, SLOW, for_pod},
        usage::{Meter, MeteredVolume},
    },
};
use certificates::PodCertificates;
use csi::CsiMount;
use metrics::VolumeMetrics;
use operations::{Operations, Outcome};
use tokens::Tokens;

/// How long one attempt waits for the pod's CSI volumes. Their tasks continue after that.
const CSI_WAIT: Duration = Duration::from_secs(10);
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";

/// By namespace. A volume's files are in memory while it is set up, so such volumes take turns. A lock for the whole
/// node would let one namespace delay the others.
static PAYLOADS: Locks<Mutex<()>> = Locks::new();

/// The message of a `FailedMount` event.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("error making pod data directories: {0}")]
    PodDirectory(#[source] io::Error),
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {source}")]
    SetUp { volume: Str, source: SetUpError },
    #[error("MountVolume.SetUp for volume \"{0}\" {SLOW}")]
    Slow(Str),
    /// This is no event: the volume's task reports its own failures.
    #[error("volume \"{0}\" is not mounted yet")]
    Pending(Str),
}

/// The message of a `FailedUnmount` event.
#[derive(Debug, thiserror::Error)]
pub enum UnmountError {
    #[error("UnmountVolume.TearDown failed for volume {volume:?} : {source}")]
    Csi { volume: String, source: volume::csi::Error },
    #[error("UnmountVolume.TearDown failed for volume {volume:?} : {source}")]
    Flex { volume: String, source: volume::flex::Error },
    #[error("UnmountVolume.TearDown failed: {0}")]
    Volume(#[from] volume::Error),
}

#[derive(Debug, thiserror::Error)]
pub enum SetUpError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Volume(#[from] volume::Error),
    #[error(transparent)]
    Csi(#[from] volume::csi::Error),
    #[error(transparent)]
    Flex(#[from] volume::flex::Error),
    #[error(transparent)]
    Scsi(#[from] volume::scsi::Error),
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error(transparent)]
    Sources(#[from] sources::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("failed to fetch token: {0}")]
    Token(#[source] api_client::Error),
    #[error("PVC {0} is not bound")]
    ClaimNotBound(String),
    #[error("PVC {0} is being deleted")]
    ClaimDeleted(String),
    #[error("the node affinity of volume {volume} does not match node {node}")]
    NodeAffinity { volume: Str, node: Str },
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUse,
    #[error("volume is still in use by the deleted pod {0}, which has not stopped yet")]
    OrphanedUser(String),
    #[error("the volume is on hold: {0}")]
    Held(String),
    #[error("an inline CSI volume and a PersistentVolume of the pod are both named {0}")]
    NameConflict(String),
}

impl SetUpError {
    fn is_beyond_limit(&self) -> bool {
        matches!(
            self,
            Self::Volume(volume::Error::NodeLimit { .. } | volume::Error::TooLarge(_))
                | Self::Sources(sources::Error::TooLarge(_))
        )
    }

    fn awaits_certificates(&self) -> bool {
        matches!(self, Self::Volume(volume::Error::Certificates(error)) if error.is_pending())
    }
}

enum Progress {
    /// The volume is mounted, and needs no update.
    Done,
    Operation(BoxFuture<'static, Outcome>),
    /// A CSI volume's task sends the result.
    Started(watch::Receiver<Option<Mounted>>),
}

/// The volumes of one pod, and what is kept between their updates.
#[derive(Default)]
pub struct PodVolumes {
    pub mounted: Volumes,
    /// By the volume's name in the pod. A claim's binding never changes.
    claims: HashMap<Str, Persistent>,
    tokens: Tokens,
    certificates: PodCertificates,
    /// By the name of the volume's directory. Several entries of `spec.volumes` may share one.
    csi: HashMap<String, CsiMount>,
    /// The tasks that expand local volumes, by the name of the PersistentVolume.
    local: HashMap<String, AbortOnDropHandle<()>>,
    /// By the volume's name in the pod.
    metered: HashMap<Str, Arc<MeteredVolume>>,
    /// Keeps the pod's Secrets and ConfigMaps cached. Each has its version at the start of the last `mount`.
    objects: Vec<(Arc<Entry>, Option<Str>)>,
    /// Keeps other pods off the pod's ReadWriteOncePod volumes.
    exclusive: Vec<Arc<String>>,
    /// When the pod began to wait for an orphan on one of its volumes.
    orphan_found: Option<Instant>,
    operations: Operations,
    metrics: VolumeMetrics,
}

impl PodVolumes {
    /// Sets up or updates all volumes. One that fails or hangs does not stop the others.
    pub async fn mount(&mut self, host: &Arc<Host>, pod: &Pod) -> Result<(), Vec<MountError>> {
        self.objects = hold_objects(host, pod).iter().map(|entry| (entry.clone(), entry.version())).collect();
        let own = host.clone();
        let pod = &Arc::new(pod.clone());
        let uid = pod.metadata.uid.clone();
        let prepare = move || {
            directories::create(&pod_directory(&own.options, &uid), directories::PRIVATE)?;
            Ok(directories::has_started(&own.options, &uid))
        };
        let started = for_pod(pod.uid(), "", prepare).await.map_err(|error| vec![MountError::PodDirectory(error)])?;
        let mut errors = Vec::new();
        let mut started_tasks = Vec::new();
        let mut running = Vec::new();
        for volume in wanted(pod) {
            let is_mounted = self.mounted.contains_key(volume.name.as_str());
            let began = std::time::Instant::now();
            let progress = self.set_up(host, pod, volume, !started && !is_mounted).await;
            let record = self.metrics.set_up(volume, self.claims.get(&volume.name), began);
            match progress {
                Ok(Progress::Done) => {}
                Ok(Progress::Operation(operation)) => {
                    if is_mounted {
                        // The result of an earlier update is outdated.
                        self.operations.take(&volume.name);
                    }
                    self.operations.start(&volume.name, operation.inspect(|outcome| record(outcome.is_ok())));
                    running.push((volume, is_mounted));
                }
                Ok(Progress::Started(result)) => started_tasks.push((volume, result)),
                Err(source) => {
                    record(false);
                    errors.push(MountError::SetUp { volume: volume.name.clone(), source });
                }
            }
        }
        self.operations.wait().await;
        for (volume, is_mounted) in running {
            let name = volume.name.clone();
            match self.operations.take(&name) {
                Some(Ok(mounted)) => self.insert(host, pod, volume, mounted),
                // A limit only stops the updates of a pod that runs. Its containers are still probed and restarted.
                // So it is with a signer that has not yet answered a restarted kubelet.
                Some(Err(source)) if started && (source.is_beyond_limit() || source.awaits_certificates()) => {
                    let error = MountError::SetUp { volume: name, source };
                    if is_mounted || self.keep_files(host, pod, volume).await {
                        host.events.record(&**pod, Kind::Warning, "FailedMount", error.to_string());
                    } else {
                        errors.push(error);
                    }
                }
                Some(Err(source)) => errors.push(MountError::SetUp { volume: name, source }),
                // A slow update holds nothing up.
                None if is_mounted => {
                    host.events.record(&**pod, Kind::Warning, "FailedMount", MountError::Slow(name).to_string())
                }
                None => errors.push(MountError::Slow(name)),
            }
        }
        let deadline = Instant::now() + if errors.is_empty() { CSI_WAIT } else { Duration::ZERO };
        for (volume, mut result) in started_tasks {
            let _ = tokio::time::timeout_at(deadline, result.wait_for(Option::is_some)).await;
            match result.borrow().clone() {
                Some(mounted) => self.insert(host, pod, volume, mounted.through(self.claims.get(&volume.name))),
                None => errors.push(MountError::Pending(volume.name.clone())),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Uses the files that an earlier process has written. Returns whether there are any.
    async fn keep_files(&mut self, host: &Arc<Host>, pod: &Pod, volume: &Volume) -> bool {
        let own = host.clone();
        let uid = pod.metadata.uid.clone();
        let name = volume.name.clone();
        let find = move || io::Result::Ok(files::existing(&own.options, &uid, &name));
        let Ok(Some(mounted)) = for_pod(pod.uid(), &volume.name, find).await else { return false };
        self.insert(host, pod, volume, mounted);
        true
    }

    /// Makes a volume available to the containers and to the statistics. A local volume follows its claim from then on.
    fn insert(&mut self, host: &Arc<Host>, pod: &Pod, volume: &Volume, mounted: Mounted) {
        let persistent = self.claims.get(&volume.name);
        let is_csi = volume.csi.is_some() || persistent.is_some_and(|persistent| persistent.spec.csi.is_some());
        let task = self.csi.get(persistent.map_or(volume.name.as_str(), |persistent| &persistent.name));
        let meter = match persistent {
            _ if is_csi => task.map(|task| (Meter::Driver, task.measurement.clone())),
            Some(persistent) if persistent.local_path && persistent.image.is_none() => {
                Some((Meter::Directory(mounted.path.clone()), Arc::default()))
            }
            Some(persistent) if persistent.spec.host_path.is_none() && !persistent.is_block() => {
                Some((Meter::FileSystem(mounted.path.clone()), Arc::default()))
            }
            _ => None,
        };
        if let Some((meter, measurement)) = meter {
            let name = volume.name.clone();
            let claim = claim::name(pod, volume).map(Str::from);
            let metered = MeteredVolume { pod: pod.metadata.uid.clone(), name, claim, meter, measurement };
            self.metered.entry(volume.name.clone()).or_insert_with(|| host.metered_volumes.add(metered));
        }
        // The controller expands a directory.
        if let Some(persistent) = persistent.filter(|persistent| persistent.spec.local.is_some())
            && (!persistent.local_path || persistent.image.is_some())
            && !self.local.contains_key(&persistent.name)
            && let Some(name) = claim::name(pod, volume)
        {
            let task = local::follow_claim(host.clone(), pod.clone(), name, persistent.clone(), mounted.path.clone());
            self.local.insert(persistent.name.clone(), AbortOnDropHandle::new(host::task::spawn(task)));
        }
        self.metrics.mounted(volume);
        self.mounted.insert(volume.name.to_string(), mounted);
    }

    /// Unmounts all volumes, and releases the cached objects and the exclusive volumes.
    pub async fn unmount(&mut self, host: &Host, pod: &Pod) -> Result<(), UnmountError> {
        let began = std::time::Instant::now();
        let had_volumes = !self.mounted.is_empty();
        let tear_down = self.tear_down(host, pod.uid());
        let result =
            manager::report_if_slow(&host.events, pod, "FailedUnmount", "UnmountVolume.TearDown", tear_down).await;
        if had_volumes {
            // All of a pod's volumes are torn down together, so there is no time for a single plugin.
            OPERATIONS.storage("volume_unmount", "<n/a>", began, result.is_ok());
        }
        result
    }

    /// Works from what is on the node alone, so it also serves a pod whose spec is gone.
    pub async fn tear_down(&mut self, host: &Host, uid: &str) -> Result<(), UnmountError> {
        self.metered.clear();
        self.local.clear();
        self.certificates = PodCertificates::default();
        self.operations.cancel().await;
        if !self.csi.is_empty() {
            futures::future::join_all(self.csi.values_mut().map(CsiMount::stop)).await;
            self.csi.clear();
            host.csi.notify_released();
        }
        manager::settle(uid).await;
        let errors = host.csi.unpublish_all(uid).await.map_err(volume::Error::from)?;
        let csi = errors.into_iter().map(|(volume, source)| UnmountError::Csi { volume, source });
        let errors = volume::flex::unmount_all(&host.options, uid).await.map_err(volume::Error::from)?;
        let flex = errors.into_iter().map(|(volume, source)| UnmountError::Flex { volume, source });
        if let Some(error) = csi.chain(flex).next() {
            volume::tear_down_without_csi(&host.options, uid).await.map_err(volume::Error::from)?;
            host.disks.released.notify_one();
            volume::image_file::announce_change();
            return Err(error);
        }
        volume::tear_down(&host.options, &host.runtime, uid).await?;
        host.disks.released.notify_one();
        volume::image_file::announce_change();
        *self = Self::default();
        Ok(())
    }

    /// Returns when a set-up that `mount` has left running has finished. It is cancel safe.
    pub async fn slow_set_up_finished(&mut self) {
        self.operations.next().await;
    }

    /// Whether a container needs a volume that is not mounted. An ephemeral one may be a volume's first user.
    pub fn is_incomplete(&self, pod: &Pod) -> bool {
        wanted(pod).any(|volume| !self.mounted.contains_key(volume.name.as_str()))
    }

    /// The names of the pod's PersistentVolumes that Rudder's provisioners made.
    pub fn local_path_volumes(&self) -> Vec<String> {
        self.claims.values().filter(|volume| volume.local_path).map(|volume| volume.name.clone()).collect()
    }

    /// Whether one of the pod's Secrets and ConfigMaps has changed since the last `mount`.
    pub fn has_changed_objects(&self) -> bool {
        self.objects.iter().any(|(entry, version)| entry.version() != *version)
    }

    /// Is notified when a certificate or a trust bundle of the pod has changed.
    pub fn certificates_changed(&self) -> Arc<Notify> {
        self.certificates.changed.clone()
    }

    /// When the next token is due for renewal. After `mount` this is never in the past.
    pub fn renew_at(&self) -> Option<Time> {
        self.tokens.renew_at()
    }

    async fn set_up(
        &mut self,
        host: &Arc<Host>,
        pod: &Arc<Pod>,
        volume: &Volume,
        first_use: bool,
    ) -> Result<Progress, SetUpError> {
        volume::check_source(volume)?;
        let persistent = match claim::name(pod, volume) {
            Some(name) => Some(self.resolve_claim(host, pod, volume, &name, first_use).await?),
            None => None,
        };
        if let Some(csi) = volume::csi::Volume::of(&host.options, pod, volume, persistent.as_ref())? {
            let name = csi.name().to_owned();
            let task =
                self.csi.entry(name.clone()).or_insert_with(|| CsiMount::start(host, pod, csi.clone(), first_use));
            return task
                .update(csi)
                .then(|| Progress::Started(task.mounted.clone()))
                .ok_or(SetUpError::NameConflict(name));
        }
        let is_mounted = self.mounted.contains_key(volume.name.as_str());
        let host = host.clone();
        let pod = pod.clone();
        let volume = volume.clone();
        if let Some(flex) = volume::flex::Source::of(&pod, &volume, persistent.as_ref()) {
            // The mount table cannot tell that a driver which only writes files has done so.
            let operation = flex::set_up(host, pod, volume, flex, persistent, first_use);
            return Ok(if is_mounted { Progress::Done } else { Progress::Operation(operation.boxed()) });
        }
        if let Some(disk) = volume::scsi::Volume::of(&pod, &volume, persistent.as_ref())? {
            let operation =
                async move { Ok(scsi::set_up(host, pod, disk, first_use).await?.through(persistent.as_ref())) };
            return Ok(Progress::Operation(operation.boxed()));
        }
        let spec = persistent.as_ref().map(|persistent| &persistent.spec);
        let host_path = spec.map_or(&volume.host_path, |spec| &spec.host_path).as_ref().map(|source| &source.path);
        // A host path has nothing to update. It is checked again when a container starts.
        if is_mounted && host_path.is_some() {
            return Ok(Progress::Done);
        }
        let on_node = host_path.or(spec.and_then(|spec| Some(&spec.local.as_ref()?.path))).filter(|_| !is_mounted);
        let on_node = on_node.map(|path| PathBuf::from(path.as_str()));
        // Tokens come first: one that is left overdue because something else failed would wake the worker at once.
        let tokens = self.tokens.of_volume(&host.client, &pod, &volume).await.map_err(SetUpError::Token)?;
        let certificates = self.certificates.of_volume(&host, &pod, &volume).map_err(volume::Error::from)?;
        let shared = sources::shared(&host.objects, pod.namespace(), &References::of_volume(&volume)).await?;
        // Entries with the same claim share a directory, so they take turns.
        let directory = persistent.as_ref().map_or(volume.name.as_str(), |persistent| &persistent.name).to_owned();
        let uid = pod.metadata.uid.clone();
        let has_payload = volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.downward_api.is_some()
            || volume.projected.is_some();
        let payloads = has_payload.then(|| PAYLOADS.of(pod.namespace()));
        let operation = async move {
            if let Some(path) = on_node {
                // The plugin decides what a path that cannot be accessed means.
                let _ = manager::reach_from_top(&path).await;
            }
            let image = persistent.as_ref().and_then(|persistent| Some((persistent, persistent.image.as_ref()?)));
            let lease = match image {
                Some((persistent, image)) => Some(image_file::open(&host, &uid, persistent, image).await?),
                None => None,
            };
            let certificates = certificates.await;
            let sources = match shared {
                Some(shared) => shared,
                None => sources::in_turn(&host.objects, pod.namespace(), &References::of_volume(&volume)).await?,
            };
            let turn = match payloads {
                Some(payloads) => Some(payloads.lock_owned().await),
                None => None,
            };
            // The call keeps the turn and the lease, since it continues when the operation is cancelled.
            let mount = move || {
                let _kept = (&turn, &lease);
                let content = &files::Content {
                    sources: &sources,
                    tokens: &tokens,
                    certificates: &certificates,
                    context: &host.downward_context(Vec::new()),
                    user: common_user(&pod),
                    has_group: spec::fs_group(&pod).is_some(),
                };
                let options = &host.options;
                let persistent = persistent.as_ref();
                volume::set_up(&volume::Request { options, pod: &pod, volume: &volume, persistent, content, first_use })
            };
            Ok(for_pod(&uid, &directory, mount).await?)
        };
        Ok(Progress::Operation(operation.boxed()))
    }

    /// The PersistentVolume behind a claim. A pod that already ran with it keeps it, whatever has changed since.
    async fn resolve_claim(
        &mut self,
        host: &Host,
        pod: &Pod,
        volume: &Volume,
        name: &str,
        first_use: bool,
    ) -> Result<Persistent, SetUpError> {
        // Until the first mount succeeds the objects are read again, so that correcting them helps. So it is after a
        // reboot for a local-path volume, which may be on hold or have another generation by then.
        let is_mounted = self.mounted.contains_key(volume.name.as_str());
        if let Some(known) =
            self.claims.get(&volume.name).filter(|known| !first_use && (is_mounted || !known.local_path))
        {
            return Ok(known.clone());
        }
        let claim = host.client.api::<PersistentVolumeClaim>().get(pod.namespace(), name).await?;
        let full_name = format!("{}/{name}", pod.namespace());
        let bound_name = &claim.spec.volume_name;
        if bound_name.is_empty() || claim.status.phase != PersistentVolumeClaimPhase::Bound {
            return Err(SetUpError::ClaimNotBound(full_name));
        }
        // The finalizer keeps the claim for as long as this pod exists, so waiting would never end.
        if first_use && claim.is_deleted() && !claim.has_finalizer(CLAIM_PROTECTION) {
            return Err(SetUpError::ClaimDeleted(full_name));
        }
        let bound = host.client.api::<PersistentVolume>().get("", bound_name).await?;
        let mut persistent = claim::resolve(pod, volume, &claim, &bound, &host.options.node_name, host.start_time)?;
        if let Some(selinux) = host.selinux.as_ref().filter(|_| !persistent.is_block()) {
            persistent.selinux = Some(selinux.context(pod, volume, &persistent));
        }
        if first_use {
            claim::check_mode(pod, volume, &persistent)?;
        }
        if let Some(reason) = persistent.hold.clone().filter(|_| first_use) {
            return Err(SetUpError::Held(reason));
        }
        // The cached node may lack a label that was added a moment ago.
        if first_use && !matches_node(&bound, &host.cached_node()) {
            let node = host.client.api::<Node>().get("", &host.options.node_name).await?;
            if !matches_node(&bound, &node) {
                return Err(SetUpError::NodeAffinity { volume: bound_name.clone(), node: node.metadata.name });
            }
        }
        if first_use {
            orphaned_users::check(host, pod, &persistent, &mut self.orphan_found).await?;
        }
        host.ledger.enter(pod.uid(), !first_use, &claim, &persistent).map_err(SetUpError::Held)?;
        if persistent.is_read_write_once_pod() {
            match host.exclusive_volumes.acquire(bound_name, pod.uid()) {
                None if first_use => return Err(SetUpError::InUse),
                Some(hold) if !self.exclusive.iter().any(|held| Arc::ptr_eq(held, &hold)) => self.exclusive.push(hold),
                _ => {}
            }
        }
        self.claims.insert(volume.name.clone(), persistent.clone());
        Ok(persistent)
    }
}

/// The volumes to set up: as upstream, those that a container uses. An image volume is mounted when a container needs it:
/// see [`with_image_volumes`].
fn wanted(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let mut used: HashSet<&Str> = HashSet::new();
    for (_, container) in spec::containers(pod) {
        let env_files = container.env.iter().filter_map(|variable| variable.value_from.as_ref()?.file_key_ref.as_ref());
        used.extend(container.volume_mounts.iter().map(|mount| &mount.name));
        used.extend(container.volume_devices.iter().map(|device| &device.name));
        used.extend(env_files.map(|file| &file.volume_name));
    }
    pod.spec.volumes.iter().filter(move |volume| volume.image.is_none() && used.contains(&volume.name))
}

fn matches_node(volume: &PersistentVolume, node: &Node) -> bool {
    let required = volume.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|required| ParsedNodeSelector::lazy(required).matches(node))
}

/// Caches every Secret and ConfigMap that the pod refers to, until the result is dropped.
fn hold_objects(host: &Host, pod: &Pod) -> Vec<Arc<Entry>> {
    let References { config_maps, secrets } = References::of_pod(pod);
    let config_maps = config_maps.into_iter().map(|name| host.objects.hold::<ConfigMap>(pod.namespace(), name));
    config_maps.chain(secrets.into_iter().map(|name| host.objects.hold::<Secret>(pod.namespace(), name))).collect()
}

/// Adds to `volumes` the image volumes that this container mounts. They are pulled like the container's own image.
pub async fn with_image_volumes(
    host: &Host,
    pod: &Pod,
    container: &Container,
    volumes: &Volumes,
    sandbox: &cri::PodSandboxConfig,
    state: &mut WorkerState,
) -> Result<Volumes, SyncError> {
    let mut volumes = volumes.clone();
    for Volume { name, image: source, .. } in &pod.spec.volumes {
        let mounts = || container.volume_mounts.iter().filter(|mount| mount.name == *name);
        let Some(source) = source.as_ref().filter(|_| mounts().next().is_some()) else { continue };
        let with_sub_path = mounts().any(|mount| !mount.sub_path.is_empty() || !mount.sub_path_expr.is_empty());
        let failed = |error: volume::Error| {
            let message = MountError::SetUp { volume: name.clone(), source: error.into() }.to_string();
            host.events.record(pod, Kind::Warning, "FailedMount", &message);
            SyncError { reason: "CreateContainerConfigError", message, retry_at: Time::now() + Backoff::INITIAL }
        };
        let mounted = match volume::image::existing(&host.options, pod.uid(), name).await.map_err(failed)? {
            Some(mounted) => mounted,
            None => {
                let request = image::Request {
                    container: &container.name,
                    image: &source.reference,
                    policy: &source.pull_policy,
                };
                let id = image::ensure(host, pod, &request, sandbox, state).await?.id;
                let image = volume::image::Image { id, reference: source.reference.to_string() };
                volume::image::mount(&host.options, &host.runtime, pod.uid(), name, image, with_sub_path)
                    .await
                    .map_err(failed)?
            }
        };
        volumes.insert(name.to_string(), mounted);
    }
    Ok(volumes)
}

/// The user of all containers, if they share one (upstream's `FsUserFrom`).
fn common_user(pod: &Pod) -> Option<u32> {
    let of_pod = pod.spec.security_context.as_ref().and_then(|context| context.run_as_user);
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let mut users = containers.map(|one| one.security_context.as_ref().and_then(|own| own.run_as_user).or(of_pod));
    let first = users.next()??;
    users.all(|user| user == Some(first)).then(|| u32::try_from(first).ok())?
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_volumes_that_a_container_uses_are_wanted() {
        let volumes = ["mount", "unused", "device", "file"].map(|name| json!({"name": name}));
        let env = json!([{"name": "A", "valueFrom": {"fileKeyRef": {"volumeName": "file"}}}]);
        let pod = spec::fixture(json!({"spec": {
            "volumes": volumes,
            "initContainers": [{"volumeDevices": [{"name": "device"}]}],
            "containers": [{"env": env}],
            "ephemeralContainers": [{"volumeMounts": [{"name": "mount"}]}],
        }}));
        assert_eq!(wanted(&pod).map(|volume| volume.name.as_str()).collect::<Vec<_>>(), ["mount", "device", "file"]);
    }
}

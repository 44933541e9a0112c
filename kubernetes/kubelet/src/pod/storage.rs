//! Brings a pod's volumes to the node, with all they are made of.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use api_client::resource::{CONFIG_MAPS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, SECRETS};
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use serde_json::json;

use super::{
    admission,
    config::pod_directory,
    environment::{self, Sources},
    fields::Facts,
    image,
    memory::{Backoff, Memory, Trouble},
    spec,
    tokens::Tokens,
};
use crate::{
    host::Host,
    objects::Entry,
    runtime::cri,
    time::Time,
    volume::{
        self, Error, Mounted, Volumes,
        claim::{self, Persistent},
        directories, files,
    },
};

/// The volumes of one pod, and what is kept between their updates.
#[derive(Default)]
pub struct Storage {
    pub volumes: Volumes,
    /// By the volume's name in the pod. A claim's binding never changes.
    claims: HashMap<String, Persistent>,
    tokens: Tokens,
    /// Keeps the pod's Secrets and ConfigMaps cached.
    objects: Vec<Arc<Entry>>,
    /// Keeps other pods off its ReadWriteOncePod volumes.
    exclusive: Vec<Arc<String>>,
    /// Held during a mount, which goes on in its thread when the worker's step is cancelled. Unmounting waits for it.
    mounting: Arc<tokio::sync::Mutex<()>>,
}

/// By the name of a ReadWriteOncePod volume: the uid of the pod that uses it.
#[derive(Default)]
pub struct ExclusiveVolumes(Mutex<HashMap<String, Weak<String>>>);

impl ExclusiveVolumes {
    /// The pod has the volume until it drops the result. None if another pod has it.
    fn take(&self, volume: &str, uid: &str) -> Option<Arc<String>> {
        let mut users = self.0.lock();
        users.retain(|_, user| user.strong_count() > 0);
        let user = users.get(volume).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(uid.to_owned()));
        users.insert(volume.to_owned(), Arc::downgrade(&user));
        (*user == uid).then_some(user)
    }
}

impl Storage {
    /// Makes all volumes, or brings them up to date. One that fails does not hold up the others: the error has a message
    /// for each.
    pub async fn mount(&mut self, host: &Arc<Host>, pod: &Object) -> Result<(), Vec<String>> {
        self.objects = hold_objects(host, pod);
        directories::create(&pod_directory(&host.options, pod.uid()), directories::PRIVATE)
            .map_err(|error| vec![format!("error making pod data directories: {error}")])?;
        let started = directories::has_started(&host.options, pod.uid());
        let facts = host.facts(Vec::new());
        let mut failures = Vec::new();
        // An image volume is mounted when a container needs it: see `with_images`.
        for entry in pod.items("/spec/volumes").iter().filter(|entry| entry.get("image").is_none()) {
            let name = entry.text("/name");
            let first_use = !started && !self.volumes.contains_key(name);
            match self.mount_one(host, pod, entry, &facts, first_use).await {
                Ok(mounted) => drop(self.volumes.insert(name.to_owned(), mounted)),
                Err(error) => failures.push(format!("MountVolume.SetUp failed for volume \"{name}\" : {error}")),
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(failures) }
    }

    /// Unmounts all volumes, and lets go of all that was kept for them.
    pub async fn unmount(&mut self, host: &Host, pod: &Object) -> Result<(), Error> {
        drop(self.mounting.lock().await);
        volume::tear_down(&host.options, &host.runtime, pod.uid()).await?;
        *self = Self::default();
        Ok(())
    }

    /// When a token is due for renewal. After `mount` this is never in the past.
    pub fn renew_at(&self) -> Option<Time> {
        self.tokens.renew_at()
    }

    async fn mount_one(
        &mut self,
        host: &Arc<Host>,
        pod: &Object,
        entry: &Object,
        facts: &Facts,
        first_use: bool,
    ) -> Result<Mounted, Error> {
        volume::check_source(entry)?;
        let persistent = match claim::name(pod, entry) {
            Some(name) => Some(self.claimed(host, pod, entry, &name, first_use).await?),
            None => None,
        };
        // Tokens come first: one that is left overdue because something else failed would wake the worker at once.
        let tokens = self.tokens.of_volume(&host.client, pod, entry).await;
        let tokens = tokens.map_err(|error| Error::Invalid(format!("failed to fetch token: {error}")))?;
        let (config_maps, secrets) = files::references(entry);
        let sources = fetch(host, pod.namespace(), &config_maps, &secrets).await.map_err(Error::Invalid)?;
        let (host, pod, volume, facts) = (host.clone(), pod.clone(), entry.clone(), facts.clone());
        let mounting = self.mounting.clone().lock_owned().await;
        let work = move || {
            let _mounting = mounting;
            let content = &files::Content {
                sources: &sources,
                tokens: &tokens,
                facts: &facts,
                user: only_user(&pod),
                has_group: pod.int("/spec/securityContext/fsGroup").is_some(),
            };
            let (options, persistent) = (&host.options, persistent.as_ref());
            volume::mount(&volume::Request { options, pod: &pod, volume: &volume, persistent, content, first_use })
        };
        tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other)?
    }

    /// The volume behind a claim. A pod that already ran with it keeps it, whatever has changed since.
    async fn claimed(
        &mut self,
        host: &Host,
        pod: &Object,
        entry: &Object,
        name: &str,
        first_use: bool,
    ) -> Result<Persistent, Error> {
        // Until the first mount succeeds the objects are read again, so that correcting them helps.
        if let Some(known) = self.claims.get(entry.text("/name")).filter(|_| !first_use) {
            return Ok(known.clone());
        }
        let unavailable = |error: api_client::Error| Error::Invalid(error.to_string());
        let namespace = pod.namespace();
        let claim = host.client.get(&PERSISTENT_VOLUME_CLAIMS, namespace, name).await.map_err(unavailable)?;
        let volume = claim.text("/spec/volumeName");
        if volume.is_empty() || claim["status"]["phase"] != "Bound" {
            return Err(Error::Invalid(format!("PVC {namespace}/{name} is not bound")));
        }
        if first_use && claim.is_deleted() {
            return Err(Error::Invalid(format!("PVC {namespace}/{name} is being deleted")));
        }
        let persistent = host.client.get(&PERSISTENT_VOLUMES, "", volume).await.map_err(unavailable)?;
        let persistent = claim::resolve(pod, entry, &claim, &persistent)?;
        // The cached node may lack a label that was added a moment ago.
        if first_use && !is_reachable(&persistent, &host.node_now()) {
            let node = host.client.get(&NODES, "", &host.options.node_name).await.map_err(unavailable)?;
            if !is_reachable(&persistent, &node) {
                let message = format!("the node affinity of volume {volume} does not match node {}", node.name());
                return Err(Error::Invalid(message));
            }
        }
        if persistent.is_for_one_pod() {
            match host.exclusive_volumes.take(volume, pod.uid()) {
                None if first_use => {
                    let message = format!("volume {volume} is ReadWriteOncePod, and another pod is using it");
                    return Err(Error::Invalid(message));
                }
                Some(hold) if !self.exclusive.iter().any(|held| Arc::ptr_eq(held, &hold)) => self.exclusive.push(hold),
                _ => {}
            }
        }
        self.claims.insert(entry.text("/name").to_owned(), persistent.clone());
        Ok(persistent)
    }
}

fn is_reachable(persistent: &Persistent, node: &Object) -> bool {
    persistent.spec.pointer("/nodeAffinity/required").is_none_or(|required| {
        required.items("/nodeSelectorTerms").iter().any(|term| admission::matches_term(term, node))
    })
}

/// Has the node cache every Secret and ConfigMap that the pod refers to.
fn hold_objects(host: &Host, pod: &Object) -> Vec<Arc<Entry>> {
    let pull_secrets = pod.items("/spec/imagePullSecrets").iter().map(|secret| secret.text("/name")).collect();
    let of_volumes = pod.items("/spec/volumes").iter().map(files::references);
    let of_containers = spec::containers(pod).map(|(_, container)| environment::references(container));
    let mut held = Vec::new();
    for (config_maps, secrets) in of_volumes.chain(of_containers).chain([(Vec::new(), pull_secrets)]) {
        held.extend(config_maps.into_iter().map(|name| host.objects.hold(&CONFIG_MAPS, pod.namespace(), name)));
        held.extend(secrets.into_iter().map(|name| host.objects.hold(&SECRETS, pod.namespace(), name)));
    }
    held
}

/// Reads the config maps and secrets of these names, from the node's cache. What is not there is noted as such.
pub async fn fetch(host: &Host, namespace: &str, config_maps: &[&str], secrets: &[&str]) -> Result<Sources, String> {
    let mut sources = Sources::default();
    for (resource, names, found) in
        [(&CONFIG_MAPS, config_maps, &mut sources.config_maps), (&SECRETS, secrets, &mut sources.secrets)]
    {
        for name in names {
            if !found.contains_key(*name) {
                let object = host.objects.get(resource, namespace, name).await.map_err(|error| error.to_string())?;
                found.insert((*name).to_owned(), object);
            }
        }
    }
    Ok(sources)
}

/// The pod's volumes and the image volumes that this container mounts, which are pulled like the container's own image.
pub async fn with_images(
    host: &Host,
    pod: &Object,
    container: &Object,
    volumes: &Volumes,
    sandbox: &cri::PodSandboxConfig,
    memory: &mut Memory,
) -> Result<Volumes, Trouble> {
    let mut volumes = volumes.clone();
    for entry in pod.items("/spec/volumes") {
        let name = entry.text("/name");
        let mounts = || container.items("/volumeMounts").iter().filter(|mount| mount["name"] == name);
        let Some(source) = entry.get("image").filter(|_| mounts().next().is_some()) else { continue };
        let with_sub_path =
            mounts().any(|mount| !mount.text("/subPath").is_empty() || !mount.text("/subPathExpr").is_empty());
        let failed = |error: Error| {
            let message = format!("MountVolume.SetUp failed for volume \"{name}\" : {error}");
            host.events.event(pod, api_client::Kind::Warning, "FailedMount", message.clone());
            Trouble { reason: "CreateContainerConfigError", message, retry: Time::now() + Backoff::FIRST }
        };
        let mounted = match volume::image::existing(&host.options, pod.uid(), name).map_err(failed)? {
            Some(mounted) => mounted,
            None => {
                let reference = source.text("/reference").to_owned();
                let wanted =
                    json!({"name": container["name"], "image": reference, "imagePullPolicy": source["pullPolicy"]});
                let id = image::ensure(host, pod, &wanted, sandbox, memory).await?.id;
                let image = volume::image::Image { id, reference };
                volume::image::mount(&host.options, &host.runtime, pod.uid(), name, image, with_sub_path)
                    .await
                    .map_err(failed)?
            }
        };
        volumes.insert(name.to_owned(), mounted);
    }
    Ok(volumes)
}

/// Adds the groups that the pod's PersistentVolumes ask for to a container's supplemental groups.
pub fn add_groups(config: &mut cri::ContainerConfig, volumes: &Volumes) {
    let Some(security) = config.linux.as_mut().and_then(|linux| linux.security_context.as_mut()) else { return };
    for group in volumes.values().filter_map(|volume| volume.group) {
        if !security.supplemental_groups.contains(&group) {
            security.supplemental_groups.push(group);
        }
    }
}

/// The user of all containers, if they share one.
fn only_user(pod: &Object) -> Option<u32> {
    let of_pod = pod.int("/spec/securityContext/runAsUser");
    let containers = spec::containers(pod).filter(|(role, _)| *role != spec::Role::Ephemeral);
    let mut users = containers.map(|(_, container)| container.int("/securityContext/runAsUser").or(of_pod));
    let first = users.next()??;
    users.all(|user| user == Some(first)).then(|| u32::try_from(first).ok())?
}

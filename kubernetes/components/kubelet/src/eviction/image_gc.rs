//! Image garbage collection: removes unused images when the disk is full, least recently used first, and those
//! that have been unused for longer than `imageMaximumGCAge`.
//!
//! Unlike upstream, it keeps an imported image until a later version runs, because no registry can supply it again.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::Kind;

use tonic::Status;
use tracing::{info, warn};

use crate::{
    host::Host,
    node,
    pod::image::{
        pull_records::{Records, repositories},
        reference,
    },
    runtime::{Runtime, cri, crio, list_all},
    time::Time,
};

#[derive(Clone, Copy, Debug)]
struct ImageRecord {
    first_detected: Time,
    last_used: Time,
}

impl ImageRecord {
    /// Uses before the kubelet's start are unknown, so the time counts from the image's detection at the earliest.
    fn is_expired(self, max_age: Option<Duration>, now: Time) -> bool {
        max_age.is_some_and(|max_age| now.since(self.last_used.max(self.first_detected)) > max_age)
    }
}

#[derive(Default)]
pub struct ImageGc {
    /// What is known of each image, by image id.
    records: HashMap<String, ImageRecord>,
    last_run_failed: bool,
}

impl ImageGc {
    /// Records the images that are new. Their minimum age counts from here, so it cannot wait for a full disk.
    pub async fn detect(&mut self, runtime: &Runtime) {
        if let Ok(images) = runtime.images().await {
            self.record(&images, Time::now());
        }
    }

    fn record(&mut self, images: &[cri::Image], now: Time) {
        let new = ImageRecord { first_detected: now, last_used: Time(0) };
        self.records = images
            .iter()
            .map(|image| (image.id.clone(), self.records.get(&image.id).copied().unwrap_or(new)))
            .collect();
    }

    /// Records which images are in use, and frees space if the disk usage is above the high threshold.
    pub async fn garbage_collect(&mut self, host: &Arc<Host>) {
        let disk = host.image_disk().await;
        let (high, low) = host.options.image_removal;
        let capacity = disk.capacity;
        let available = disk.available;
        let full = capacity > 0 && i128::from(capacity - available) * 100 / i128::from(capacity) >= i128::from(high);
        // Uses are recorded, and expired images removed, even if nothing has to be freed.
        let wanted = if full { capacity / 100 * (100 - i64::from(low)) - available } else { 0 };
        let outcome = self.free_space(host, wanted).await;
        for (reason, text) in self.warnings(wanted, outcome) {
            host.events.record_for(node::reference(&host.options.node_name), Kind::Warning, reason, text);
        }
    }

    /// The reasons and messages of a run's events. As upstream, only a repeated failure is `ImageGCFailed`.
    fn warnings(&mut self, wanted: i64, outcome: Result<i64, Status>) -> Vec<(&'static str, String)> {
        let mut warnings = Vec::new();
        let failure = match outcome {
            Ok(freed) if freed < wanted => {
                let text = "Failed to garbage collect required amount of images.";
                let text =
                    format!("{text} Attempted to free {wanted} bytes, but only found {freed} bytes eligible to free.");
                warnings.push(("FreeDiskSpaceFailed", text.clone()));
                Some(text)
            }
            Ok(_) => None,
            Err(status) => {
                warn!(error = status.message(), "image garbage collection failed");
                Some(status.message().to_owned())
            }
        };
        if std::mem::replace(&mut self.last_run_failed, failure.is_some()) {
            warnings.extend(failure.map(|text| ("ImageGCFailed", text)));
        }
        warnings
    }

    /// Removes expired images, and other unused ones until `wanted` bytes are freed. Returns the bytes freed.
    pub async fn free_space(&mut self, host: &Host, wanted: i64) -> Result<i64, Status> {
        let now = Time::now();
        let images = host.runtime.images().await?;
        // The names are read after the images, so an import that has added one of them is either running or listed.
        let Some(imported) = host.images.imported() else { return Ok(0) };
        let listed = images.clone();
        if let Err(error) = Records::update(&host.options.root_dir, move |records| records.prune(&listed, now)).await {
            warn!(%error, "failed to prune the pull records of removed images");
        }
        let mut used: HashSet<String> = HashSet::new();
        let containers = |uid: Option<String>| async move { host.runtime.containers(uid.as_deref()).await };
        for container in list_all(host.pod_uids(), containers).await? {
            used.insert(container.image_ref);
            used.extend(container.image.map(|image| image.image));
        }
        used.extend(host.runtime.sandbox_image().await?);
        for name in &imported {
            used.extend(host.runtime.image(name).await?.map(|image| image.id));
        }
        // No container refers to the image of a volume.
        for pod in host.status_cache.list().iter().filter(|pod| !pod.is_terminal()) {
            for source in pod.spec.volumes.iter().filter_map(|volume| volume.image.as_ref()) {
                used.extend(host.runtime.image(&source.reference).await.ok().flatten().map(|image| image.id));
            }
        }
        self.record(&images, now);
        for image in images.iter().filter(|image| image.pinned || names(image).any(|name| used.contains(name))) {
            self.records.entry(image.id.clone()).and_modify(|record| record.last_used = now);
        }
        let record = |image: &cri::Image| self.records[&image.id];
        let mut free: Vec<&cri::Image> = images.iter().filter(|image| record(image).last_used != now).collect();
        free.retain(|image| now.since(record(image).first_detected) >= host.options.image_age);
        // CRI-O shares its storage with Podman and Buildah, whose images may exist nowhere else.
        if host.runtime_name == crio::NAME {
            let records = Records::read(&host.options.root_dir).map_err(|error| Status::internal(error.to_string()))?;
            free.retain(|image| records.is_own(image));
        }
        if free.iter().any(|image| is_imported(image)) {
            let users = Users::of_pods(host).await?;
            free.retain(|image| self.is_replaceable(image, &images, &users));
        }
        let is_expired = |image: &cri::Image| record(image).is_expired(host.options.image_max_age(), now);
        free.sort_by_key(|image| (!is_expired(image), record(image).last_used, record(image).first_detected));
        let mut freed = 0;
        for image in free {
            if freed >= wanted && !is_expired(image) {
                break;
            }
            match host.runtime.remove_image(&image.id).await {
                Ok(()) => {
                    info!(image = image.repo_tags.first().unwrap_or(&image.id), "unused image removed");
                    freed += i64::try_from(image.size).unwrap_or(0);
                }
                Err(status) => warn!(error = status.message(), image = image.id, "failed to remove an image"),
            }
        }
        Ok(freed)
    }

    /// Whether a registry can supply the image again, or no pod names it and a later version of it runs. Images that
    /// were on the node at the kubelet's start count as equally old.
    fn is_replaceable(&self, image: &cri::Image, images: &[cri::Image], users: &Users) -> bool {
        let detected = |image: &cri::Image| self.records[&image.id].first_detected;
        let successors = images.iter().filter(|other| users.active.contains(&other.id));
        let successors = successors.filter(|other| detected(other) >= detected(image));
        let is_superseded = |repository| successors.clone().flat_map(repositories).any(|other| other == repository);
        !is_imported(image) || !users.all.contains(&image.id) && repositories(image).all(is_superseded)
    }
}

/// The runtime records a repository digest only for an image that it has pulled.
fn is_imported(image: &cri::Image) -> bool {
    image.repo_digests.is_empty() && !image.repo_tags.is_empty()
}

/// The ids of the images that the node's pods name.
#[derive(Default)]
struct Users {
    /// Includes evicted and completed pods, whose successors need the same images.
    all: HashSet<String>,
    /// Only those of pods that have not terminated.
    active: HashSet<String>,
}

impl Users {
    async fn of_pods(host: &Host) -> Result<Self, Status> {
        let mut is_active_by_name: HashMap<String, bool> = HashMap::new();
        for pod in host.status_cache.list() {
            for container in pod.spec.all_containers() {
                *is_active_by_name.entry(container.image.to_string()).or_default() |= !pod.is_terminal();
            }
        }
        let mut users = Self::default();
        for (name, is_active) in is_active_by_name {
            let Ok(name) = reference::with_default_tag(&name) else { continue };
            let Some(image) = host.runtime.image(&name).await? else { continue };
            users.active.extend(is_active.then(|| image.id.clone()));
            users.all.insert(image.id);
        }
        Ok(users)
    }
}

fn names(image: &cri::Image) -> impl Iterator<Item = &String> {
    std::iter::once(&image.id).chain(&image.repo_tags).chain(&image.repo_digests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_expires_after_its_last_use_or_its_detection() {
        let expired = |first_detected, last_used| {
            let record = ImageRecord { first_detected: Time(first_detected), last_used: Time(last_used) };
            assert!(!record.is_expired(None, Time(100)));
            record.is_expired(Some(Duration::from_nanos(50)), Time(100))
        };
        assert_eq!([expired(10, 0), expired(10, 40), expired(10, 60), expired(60, 0)], [true, true, false, false]);
    }

    /// Every combination of origin, age and use for two versions of `web` and one of `job`.
    #[test]
    fn an_imported_image_is_kept_until_a_later_version_runs() {
        const TAGS: [&str; 3] = ["r.example/web:1", "r.example/web:2", "r.example/job:1"];
        for case in 0..12_i64.pow(3) {
            let digit = |index: usize| case / 12_i64.pow(u32::try_from(index).unwrap()) % 12;
            let is_pulled = |index| digit(index) % 2 == 1;
            let detected = |index| Time(digit(index) / 2 % 2);
            let is_named = |index| digit(index) / 4 > 0;
            let runs = |index| digit(index) / 4 == 2;
            let mut gc = ImageGc::default();
            let mut users = Users::default();
            let mut images = Vec::new();
            for (index, tag) in TAGS.into_iter().enumerate() {
                let id = index.to_string();
                gc.records.insert(id.clone(), ImageRecord { first_detected: detected(index), last_used: Time(0) });
                users.all.extend(is_named(index).then(|| id.clone()));
                users.active.extend(runs(index).then(|| id.clone()));
                let repo_digests = is_pulled(index).then(|| format!("{tag}@sha256:0")).into_iter().collect();
                images.push(cri::Image { id, repo_tags: vec![tag.into()], repo_digests, ..Default::default() });
            }
            let is_replaceable = |index: usize| gc.is_replaceable(&images[index], &images, &users);
            assert_eq!(is_replaceable(2), is_pulled(2), "the only version, case {case}");
            for (own, other) in [(0, 1), (1, 0)] {
                let is_obsolete = !is_named(own) && runs(other) && detected(other) >= detected(own);
                assert_eq!(is_replaceable(own), is_pulled(own) || is_obsolete, "case {case}");
            }
        }
    }

    #[test]
    fn an_import_that_has_lost_its_tag_to_another_is_replaceable() {
        let images = [cri::Image { id: "untagged".into(), ..Default::default() }];
        let mut gc = ImageGc::default();
        gc.record(&images, Time(1));
        assert!(gc.is_replaceable(&images[0], &images, &Users::default()));
    }

    #[test]
    fn only_a_repeated_failure_is_reported_as_image_gc_failed() {
        let mut gc = ImageGc::default();
        let mut reasons = |outcome: Result<i64, Status>| -> Vec<&'static str> {
            gc.warnings(10, outcome).into_iter().map(|(reason, _)| reason).collect()
        };
        assert_eq!(reasons(Ok(9)), ["FreeDiskSpaceFailed"]);
        assert_eq!(reasons(Ok(0)), ["FreeDiskSpaceFailed", "ImageGCFailed"]);
        assert_eq!(reasons(Err(Status::unavailable("down"))), ["ImageGCFailed"]);
        assert!(reasons(Ok(10)).is_empty());
        assert!(reasons(Err(Status::unavailable("down"))).is_empty());
    }

    #[test]
    fn an_image_is_as_old_as_its_first_detection() {
        let mut known = ImageGc::default();
        for (now, ids) in [(1, ["kept", "removed"]), (2, ["kept", "new"])] {
            known.record(&ids.map(|id| cri::Image { id: id.into(), ..Default::default() }), Time(now));
        }
        let detected = ["kept", "new", "removed"].map(|id| known.records.get(id).map(|record| record.first_detected));
        assert_eq!(detected, [Some(Time(1)), Some(Time(2)), None]);
    }
}

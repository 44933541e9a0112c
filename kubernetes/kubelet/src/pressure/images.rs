//! Images that nobody uses, removed when the disk is full: those first that were not used for the longest time.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use api_client::Kind;
use schema::ObjectExt;
use tonic::Status;
use tracing::{info, warn};

use crate::{host::Host, node, pod::pull_records::Records, runtime::cri, time::Time};

#[derive(Clone, Copy, Debug)]
struct Age {
    found: Time,
    used: Time,
}

/// By image id.
#[derive(Default)]
pub struct Images(HashMap<String, Age>);

impl Images {
    /// Looks who uses what, and makes room if the disk is fuller than it may be.
    pub async fn keep_room(&mut self, host: &Arc<Host>) {
        let disk = host.image_disk().await;
        let (high, low) = host.options.image_removal;
        let (capacity, available) = (disk.capacity, disk.available);
        let full = capacity > 0 && (capacity - available) * 100 / capacity >= i64::from(high);
        // The younger ones are known from now on, even if all stay.
        let wanted = if full { capacity / 100 * (100 - i64::from(low)) - available } else { 0 };
        match self.remove(host, wanted).await {
            Ok(freed) if freed < wanted => {
                let text = "Failed to garbage collect required amount of images.";
                let text =
                    format!("{text} Attempted to free {wanted} bytes, but only found {freed} bytes eligible to free.");
                host.events.event(
                    &node::reference(&host.options.node_name),
                    Kind::Warning,
                    "FreeDiskSpaceFailed",
                    text,
                );
            }
            Ok(_) => {}
            Err(status) => warn!(error = status.message(), "images cannot be looked through"),
        }
    }

    /// Removes unused images until so many bytes are free, and tells how many were.
    pub async fn remove(&mut self, host: &Host, wanted: i64) -> Result<i64, Status> {
        let now = Time::now();
        let images = host.runtime.images().await?;
        let listed = images.clone();
        if let Err(error) = Records::update(&host.options.root_dir, move |records| records.prune(&listed, now)).await {
            warn!(%error, "records of removed images stay");
        }
        let mut used: HashSet<String> = HashSet::new();
        for container in host.runtime.containers(None).await? {
            used.insert(container.image_ref);
            used.extend(container.image.map(|image| image.image));
        }
        used.extend(host.runtime.sandbox_image().await?);
        // No container names the image of a volume.
        for pod in host.shown.list().iter().filter(|pod| !crate::pod::spec::is_finished(pod)) {
            for source in pod.items("/spec/volumes").iter().filter_map(|volume| volume.get("image")) {
                used.extend(host.runtime.image(source.text("/reference")).await.ok().flatten().map(|image| image.id));
            }
        }
        let ages = std::mem::take(&mut self.0);
        for image in &images {
            let mut age = ages.get(&image.id).copied().unwrap_or(Age { found: now, used: Time(0) });
            if image.pinned || names(image).any(|name| used.contains(name)) {
                age.used = now;
            }
            self.0.insert(image.id.clone(), age);
        }
        let age = |image: &cri::Image| self.0[&image.id];
        let mut free: Vec<&cri::Image> = images.iter().filter(|image| age(image).used != now).collect();
        free.retain(|image| now.since(age(image).found) >= host.options.image_age);
        free.sort_by_key(|image| (age(image).used, age(image).found));
        let mut freed = 0;
        for image in free {
            if freed >= wanted {
                break;
            }
            match host.runtime.remove_image(&image.id).await {
                Ok(()) => {
                    info!(image = image.repo_tags.first().unwrap_or(&image.id), "unused image removed");
                    freed += i64::try_from(image.size).unwrap_or(0);
                }
                Err(status) => warn!(error = status.message(), image = image.id, "image not removed"),
            }
        }
        Ok(freed)
    }
}

fn names(image: &cri::Image) -> impl Iterator<Item = &String> {
    std::iter::once(&image.id).chain(&image.repo_tags).chain(&image.repo_digests)
}

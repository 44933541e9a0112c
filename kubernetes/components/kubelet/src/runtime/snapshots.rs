//! Read-only views of images through containerd's own API, for the versions whose CRI cannot mount an image.

use std::{collections::HashMap, path::Path};

use schema::{Object, ObjectExt};
use tonic::{Code, Request, Status, metadata::MetadataValue};

use super::{Runtime, cri, image_spec, with_default_timeout};
use crate::time::Time;

#[allow(clippy::all, reason = "generated")]
mod api {
    tonic::include_proto!("containerd.services.snapshots.v1");
}

pub use api::Mount;
use api::{KeyRequest, ViewRequest, snapshots_client::SnapshotsClient};

/// Keeps containerd's garbage collector away from a snapshot, and so from the image's layers.
const GC_ROOT: &str = "containerd.io/gc.root";

/// A request in the namespace that has CRI's images.
fn namespaced<T>(message: T) -> Request<T> {
    let mut request = with_default_timeout(message);
    request.metadata_mut().insert("containerd-namespace", MetadataValue::from_static("k8s.io"));
    request
}

impl Runtime {
    /// Returns the mounts of the view with this key. The view is created from `image` unless it exists, and stays until
    /// it is removed.
    pub(crate) async fn view_image(&self, key: &str, image: &str) -> Result<Vec<Mount>, Status> {
        let snapshotter = self.snapshotter().await?;
        let key = key.to_owned();
        let view = ViewRequest {
            snapshotter: snapshotter.clone(),
            key: key.clone(),
            parent: self.chain_id(image).await?,
            labels: HashMap::from([(GC_ROOT.to_owned(), Time::now().rfc3339())]),
        };
        let mut client = SnapshotsClient::new(self.channel.clone());
        let response = match client.view(namespaced(view)).await {
            Err(status) if status.code() == Code::AlreadyExists => {
                client.mounts(namespaced(KeyRequest { snapshotter, key })).await
            }
            response => response,
        };
        Ok(response?.into_inner().mounts)
    }

    /// A view that does not exist is no error.
    pub(crate) async fn remove_view(&self, key: &str) -> Result<(), Status> {
        let request = namespaced(KeyRequest { snapshotter: self.snapshotter().await?, key: key.to_owned() });
        match SnapshotsClient::new(self.channel.clone()).remove(request).await {
            Err(status) if status.code() == Code::NotFound => Ok(()),
            response => response.map(drop),
        }
    }

    /// The snapshotter that CRI unpacks images with. Every version names its directory after it.
    async fn snapshotter(&self) -> Result<String, Status> {
        let name = |usage: cri::FilesystemUsage| {
            let mountpoint = usage.fs_id?.mountpoint;
            let directory = Path::new(&mountpoint).file_name()?.to_str()?;
            directory.strip_prefix("io.containerd.snapshotter.v1.").map(str::to_owned)
        };
        Ok(self.image_filesystems().await?.into_iter().find_map(name).unwrap_or_else(|| "overlayfs".into()))
    }

    /// The name of the snapshot that has all layers of the image.
    async fn chain_id(&self, image: &str) -> Result<String, Status> {
        let request = with_default_timeout(cri::ImageStatusRequest { image: Some(image_spec(image)), verbose: true });
        let info = self.images.clone().image_status(request).await?.into_inner().info;
        let info = info.get("info").and_then(|text| serde_json::from_str::<Object>(text).ok()).unwrap_or_default();
        match info.text("/chainID") {
            "" => Err(Status::not_found(format!("the image {image} has no layers"))),
            id => Ok(id.to_owned()),
        }
    }
}

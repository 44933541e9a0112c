//! One task for each local volume of a pod, which finishes the expansions of its claim. The pod's worker does not wait
//! for it, so containers restart while the API server is unreachable.

use std::{path::PathBuf, sync::Arc, time::Duration};

use api_client::Kind;
use api_types::core::Pod;
use local_volume::image;
use tracing::debug;

use super::SetUpError;
use crate::{
    blocking,
    host::Host,
    volume::{
        self,
        claim::Persistent,
        expansion::{Expansion, MountedClaim, Refusal},
        image_file,
    },
};

const CHECK_PERIOD: Duration = Duration::from_secs(60);
/// An image grows without an administrator, so a user who has raised the request waits for nothing else.
const IMAGE_CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Runs until the task is aborted. `path` is where the pod has the volume.
pub async fn follow_claim(host: Arc<Host>, pod: Pod, name: String, persistent: Persistent, path: PathBuf) {
    let claim = MountedClaim {
        client: &host.client,
        events: &host.events,
        pod: &pod,
        name: &name,
        volume: &persistent.name,
        read_only: persistent.never_written,
        has_resizer: persistent.image.is_some(),
    };
    let mut expansion = Expansion::default();
    // An earlier generation may be smaller than the claim's status says.
    if let Some(image) = persistent.image.as_ref().filter(|_| !persistent.never_written)
        && let Err(error) = image_file::grow(&host.options, &persistent.name, image, image.bytes).await
    {
        debug!(%error, volume = claim.volume, "cannot give an image the size of its volume");
    }
    loop {
        if let Err(error) = expand(&host, &mut expansion, &claim, &persistent, path.clone()).await {
            debug!(%error, volume = claim.volume, "cannot check for a pending expansion");
        }
        // Poll, because a node may not watch claims.
        tokio::time::sleep(if persistent.image.is_some() { IMAGE_CHECK_PERIOD } else { CHECK_PERIOD }).await;
    }
}

async fn expand(
    host: &Host,
    expansion: &mut Expansion,
    claim: &MountedClaim<'_>,
    persistent: &Persistent,
    path: PathBuf,
) -> Result<(), SetUpError> {
    let Some(attempt) = expansion.begin(claim).await? else { return Ok(()) };
    // A raw device has no file system to grow.
    let result = match (&persistent.image, persistent.spec.local.clone().filter(|_| !persistent.is_block())) {
        (Some(image), _) => {
            let bytes = image::bytes_for(attempt.size.value());
            image_file::grow(&host.options, &persistent.name, image, bytes).await.map_err(volume::Error::from)
        }
        (None, Some(source)) => {
            let device = PathBuf::from(source.path.as_str());
            blocking::on_path(&device, move || volume::grow_local(&source, &path)).await
        }
        (None, None) => Ok(()),
    };
    if let Err(error) = &result {
        let message = format!("NodeExpandVolume failed for volume {:?} : {error}", claim.volume);
        claim.events.record(claim.pod, Kind::Warning, "VolumeResizeFailed", message);
    }
    Ok(expansion.finish(claim, attempt, result.map_err(|error| (Refusal::Other, error.to_string()))).await?)
}

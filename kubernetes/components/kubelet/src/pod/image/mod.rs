//! Pulls images according to their pull policy, with backoff (`pkg/kubelet/images`).

mod credentials;
mod providers;
pub mod pull_records;
pub mod reference;

use std::{path::PathBuf, time::Duration};

use api_client::Kind;
use api_types::{
    ApiObject,
    core::{Pod, PullPolicy},
};
use tonic::Status;
use tracing::warn;

use super::state::{Backoff, SyncError, WorkerState};
use crate::{
    host::Host,
    images::Images,
    options::Verification,
    runtime::{RpcError, Runtime, cri, crio, rpc_text},
    time::{Time, duration_text},
};
use pull_records::{Pull, Records};

/// How long a container shows `ErrImagePull` before it shows `ImagePullBackOff`.
const ERROR_SHOWN: Duration = Duration::from_secs(2);

/// The image of a container, or of an image volume that the container mounts.
pub struct Request<'a> {
    pub container: &'a str,
    pub image: &'a str,
    pub policy: &'a PullPolicy,
}

#[derive(Debug, thiserror::Error)]
enum InspectError {
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error(transparent)]
    Records(#[from] pull_records::Error),
}

/// Upstream's `EnsureImageExists`.
pub async fn ensure(
    host: &Host,
    pod: &Pod,
    request: &Request<'_>,
    sandbox: &cri::PodSandboxConfig,
    state: &mut WorkerState,
) -> Result<cri::Image, SyncError> {
    let Request { container, image, policy } = *request;
    let record = |kind, reason, message: &str| host.container_event(pod, container, kind, reason, message);
    let retry_at = Time::now() + Backoff::INITIAL;
    let failed = |event_reason, reason, message: String| {
        record(Kind::Warning, event_reason, &message);
        SyncError { reason, message, retry_at }
    };
    let tagged = reference::with_default_tag(image).map_err(|error| {
        failed("InspectFailed", "InvalidImageName", format!("Failed to apply default image tag \"{image}\": {error}"))
    })?;
    if *policy != PullPolicy::Always {
        if host.images.imported().is_none() && !matches!(host.runtime.image(&tagged).await, Ok(Some(_))) {
            host.images.import_finished().await;
        }
        match find_usable(host, pod, &tagged).await {
            Ok(Some(found)) => {
                let message =
                    format!("Container image \"{image}\" already present on machine and can be accessed by the pod");
                record(Kind::Normal, "Pulled", &message);
                return Ok(found);
            }
            Ok(None) if *policy == PullPolicy::Never => {
                let message = format!("Container image \"{image}\" is not present with pull policy of Never");
                return Err(failed("ErrImageNeverPull", "ErrImageNeverPull", message));
            }
            Ok(None) => {}
            Err(error) => {
                let message = format!("Failed to inspect image \"{image}\": {error}");
                return Err(failed("InspectFailed", "ImageInspectError", message));
            }
        }
    }

    if let Some((backoff, last_error)) = state.pull_backoff.get(image)
        && let Some(retry_at) = next_check(backoff, Time::now())
    {
        let message = format!("Back-off pulling image \"{image}\"");
        record(Kind::Normal, "BackOff", &message);
        return Err(SyncError { reason: "ImagePullBackOff", message: format!("{message}: {last_error}"), retry_at });
    }
    record(Kind::Normal, "Pulling", &format!("Pulling image \"{image}\""));
    match pull(host, pod, &tagged, sandbox).await {
        Ok((found, summary)) => {
            state.pull_backoff.remove(image);
            record(Kind::Normal, "Pulled", &format!("Successfully pulled image \"{image}\" in {summary}"));
            Ok(found)
        }
        Err(status) => {
            let message = rpc_text(&status);
            record(Kind::Warning, "Failed", &format!("Failed to pull image \"{image}\": {message}"));
            let now = Time::now();
            let backoff = Backoff::next(state.pull_backoff.get(image).map(|(backoff, _)| backoff), now, now);
            state.pull_backoff.insert(image.to_owned(), (backoff, format!("ErrImagePull: {message}")));
            Err(SyncError { reason: "ErrImagePull", message, retry_at: now + ERROR_SHOWN })
        }
    }
}

/// Returns `None` when the backoff is over. It delays only the pull: the image may be imported or changed meanwhile.
fn next_check(backoff: &Backoff, now: Time) -> Option<Time> {
    let end = backoff.updated + backoff.delay;
    (end > now).then(|| end.min(now + Backoff::INITIAL))
}

/// The image, if it is on the node and this pod may use it without a request to the registry.
async fn find_usable(host: &Host, pod: &Pod, image: &str) -> Result<Option<cri::Image>, InspectError> {
    let Some(found) = host.runtime.image(image).await.map_err(RpcError)? else { return Ok(None) };
    let is_open = match host.options.verification(image) {
        Verification::Never => return Ok(Some(found)),
        Verification::UnlessPreloaded => Records::is_open,
        Verification::Always => Records::is_verified,
    };
    let records = Records::read(&host.options.root_dir)?;
    let repository = credentials::repository(image);
    let allowed = is_open(&records, &found, &repository)
        || records.admits(&found, &repository, pod.namespace(), &credentials::of_pod(host, pod, &repository).await);
    Ok(allowed.then_some(found))
}

/// What a pull needs of the node and the pod. It may outlast both the pod and this run of the kubelet.
struct Puller {
    runtime: Runtime,
    images: Images,
    root_dir: PathBuf,
    verification: Verification,
    namespace: String,
}

/// Returns the image, and the durations and the size for the `Pulled` event.
async fn pull(
    host: &Host,
    pod: &Pod,
    image: &str,
    sandbox: &cri::PodSandboxConfig,
) -> Result<(cri::Image, String), Status> {
    let requested = Time::now();
    let credentials::OfPod { matching: secrets, missing, .. } =
        credentials::of_pod(host, pod, &credentials::repository(image)).await;
    // A slow plugin must not hold up the pulls of other pods.
    let provided = providers::of_node(host, pod, &credentials::repository(image)).await;
    let permit = host.image_pulls.clone().acquire_owned().await;
    let started = Time::now();
    let puller = Puller {
        runtime: host.runtime.clone(),
        images: host.images.clone(),
        root_dir: host.options.root_dir.clone(),
        verification: host.options.verification(image),
        namespace: pod.namespace().to_owned(),
    };
    let image = image.to_owned();
    let sandbox = sandbox.clone();
    let is_crio = host.runtime_name == crio::NAME;
    // The runtime discards the unfinished layers of a cancelled pull, so pods that are replaced after a timeout would
    // never get a large image.
    let task = host::task::spawn(async move {
        let _permit = permit;
        let found = pull_with_any(&puller, &image, &secrets, provided, &sandbox).await?;
        if is_crio {
            let id = found.id.clone();
            let now = Time::now();
            if let Err(error) = Records::update(&puller.root_dir, move |records| records.add_own(id, now)).await {
                warn!(%error, image, "cannot record the pull, so garbage collection will keep the image");
            }
        }
        Ok::<_, Status>(found)
    });
    let found = task.await.map_err(|error| Status::internal(error.to_string()))?;
    let found = found.inspect_err(|_| credentials::report_missing(host, pod, &missing))?;
    let now = Time::now();
    let pulled = duration_text(now.since(started));
    let waited = duration_text(now.since(requested));
    let summary = format!("{pulled} ({waited} including waiting). Image size: {} bytes.", found.size);
    Ok((found, summary))
}

/// Tries the pod's secrets, then the node's credentials, and records which pods may use the image.
async fn pull_with_any(
    puller: &Puller,
    image: &str,
    secrets: &[credentials::FromSecret],
    provided: Vec<cri::AuthConfig>,
    sandbox: &cri::PodSandboxConfig,
) -> Result<cri::Image, Status> {
    let Puller { runtime, root_dir, .. } = puller;
    let repository = credentials::repository(image);
    let unrecorded = |error: pull_records::Error| Status::internal(format!("cannot record the pull: {error}"));
    let verification = puller.verification;
    let mut first_error = None;
    if !secrets.is_empty() {
        let mut images = if verification == Verification::Always { Vec::new() } else { runtime.images().await? };
        images.retain(|image| pull_records::repositories(image).any(|other| other == repository));
        let present = images.into_iter().map(|image| image.id).collect();
        let pull = Pull { repository: repository.clone(), reference: image.to_owned(), present, begun: Time::now().0 };
        let begun = pull.clone();
        Records::update(root_dir, move |records| records.begin(&begun)).await.map_err(unrecorded)?;
        for secret in secrets {
            let auth = puller.images.restrict(secret.auth.clone(), &repository);
            match runtime.pull_image(image, Some(auth), Some(sandbox.clone())).await {
                Ok(reference) => {
                    let found = pulled(runtime, &reference).await?;
                    let image = found.clone();
                    let namespace = puller.namespace.clone();
                    let secret = secret.clone();
                    let recorded = Records::update(root_dir, move |records| {
                        records.end(&pull);
                        records.pulled_with(&pull, &image, &namespace, &secret);
                    });
                    return recorded.await.map(|()| found).map_err(unrecorded);
                }
                Err(status) => first_error = first_error.or(Some(status)),
            }
        }
        Records::update(root_dir, move |records| records.end(&pull)).await.map_err(unrecorded)?;
    }
    // An expired `docker login` on the node must not block public images.
    let anonymous = secrets.is_empty().then_some(None);
    let mut logins = puller.images.logins(&repository);
    let of_node = credentials::of_node(root_dir, &repository);
    logins.extend(of_node.into_iter().chain(provided).map(|auth| puller.images.restrict(auth, &repository)));
    for auth in logins.into_iter().map(Some).chain(anonymous) {
        match runtime.pull_image(image, auth, Some(sandbox.clone())).await {
            Ok(reference) => {
                let found = pulled(runtime, &reference).await?;
                let image = found.clone();
                Records::update(root_dir, move |records| records.pulled_openly(&image, &repository, verification))
                    .await
                    .map_err(unrecorded)?;
                return Ok(found);
            }
            Err(status) => first_error = first_error.or(Some(status)),
        }
    }
    Err(first_error.unwrap_or_else(|| Status::internal("no way to pull was tried")))
}

async fn pulled(runtime: &Runtime, reference: &str) -> Result<cri::Image, Status> {
    runtime.image(reference).await?.ok_or_else(|| Status::not_found("the image is gone right after its pull"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_looks_for_its_image_during_the_pull_backoff() {
        let at = |seconds| Time(0) + Duration::from_secs(seconds);
        let backoff = Backoff { delay: Backoff::MAX, updated: at(0) };
        assert_eq!([2, 295, 300].map(|now| next_check(&backoff, at(now))), [Some(at(12)), Some(at(300)), None]);
    }
}

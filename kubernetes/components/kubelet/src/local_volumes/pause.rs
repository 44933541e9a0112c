//! Keeps a volume's files still while the last changes are copied.
//!
//! ```text
//! hold back starts ─> pre hooks ─> freeze ─> capture ─> thaw ─> post hooks ─> allow starts
//! ```
//!
//! If all volumes have file systems of their own, those are frozen instead of the pods, which can go on reading.
//!
//! The thaw and the post hooks also follow an error, and a caller that drops the future.

use std::{convert::Infallible, future::pending, io, path::PathBuf, sync::Arc, time::Duration};

use api_types::ApiObject;
use futures::future::{join_all, try_join_all};
use tokio::{sync::oneshot, time::timeout};

use super::{
    LocalVolume, VolumeError,
    hooks::{self, RunningPod},
    policy::Policy,
};
use crate::{
    host::Host,
    volume::{gate, image_file},
};

/// How long a copy waits for containers that start or stop, and for the pods' other volumes.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit of a capture during which no pod is frozen. Containers cannot start in that time.
const CAPTURE_TIMEOUT: Duration = Duration::from_secs(300);

/// What kept a volume's files still, from the strongest to the weakest. With several pods, the weakest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protection {
    /// No container ran with the volume.
    Unused,
    Frozen,
    /// A pod was not frozen, and its pre hook has succeeded.
    Hooks,
    /// A pod was not frozen, and has no pre hook that succeeded.
    None,
}

impl LocalVolume {
    /// Runs `capture`, which gets its time limit, while the volume's pods do not write. It is left out, and its result is
    /// `None`, if none of them can be kept from writing. It may take the space that [`Self::within_space`] allows.
    /// The pods of `others` are paused with them, and each pod's hooks run once.
    pub async fn paused<F: Future>(
        &self,
        others: &[&Self],
        capture: impl FnOnce(Duration) -> F,
    ) -> Result<(Protection, Option<F::Output>), VolumeError> {
        self.pause(others, true, |limit, _| capture(limit)).await
    }

    /// Like [`Self::paused`], but it runs only the hooks, and freezes no pod. After its own limit, `capture` gets
    /// that of the freeze which is left out, if any, so the caller can tell whether that would have been long enough.
    pub async fn unfrozen<F: Future>(
        &self,
        others: &[&Self],
        capture: impl FnOnce(Duration, Option<Duration>) -> F,
    ) -> Result<(Protection, Option<F::Output>), VolumeError> {
        self.pause(others, false, capture).await
    }

    async fn pause<F: Future>(
        &self,
        others: &[&Self],
        freezes: bool,
        capture: impl FnOnce(Duration, Option<Duration>) -> F,
    ) -> Result<(Protection, Option<F::Output>), VolumeError> {
        let host = self.kubelet.host().await;
        let volumes = [&[self], others].concat();
        let mut space_checks = Vec::new();
        for volume in &volumes {
            space_checks.push(volume.while_space_lasts(volume.least_space().await?, pending::<Infallible>()));
        }
        let capture = |limit, freeze| async move {
            tokio::select! {
                output = capture(limit, freeze) => Ok(output),
                Err(error) = try_join_all(space_checks) => Err(error),
            }
        };
        let settled = timeout(SETTLE_TIMEOUT, Self::settle(&volumes, &host)).await;
        let (guards, uids, pods) = settled.map_err(|_| VolumeError::Busy(SETTLE_TIMEOUT))??;

        let file_systems: Option<Vec<PathBuf>> = volumes.iter().map(|volume| volume.own_file_system()).collect();
        // The task outlives this future, and goes on when the sender is dropped.
        let (captured, is_captured) = oneshot::channel::<()>();
        let post_hooks = host::task::spawn(resume(host.clone(), uids.clone(), guards, is_captured));
        let result = tokio::select! {
            result = protect(&host, &pods, file_systems, freezes, capture) => result,
            () = gate::stop_requested(&uids) => Err(VolumeError::Interrupted),
        };
        drop(captured);
        let resumed = post_hooks.await.map_err(io::Error::other)?;
        let (protection, output) = result?;
        resumed?;
        Ok((protection, output.transpose()?))
    }

    /// Waits until the set of containers with the volumes cannot grow. Returns the pods that have one, and those that run.
    async fn settle(
        volumes: &[&Self],
        host: &Host,
    ) -> Result<(Vec<gate::Guard>, Vec<String>, Vec<RunningPod>), VolumeError> {
        // The pods' annotations are not known before that.
        host.pods.synced().await;
        let mut guards = Vec::new();
        let mut uids = Vec::new();
        for volume in volumes {
            guards.push(gate::hold(&volume.name).await);
            uids.extend(volume.users().await?);
        }
        uids.sort_unstable();
        uids.dedup();
        guards.push(gate::pause(&uids).await);
        let mut pods = Vec::new();
        for uid in &uids {
            pods.extend(RunningPod::find(host, uid).await?);
        }
        Ok((guards, uids, pods))
    }
}

async fn resume(
    host: Arc<Host>,
    uids: Vec<String>,
    _guards: Vec<gate::Guard>,
    is_captured: oneshot::Receiver<()>,
) -> Result<(), VolumeError> {
    let _ = is_captured.await;
    join_all(uids.iter().map(|uid| hooks::finish(&host, uid))).await.into_iter().collect()
}

async fn protect<F: Future>(
    host: &Host,
    pods: &[RunningPod],
    file_systems: Option<Vec<PathBuf>>,
    freezes: bool,
    capture: impl FnOnce(Duration, Option<Duration>) -> F,
) -> Result<(Protection, Option<F::Output>), VolumeError> {
    let known = host.pods.list("");
    // An orphan has no annotations.
    let policy =
        |uid: &str| known.iter().find(|pod| pod.uid() == uid).map_or(Ok(Policy::default()), |pod| Policy::of(pod));
    let policies = pods.iter().map(|pod| policy(&pod.uid)).collect::<Result<Vec<_>, _>>()?;

    let mut protections = Vec::new();
    let mut to_freeze = Vec::new();
    for (pod, policy) in pods.iter().zip(&policies) {
        let is_prepared = prepare(host, pod, policy).await?;
        protections.push(match policy.freeze_limit().filter(|_| freezes) {
            Some(_) => {
                to_freeze.push(pod.uid.as_str());
                Protection::Frozen
            }
            None if is_prepared => Protection::Hooks,
            None => Protection::None,
        });
    }
    let weakest = protections.iter().copied().max().unwrap_or(Protection::Unused);
    let freeze = policies.iter().filter_map(Policy::freeze_limit).min();
    let limit = match (protections.iter().min(), freeze) {
        (Some(Protection::None), None) => return Ok((weakest, None)),
        (Some(Protection::Frozen | Protection::None), Some(limit)) => limit,
        _ => CAPTURE_TIMEOUT,
    };
    let output = if to_freeze.is_empty() {
        timeout(limit, capture(limit, freeze)).await.map_err(|_| VolumeError::TooSlow(limit))?
    } else {
        let while_frozen = async {
            let (output, is_lifted) = if let Some(paths) = &file_systems {
                let frozen = image_file::freeze::freeze(paths, limit).await?;
                (capture(limit, freeze).await, !frozen.thaw().await?)
            } else {
                let frozen = host.cgroups.freeze(&to_freeze, limit).await?;
                (capture(limit, freeze).await, frozen.is_lifted()?)
            };
            if is_lifted { Err(io::Error::other("something else has thawed them")) } else { Ok(output) }
        };
        timeout(limit, while_frozen)
            .await
            .map_err(|_| VolumeError::FreezeExceeded(limit))?
            .map_err(VolumeError::Freeze)?
    };
    Ok((weakest, Some(output)))
}

/// Returns whether the pod's pre hook has succeeded. A pod whose hook's container does not run, as during its
/// initialization or a crash loop, is treated like one without hooks.
async fn prepare(host: &Host, pod: &RunningPod, policy: &Policy) -> Result<bool, VolumeError> {
    if [&policy.pre, &policy.post].into_iter().flatten().any(|hook| !pod.runs(&hook.container)) {
        return Ok(false);
    }
    if let Some(post) = &policy.post {
        hooks::defer(host, &pod.uid, post).await?;
    }
    match &policy.pre {
        Some(pre) => pod.run(host, "pre", pre).await,
        None => Ok(false),
    }
}

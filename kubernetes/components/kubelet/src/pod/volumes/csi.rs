//! One task for each CSI volume of a pod. It publishes the volume, and then republishes, expands and measures it. The
//! pod's worker only reads the result, so a slow driver does not keep it from the pod's containers.

use std::{sync::Arc, time::Duration};

use ::host::backoff::Backoff;
use api_client::Kind;
use api_types::{ApiObject, core::Pod};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::debug;

use super::metrics::csi_plugin_name;
use super::tokens::Tokens;
use crate::{
    host::Host,
    metrics::operations::OPERATIONS,
    termination::Termination,
    volume::{
        Mounted,
        csi::{Error, Lease, Volume},
        expansion::Expansion,
        usage::Measurement,
    },
};

const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(122);
/// How often the claim is checked for a pending expansion.
const CHECK_PERIOD: Duration = Duration::from_secs(20);
const REPUBLISH_PERIOD: Duration = Duration::from_secs(60);

/// The worker's side of the task. Dropping it aborts the task.
pub struct CsiMount {
    volume: watch::Sender<Volume>,
    pub mounted: watch::Receiver<Option<Mounted>>,
    pub measurement: Arc<Mutex<Measurement>>,
    stop: CancellationToken,
    task: Option<AbortOnDropHandle<()>>,
}

impl CsiMount {
    pub fn start(host: &Arc<Host>, pod: &Pod, volume: Volume, first_use: bool) -> Self {
        let lease = host.csi.lease(&volume);
        let (sender, mounted) = watch::channel(None);
        let volume = watch::Sender::new(volume);
        let stop = CancellationToken::new();
        let measurement = Arc::<Mutex<Measurement>>::default();
        let task = Task {
            host: host.clone(),
            pod: pod.clone(),
            volume: volume.subscribe(),
            mounted: sender,
            measurement: measurement.clone(),
            stop: stop.clone(),
            lease,
            tokens: Tokens::default(),
            expansion: Expansion::default(),
            first_use,
            requires_republish: false,
        };
        let task = Some(AbortOnDropHandle::new(host::task::spawn(task.run())));
        Self { volume, mounted, measurement, stop, task }
    }

    /// Passes on corrected mount options. Returns false if this is another volume with the same name.
    pub fn update(&self, volume: Volume) -> bool {
        let is_same = self.volume.borrow().is_same(&volume);
        if is_same {
            self.volume.send_replace(volume);
        }
        is_same
    }

    /// Ends the task. A call that changes the volume is not interrupted.
    pub async fn stop(&mut self) {
        self.stop.cancel();
        if let Some(task) = &mut self.task {
            let _ = task.await;
        }
        self.task = None;
    }
}

struct Task {
    host: Arc<Host>,
    pod: Pod,
    volume: watch::Receiver<Volume>,
    mounted: watch::Sender<Option<Mounted>>,
    measurement: Arc<Mutex<Measurement>>,
    stop: CancellationToken,
    lease: Lease,
    tokens: Tokens,
    expansion: Expansion,
    first_use: bool,
    requires_republish: bool,
}

impl Task {
    async fn run(mut self) {
        // After a restart of the kubelet, containers can use a volume that is still mounted without its driver.
        let found =
            if self.first_use { None } else { self.host.csi.find_published(&self.volume(), self.pod.uid()).await };
        let set_group = found.is_none();
        self.mounted.send_replace(found);
        let _ = self.maintain(set_group).await;
    }

    /// Like the methods below, it returns `None` when the task is stopped.
    async fn maintain(&mut self, set_group: bool) -> Option<()> {
        let mounted = self.publish_with_retries(set_group).await?;
        // A volume that was expanded while it was not in use has its new size before the containers start.
        self.expand().await;
        self.mounted.send_replace(Some(mounted));
        let mut published = Instant::now();
        let mut measured = None::<Instant>;
        loop {
            if measured.is_none_or(|at| at.elapsed() >= self.host.options.volume_stats_interval) {
                measured = Some(Instant::now());
                self.measure().await?;
            }
            self.stop.run_until_cancelled(tokio::time::sleep(CHECK_PERIOD)).await?;
            self.expand().await;
            if self.requires_republish && published.elapsed() >= REPUBLISH_PERIOD {
                match self.publish(true).await? {
                    Ok(_) => published = Instant::now(),
                    Err(error) => self.report(&error),
                }
            }
        }
    }

    fn volume(&self) -> Volume {
        self.volume.borrow().clone()
    }

    async fn publish_with_retries(&mut self, set_group: bool) -> Option<Mounted> {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            let began = std::time::Instant::now();
            let published = self.publish(set_group).await?;
            // Only a driver that has answered is known to exist. Any other name would be a new series.
            let plugin =
                if published.is_ok() { csi_plugin_name(self.volume().driver()) } else { "kubernetes.io/csi".into() };
            OPERATIONS.storage("volume_mount", &plugin, began, published.is_ok());
            match published {
                Ok(mounted) => return Some(mounted),
                // The scheduler has relied on an outdated limit. The pod's controller creates another pod.
                Err(error @ Error::AttachLimit(_)) if self.first_use => {
                    let reason = "VolumeAttachmentLimitExceeded";
                    let message = error.to_string();
                    self.host.events.record(&self.pod, Kind::Warning, reason, &message);
                    let termination = Termination { reason: reason.into(), message, ..Termination::default() };
                    let _ = self.host.terminations.send((self.pod.uid().to_owned(), termination)).await;
                }
                Err(error) => self.report(&error),
            }
            let volume = self.volume();
            self.stop.run_until_cancelled(self.host.csi.back_off(volume.driver(), backoff.next_delay())).await?;
        }
    }

    async fn publish(&mut self, set_group: bool) -> Option<Result<Mounted, Error>> {
        let volume = self.volume();
        let host = &self.host;
        let pod = &self.pod;
        let prepare = async {
            let mut prepared = host.csi.prepare(&mut self.lease, pod, &volume).await?;
            if !prepared.spec.token_requests.is_empty() {
                let tokens = self.tokens.of_driver(&host.client, pod, &prepared.spec.token_requests).await;
                prepared.add_tokens(tokens.map_err(Error::Token)?);
            }
            Ok(prepared)
        };
        Some(match self.stop.run_until_cancelled(prepare).await? {
            Ok(prepared) => {
                self.requires_republish = prepared.spec.requires_republish == Some(true);
                host.csi.publish(&self.lease, pod, &volume, prepared, set_group).await
            }
            Err(error) => Err(error),
        })
    }

    fn report(&self, error: &Error) {
        let volume = self.volume();
        let (reason, operation) = match (volume.is_block(), error.is_from_staging()) {
            (false, true) => ("FailedMount", "MountVolume.MountDevice"),
            (false, false) => ("FailedMount", "MountVolume.SetUp"),
            (true, true) => ("FailedMapVolume", "MapVolume.SetUpDevice"),
            (true, false) => ("FailedMapVolume", "MapVolume.MapPodDevice"),
        };
        let message = format!("{operation} failed for volume {:?} : {error}", volume.name());
        self.host.events.record(&self.pod, Kind::Warning, reason, message);
    }

    async fn expand(&mut self) {
        let volume = self.volume();
        match self.host.csi.expand(&self.lease, &self.pod, &volume, &mut self.expansion).await {
            Ok(()) => {}
            Err(error @ (Error::Call { method: "NodeExpandVolume", .. } | Error::Secret { .. })) => {
                let message = format!("NodeExpandVolume failed for volume {:?} : {error}", volume.name());
                self.host.events.record(&self.pod, Kind::Warning, "VolumeResizeFailed", message);
            }
            Err(error) => debug!(%error, volume = volume.name(), "cannot check for a pending expansion"),
        }
    }

    async fn measure(&self) -> Option<()> {
        let volume = self.volume();
        let usage = self.stop.run_until_cancelled(self.host.csi.usage(&volume, self.pod.uid())).await?;
        let usage = usage.inspect_err(|error| debug!(%error, volume = volume.name(), "cannot measure a volume"));
        self.measurement.lock().usage = usage.ok().flatten();
        Some(())
    }
}

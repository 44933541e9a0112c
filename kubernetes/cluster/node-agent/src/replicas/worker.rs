//! One volume's task on a node that has a copy of it.
//!
//! It is the only one to change the volume's device, and does one thing at a time. So it has used a grant, or has given
//! it up, before it reports again that the copies are equal.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::Context as _;
use block_device::drbd::{self, Connection, DiskState, Link};
use kubelet::{Barred, Offer};
use local_volume::{
    held::Stamp,
    image,
    replicas::{Demand, Device, Request, Situation, Status, Step},
};
use tokio::{
    sync::broadcast::{self, error::TryRecvError},
    time::{Instant, sleep},
};
use tracing::{info, warn};

use super::{Shared, resource_name, volume_of};
use crate::volumes::protocol::{Assignment, ReplicaRequest};

/// The pauses until the next look, if nothing announces a change.
const RETRY: Duration = Duration::from_millis(500);
const BUSY: Duration = Duration::from_secs(3);
pub(super) const IDLE: Duration = Duration::from_secs(30);
const COMPARISON_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) struct Worker {
    pub shared: Arc<Shared>,
    pub volume: String,
    /// `None` before the first answer, and if the node has no copy.
    assignment: Option<Arc<Assignment>>,
    /// Whether the store may have something newer.
    is_stale: bool,
    pub found: Option<Found>,
    /// A directory that was made, and that the store does not name yet. The flag is [`Replicas::accepts_zeros`].
    ///
    /// [`Replicas::accepts_zeros`]: local_volume::replicas::Replicas::accepts_zeros
    pub made: Option<(Stamp, bool)>,
    /// The copy for which the store has granted [`Request::Attach`], until it is attached.
    pub may_attach: Option<Stamp>,
    pub has_fencing: bool,
    /// The resource's connection, if it is known.
    pub connection: Option<Connection>,
    /// When what has failed, or waits for the peer, is tried again.
    pub connect_after: Instant,
    pub repair_after: Instant,
    pub grow_after: Instant,
    /// What is wrong besides the device's state.
    pub trouble: Option<String>,
    /// While a comparison that this worker has begun is unreported, the changes of links since then.
    comparison: Option<broadcast::Receiver<String>>,
    barred: Option<Barred>,
}

/// The copy's directory, as it was last checked and recorded.
#[derive(Clone)]
pub(super) struct Found {
    pub stamp: Stamp,
    pub path: PathBuf,
    /// The assignment's epoch and generation at that time.
    pub basis: (u64, local_volume::generation::Id),
    pub at: Instant,
}

pub(super) enum Next {
    Again,
    After(Duration),
    Done,
}

#[derive(Debug, thiserror::Error)]
#[error("no server has decided about the volume: {0}")]
struct NoAnswer(api_client::Error);

impl Worker {
    pub fn new(shared: Arc<Shared>, volume: &str) -> Self {
        Self {
            shared,
            volume: volume.to_owned(),
            assignment: None,
            is_stale: true,
            found: None,
            made: None,
            may_attach: None,
            has_fencing: false,
            connection: None,
            connect_after: Instant::now(),
            repair_after: Instant::now(),
            grow_after: Instant::now(),
            trouble: None,
            comparison: None,
            barred: None,
        }
    }

    pub async fn run(mut self) {
        let mut versions = self.shared.versions.subscribe();
        let mut events = self.shared.events.subscribe();
        let mut demands = self.shared.volumes.demand_changes();
        let mut logged = None;
        loop {
            demands.mark_unchanged();
            events = events.resubscribe();
            let outcome = self.pass().await;
            let error = outcome.as_ref().err().map(|error| format!("{error:#}"));
            if let Some(error) = error.as_ref().filter(|_| error != logged) {
                warn!(volume = self.volume, "a replicated volume needs another attempt: {error}");
            }
            let pause = match outcome {
                Ok(Next::Done) => return self.offer(None),
                Ok(Next::Again) => continue,
                Ok(Next::After(pause)) => pause,
                Err(error) if error.is::<NoAnswer>() => RETRY,
                Err(_) => BUSY,
            };
            logged = error;
            let version = self.assignment.as_ref().map(|assignment| assignment.version.clone());
            let has_new_version = async {
                while versions.changed().await.is_ok() && versions.borrow().get(&self.volume) == version.as_ref() {}
            };
            tokio::select! {
                () = has_new_version => self.is_stale = true,
                () = changed(&mut events, &self.volume) => {}
                _ = demands.changed() => {}
                // A poll may hang with a server that has died.
                () = sleep(pause) => self.is_stale = true,
            }
        }
    }

    async fn pass(&mut self) -> anyhow::Result<Next> {
        // Without a server the node still connects, demotes, and promotes while both copies are connected.
        let refreshed = if self.is_stale { self.ask(Request::Read).await.map(drop) } else { Ok(()) };
        let Some(assignment) = self.assignment.clone() else {
            refreshed?;
            self.made = None;
            return Ok(if self.release(None).await? { Next::Done } else { Next::After(BUSY) });
        };
        let next = self.serve(&assignment).await;
        if let Err(error) = &next {
            self.offer_obstacle(format!("{error:#}"));
        }
        next.and_then(|next| refreshed.map(|()| next))
    }

    async fn serve(&mut self, assignment: &Assignment) -> anyhow::Result<Next> {
        if self.drop_former(assignment).await? {
            return Ok(Next::Again);
        }
        let Some(own) = assignment.replicas.on(&self.shared.node) else {
            self.made = None;
            return Ok(Next::After(if self.release(None).await? { IDLE } else { BUSY }));
        };
        let Some(stamp) = own.member.stamp else {
            return match self.create(assignment).await {
                Err(error) if !error.is::<NoAnswer>() => self.fail(assignment, None, error).await,
                created => created,
            };
        };
        self.made = None;
        let name = resource_name(&self.volume, stamp);
        let all = self.on_device(drbd::list).await?;
        let device = all.iter().find(|state| state.name == name && state.minor.is_some());
        let found = match self.find(assignment, stamp, device).await {
            Ok(Ok(found)) => found,
            Ok(Err(next)) => return Ok(next),
            Err(error) if error.is::<NoAnswer>() => return Err(error),
            Err(error) => return self.fail(assignment, device, error).await,
        };
        if assignment.is_reclaimed {
            return Ok(Next::After(if self.release(None).await? { IDLE } else { BUSY }));
        }
        let Some(device) = device else {
            return match self.set_up(assignment, &found, name).await {
                Ok(()) => Ok(Next::Again),
                Err(error) if error.is::<NoAnswer>() => Err(error),
                Err(error) => self.fail(assignment, None, error).await,
            };
        };
        let is_turn = all.iter().all(|state| state.link != Link::Comparing);
        self.operate(assignment, &found, device, is_turn).await
    }

    /// `is_turn` says that no other volume of the node is being compared.
    async fn operate(
        &mut self,
        assignment: &Assignment,
        found: &Found,
        device: &Device,
        is_turn: bool,
    ) -> anyhow::Result<Next> {
        if self.report_comparison(device).await? {
            return Ok(Next::Again);
        }
        let shared = self.shared.clone();
        let demand = shared.volumes.demand(&self.volume).await?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let age = now.abs_diff(assignment.replicas.compared_at.unsigned_abs());
        let situation = Situation {
            node: &shared.node,
            home: &assignment.home,
            replicas: &assignment.replicas,
            device,
            demand,
            is_turn,
            is_comparison_old: age >= COMPARISON_INTERVAL.as_secs(),
        };
        if !situation.is_abandoned() && self.maintain(assignment, found, &situation).await? {
            return Ok(Next::Again);
        }
        let status = Status { error: self.trouble.clone(), ..Status::of(device, demand) };
        let path = device.device().filter(|_| status.is_writing && demand > Demand::None);
        self.offer(path.map(|path| Offer::Device { path, inode: found.stamp.inode }));
        if !device.is_primary {
            self.barred = None;
        }
        let step = situation.next(&status);
        // The store must know of a failed disk before that is tried again, since its metadata may still look current.
        if device.disk == DiskState::Diskless && matches!(step, Step::Rest | Step::Wait(_)) && !situation.is_abandoned()
        {
            self.reattach(device).await?;
        }
        if situation.must_flush() && matches!(step, Step::Ask(_) | Step::Promote) {
            self.flush(found, device).await?;
        }
        match step {
            Step::Rest => {
                let is_settled = !matches!(device.link, Link::Syncing | Link::StandAlone) || !self.has_peer(assignment);
                let is_well = self.trouble.is_none() && device.disk != DiskState::Diskless;
                return Ok(Next::After(if is_settled && is_well { IDLE } else { BUSY }));
            }
            Step::Wait(obstacle) => {
                self.offer_obstacle(obstacle);
                return Ok(Next::After(BUSY));
            }
            Step::Ask(request) => return self.request(assignment, found, device, request).await,
            Step::Promote => self.change(device, Device::promote).await?,
            Step::Demote => self.change(device, Device::demote).await?,
            Step::Abandon => self.abandon(device).await?,
            Step::Compare => {
                let link_events = self.shared.link_events.subscribe();
                self.change(device, Device::compare).await?;
                self.comparison = Some(link_events);
            }
        }
        Ok(Next::Again)
    }

    /// Returns whether it has reported the end of a comparison. One that loses its link ends early, and then looks the same.
    async fn report_comparison(&mut self, device: &Device) -> anyhow::Result<bool> {
        let Some(mut link_events) = self.comparison.take() else { return Ok(false) };
        loop {
            match link_events.try_recv() {
                Err(TryRecvError::Empty) => break,
                Ok(volume) if volume != self.volume => {}
                _ => return Ok(false),
            }
        }
        if !Status::of(device, Demand::None).is_in_sync() {
            return Ok(false);
        }
        self.comparison = Some(link_events);
        if device.link == Link::Comparing {
            return Ok(false);
        }
        self.ask(Request::Compared { differing_bytes: device.differing_bytes }).await?;
        self.comparison = None;
        Ok(true)
    }

    /// DRBD notices a failed disk only when it uses it, so it is told.
    async fn flush(&self, found: &Found, device: &Device) -> io::Result<()> {
        let file = found.path.join(image::FILE);
        let flushed = self.on_device(move || block_device::image::flush(&file)).await;
        if flushed.is_err() {
            self.change(device, Device::detach).await?;
        }
        flushed
    }

    async fn request(
        &mut self,
        assignment: &Assignment,
        found: &Found,
        device: &Device,
        request: Request,
    ) -> anyhow::Result<Next> {
        if !self.ask(request.clone()).await? {
            let is_news = self.assignment.as_ref().is_none_or(|now| now.version != assignment.version);
            return Ok(if is_news { Next::Again } else { Next::After(BUSY) });
        }
        match request {
            Request::GoAlone => {
                self.connection = None;
                self.connect_after = Instant::now();
                if !device.is_primary {
                    // The former primary may have written since the last flush.
                    self.change(device, Device::disconnect).await?;
                    self.flush(found, device).await?;
                }
                self.change(device, Device::go_alone).await?;
                info!(volume = self.volume, "this node's copy of a volume goes on alone");
            }
            // It fails if the copy has connected meanwhile, and then DRBD knows which one is newer.
            Request::Outdate => self.change(device, Device::outdate).await?,
            _ => {}
        }
        Ok(Next::Again)
    }

    /// Returns whether the request is granted. Either way, the assignment is the store's present one afterwards.
    pub async fn ask(&mut self, request: Request) -> anyhow::Result<bool> {
        let epoch = self.assignment.as_ref().map_or(0, |assignment| assignment.replicas.epoch);
        let asked = ReplicaRequest { volume: self.volume.clone(), epoch, request };
        let answer = self.shared.server.replica(&asked).await.map_err(NoAnswer)?;
        self.assignment = answer.assignment.map(Arc::new);
        self.is_stale = false;
        Ok(answer.is_granted)
    }

    /// Tells the store why the copy does not work, unless it knows.
    pub async fn report_failure(&mut self, assignment: &Assignment, status: Status) -> anyhow::Result<()> {
        let known = assignment.replicas.on(&self.shared.node).and_then(|own| own.status.as_ref());
        let error = status.error.as_deref().map(local_volume::printable);
        let status = Status { error, ..status };
        if known != Some(&status) {
            self.ask(Request::Report(status)).await?;
        }
        Ok(())
    }

    async fn fail(
        &mut self,
        assignment: &Assignment,
        device: Option<&Device>,
        error: anyhow::Error,
    ) -> anyhow::Result<Next> {
        // The connection has not been checked, so the peer may be a former copy.
        let unchecked = |device| Status { peer_disk: DiskState::Unknown, ..Status::of(device, Demand::Pods) };
        let status = Status { error: Some(format!("{error:#}")), ..device.map(unchecked).unwrap_or_default() };
        self.report_failure(assignment, status).await?;
        Err(error)
    }

    /// Removes the volume's resources but for the one to `keep`. Returns false while one is still in use.
    pub async fn release(&mut self, keep: Option<&str>) -> anyhow::Result<bool> {
        let mut all = self.on_device(drbd::list).await?;
        all.retain(|state| volume_of(&state.name) == Some(&self.volume) && Some(state.name.as_str()) != keep);
        let mut is_done = true;
        for device in all {
            self.offer(None);
            if device.is_suspended {
                self.abandon(&device).await?;
            }
            // A pod with a raw device need not keep that open.
            if device.is_primary && self.shared.volumes.demand(&self.volume).await? == Demand::Pods && keep.is_none() {
                is_done = false;
                continue;
            }
            self.change(&device, Device::remove).await.context("the volume's former device is still in use")?;
            self.barred = None;
        }
        if is_done && keep.is_none() && self.connection.take().is_some() {
            self.shared.guard.lock().await.set_peer(&self.volume, None).await?;
        }
        Ok(is_done)
    }

    async fn abandon(&mut self, device: &Device) -> io::Result<()> {
        warn!(volume = self.volume, "ending the pods of a volume that another node has taken over");
        self.barred = Some(self.shared.volumes.kill_users(&self.volume).await?);
        self.connection = None;
        self.change(device, Device::abandon).await
    }

    pub async fn on_device<T: Send + 'static>(
        &self,
        work: impl FnMut() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.shared.volumes.on_device(&self.volume, work).await
    }

    pub async fn change<T: Send + 'static>(
        &self,
        device: &Device,
        change: impl Fn(&Device) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let device = device.clone();
        self.on_device(move || change(&device)).await
    }

    fn offer(&self, offer: Option<Offer>) {
        self.shared.volumes.offer(&self.volume, offer);
    }

    pub fn offer_obstacle(&self, obstacle: String) {
        self.offer(Some(Offer::Obstacle(obstacle)));
    }
}

async fn changed(events: &mut broadcast::Receiver<String>, volume: &str) {
    while events.recv().await.is_ok_and(|changed| changed != volume) {}
}

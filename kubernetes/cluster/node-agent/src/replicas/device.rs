//! Keeps the DRBD resource of a node's copy attached, connected to the other copy, and large enough.

use std::{io, net::SocketAddr, time::Duration};

use anyhow::Context as _;
use block_device::drbd::{self, Connection, DiskState, Link, metadata};
use local_volume::{
    image,
    replicas::{Device, Request, Situation},
};
use tokio::time::Instant;
use tracing::warn;

use super::worker::{Found, Worker};
use crate::volumes::protocol::Assignment;

/// DRBD gives up a peer that it cannot work with, such as a second primary. This is the pause before the next attempt.
const CONNECT_PAUSE: Duration = Duration::from_secs(2);
const GROW_PAUSE: Duration = Duration::from_secs(2);
const REPAIR_PAUSE: Duration = Duration::from_secs(30);

impl Worker {
    /// Creates the resource with its disk, or first tells the store of that.
    pub(super) async fn set_up(&mut self, assignment: &Assignment, found: &Found, name: String) -> anyhow::Result<()> {
        self.release(Some(&name)).await?;
        if self.may_attach != Some(found.stamp) {
            let file = found.path.join(image::METADATA);
            let was_ahead = self.on_device(move || metadata::was_ahead(&file)).await?;
            self.may_attach = self.ask(Request::Attach { was_ahead }).await?.then_some(found.stamp);
            return Ok(());
        }
        self.connection = None;
        self.has_fencing = false;
        self.repair_after = Instant::now();
        let found = found.clone();
        let set_up = move || {
            drbd::create(&name)?;
            let device = drbd::list()?.into_iter().find(|state| state.name == name);
            let device = device.ok_or_else(|| io::Error::other("the new resource has vanished"))?;
            let attached = device.attach(&found.path.join(image::FILE), &found.path.join(image::METADATA));
            attached.inspect_err(|_| drop(device.remove()))
        };
        self.on_device(set_up).await.with_context(|| format!("cannot attach {}", assignment.directory.display()))?;
        self.may_attach = None;
        Ok(())
    }

    /// Tries a disk again that DRBD has detached after an error. It then catches up like any copy that was away.
    ///
    /// A primary must wait until its pod has moved. If it lost its peer during the resync, DRBD would not suspend it.
    pub(super) async fn reattach(&mut self, device: &Device) -> io::Result<()> {
        if device.is_primary || Instant::now() < self.repair_after {
            return Ok(());
        }
        self.repair_after = Instant::now() + REPAIR_PAUSE;
        // A device that was abandoned accepts no disk.
        self.change(device, Device::remove).await
    }

    pub(super) fn has_peer(&self, assignment: &Assignment) -> bool {
        assignment.replicas.beside(&self.shared.node).is_some_and(|other| other.member.stamp.is_some())
    }

    /// Returns whether the device has changed. Unless it has, it is connected to nothing but the other copy. What only
    /// keeps the copies apart is no error, since this one must go on meanwhile.
    pub(super) async fn maintain(
        &mut self,
        assignment: &Assignment,
        found: &Found,
        situation: &Situation<'_>,
    ) -> anyhow::Result<bool> {
        let device = situation.device;
        if !self.has_fencing && device.disk != DiskState::Diskless {
            self.change(device, Device::require_fencing).await?;
            self.has_fencing = true;
            self.repair_after = Instant::now() + REPAIR_PAUSE;
            return Ok(true);
        }
        let wanted = self.wanted_connection(assignment);
        if device.link != Link::StandAlone {
            if self.connection.is_none() {
                self.connection = self.change(device, Device::connection).await?;
            }
            // The secret is particular to the two directories. A Node that is not known yet changes nothing.
            let is_right = |present: &Connection| match &wanted {
                Ok(wanted) => wanted.as_ref() == Some(present),
                Err(_) => present.secret == assignment.secret,
            };
            if !self.connection.as_ref().is_some_and(is_right) {
                self.connection = None;
                self.change(device, Device::disconnect).await?;
                return Ok(true);
            }
        }
        if device.is_suspended && device.link != Link::StandAlone {
            return Ok(false);
        }
        let grown = self.grow(assignment, found, device).await;
        let connected = match wanted {
            Ok(wanted) => self.connect(device, wanted.filter(|_| situation.may_connect())).await,
            Err(error) => Err(error),
        };
        let has_changed = matches!(connected, Ok(true));
        let trouble = grown.and(connected).err().map(|error| local_volume::printable(&format!("{error:#}")));
        if let Some(trouble) = trouble.as_ref().filter(|_| trouble != self.trouble) {
            warn!(volume = self.volume, "a replicated volume needs another attempt: {trouble}");
        }
        // An attempt that is only paused has not succeeded.
        let is_paused = Instant::now() < self.connect_after.max(self.grow_after);
        self.trouble = trouble.or(self.trouble.take().filter(|_| is_paused));
        Ok(has_changed)
    }

    fn wanted_connection(&self, assignment: &Assignment) -> anyhow::Result<Option<Connection>> {
        let port = assignment.replicas.port;
        let Some(other) = assignment.replicas.beside(&self.shared.node).filter(|_| self.has_peer(assignment)) else {
            return Ok(None);
        };
        let node = |name: &str| self.shared.nodes.get("", name).with_context(|| format!("there is no node {name}"));
        let addresses = network::replicas::addresses(&*node(&self.shared.node)?, &*node(other.node())?);
        let (own, peer) =
            addresses.with_context(|| format!("node {} has no address in this node's family", other.node()))?;
        let secret = assignment.secret.clone();
        Ok((port != 0).then(|| Connection {
            own: SocketAddr::new(own, port),
            peer: SocketAddr::new(peer, port),
            secret,
        }))
    }

    /// Returns whether it has begun to connect.
    async fn connect(&mut self, device: &Device, wanted: Option<Connection>) -> anyhow::Result<bool> {
        let peer = wanted.as_ref().map(|wanted| wanted.peer);
        self.shared.guard.lock().await.set_peer(&self.volume, peer).await?;
        let is_due = device.link == Link::StandAlone && Instant::now() >= self.connect_after;
        let Some(wanted) = wanted.filter(|_| is_due) else { return Ok(false) };
        self.connect_after = Instant::now() + CONNECT_PAUSE;
        self.connection = Some(wanted.clone());
        self.change(device, move |device| device.connect(&wanted)).await?;
        Ok(true)
    }

    /// The volume's capacity may have been rolled back, so the other copy's size counts too.
    async fn grow(&mut self, assignment: &Assignment, found: &Found, device: &Device) -> anyhow::Result<()> {
        let other = assignment.replicas.beside(&self.shared.node).and_then(|other| other.status.as_ref());
        let bytes = assignment.image.bytes.max(other.map_or(0, |status| status.bytes));
        // DRBD grows a connected pair only with a primary, and not during a resync or a comparison.
        let has_primary = device.is_primary || device.is_peer_primary;
        let can_grow = !device.link.is_connected() || (device.link == Link::Established && has_primary);
        if device.bytes >= bytes || device.disk == DiskState::Diskless || device.is_suspended || !can_grow {
            return Ok(());
        }
        if Instant::now() < self.grow_after {
            return Ok(());
        }
        self.grow_after = Instant::now() + GROW_PAUSE;
        let [file, metadata_file] = [image::FILE, image::METADATA].map(|name| found.path.join(name));
        let local = self.local(assignment).await?;
        local.allocate(&metadata_file, metadata::size_for(bytes)).await?;
        local.allocate(&file, bytes).await.context("cannot grow the copy")?;
        Ok(self.change(device, move |device| device.grow(&file, &metadata_file)).await?)
    }
}

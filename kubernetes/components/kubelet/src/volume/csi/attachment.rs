//! The kubelet's side of attaching. It reports a volume in `status.volumesInUse` before it mounts it, and the
//! attach-detach controller removes a volume from `status.volumesAttached` before it detaches it. So of two that act at
//! the same moment, at least one sees the other.

use std::{collections::BTreeSet, io, time::Duration};

use api_types::{
    ApiObject, List, Str,
    core::{Node, NodeStatus},
    storage::VolumeAttachment,
};
use tokio::time::Instant;
use tonic::Code;
use tracing::warn;

use super::{
    Csi, Error, Lease,
    driver::{Strings, strings},
    layout::{self, VolumeId},
};

const TIMEOUT: Duration = Duration::from_secs(120);
/// A node may only get a VolumeAttachment, so it is polled: first at the shorter period, and at last at the longer.
const POLL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

impl Csi {
    /// The next value of `status.volumesInUse`: the attached volumes that pods want, and those of the present status
    /// that are still staged or published.
    pub(crate) fn volumes_in_use(&self, status: &NodeStatus) -> List<Str> {
        let attached = status.volumes_attached.iter().map(|volume| &volume.name);
        let mut names: BTreeSet<Str> = status.volumes_in_use.iter().chain(attached).cloned().collect();
        // A lease ends after its records are written, so the leases are read before the disk. The lock also keeps a new
        // lease from relying on a report that this call withdraws.
        let leases = self.attached.0.lock();
        let leased = leases.iter().filter(|(_, lease)| lease.strong_count() > 0);
        let leased: BTreeSet<Str> = leased.map(|(id, _)| id.unique_name()).collect();
        if !names.is_subset(&leased) {
            match self.on_disk() {
                Ok(ids) => names.retain(|name| ids.iter().any(|id| !id.is_known() || id.unique_name() == *name)),
                Err(error) => warn!(%error, "cannot read which CSI volumes are mounted"),
            }
        }
        names.extend(leased);
        self.reported.send_modify(|reported| reported.retain(|name| names.contains(name)));
        names.into_iter().collect()
    }

    /// Takes note of a status that the API server has.
    pub(crate) fn set_reported(&self, status: &NodeStatus) {
        self.reported.send_replace(status.volumes_in_use.to_vec());
    }

    fn on_disk(&self) -> io::Result<Vec<VolumeId>> {
        let mut ids = layout::all_published(&self.root)?;
        ids.extend(layout::staged(&self.root)?.into_iter().map(|location| location.id));
        Ok(ids)
    }

    /// Waits until the volume is attached, if its driver attaches volumes. Returns the publish context.
    pub(super) async fn wait_for_attachment(&self, lease: &mut Lease, id: &VolumeId) -> Result<Strings, Error> {
        let deadline = Instant::now() + TIMEOUT;
        let mut period = POLL.0;
        loop {
            // The CSIDriver may be created after the pod.
            let spec = self.driver_spec(&id.driver).await;
            if spec.attach_required == Some(false) {
                if lease.attached.take().is_some() {
                    self.withdraw(id).await;
                }
                return Ok(Strings::new());
            }
            if lease.attached.is_none() {
                lease.attached = Some(self.attached.hold(id));
                self.in_use_changed.notify_one();
            }
            let state = match self.client.api::<VolumeAttachment>().get("", &id.attachment_name(&self.node_name)).await
            {
                Ok(attachment) if attachment.is_deleted() => "the VolumeAttachment is being deleted".into(),
                Ok(attachment) if attachment.status.attached => match self.check_node_status(id).await {
                    Ok(()) => return Ok(strings(&attachment.status.attachment_metadata)),
                    Err(state) => state,
                },
                Ok(attachment) => match &attachment.status.attach_error {
                    Some(error)
                        if error.error_code == Some(Code::ResourceExhausted.into())
                            && spec.node_allocatable_update_period_seconds.is_some() =>
                    {
                        self.refresh(&id.driver).await;
                        return Err(Error::AttachLimit(id.driver.clone()));
                    }
                    Some(error) => error.message.to_string(),
                    None => "its external-attacher has not responded".into(),
                },
                // The node authorizer forbids reading an attachment that does not exist.
                Err(error) if matches!(error.code(), Some(403 | 404)) => "there is no VolumeAttachment".into(),
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline {
                return Err(Error::NotAttached { driver: id.driver.clone(), state });
            }
            tokio::time::sleep(period).await;
            period = (period * 3 / 2).min(POLL.1);
        }
    }

    /// Waits until the Node's status has dropped a volume whose driver turns out not to attach. If the volume were
    /// staged before that, it would count as in use and keep its VolumeAttachment.
    async fn withdraw(&self, id: &VolumeId) {
        let name = id.unique_name();
        let deadline = Instant::now() + TIMEOUT;
        let is_listed = |status: &NodeStatus| {
            status.volumes_in_use.contains(&name) || status.volumes_attached.iter().any(|volume| volume.name == name)
        };
        // A volume that is already mounted may depend on its attachment.
        while Instant::now() < deadline && self.on_disk().is_ok_and(|ids| !ids.contains(id)) {
            self.in_use_changed.notify_one();
            if self.client.api::<Node>().get("", &self.node_name).await.is_ok_and(|node| !is_listed(&node.status)) {
                return;
            }
            tokio::time::sleep(POLL.1).await;
        }
    }

    /// The error says what the Node's status lacks.
    async fn check_node_status(&self, id: &VolumeId) -> Result<(), String> {
        let name = id.unique_name();
        if !self.reported.borrow().contains(&name) {
            return Err("the volume is not in the node's volumesInUse yet".into());
        }
        let node = self.client.api::<Node>().get("", &self.node_name).await.map_err(|error| error.to_string())?;
        let is_listed = node.status.volumes_attached.iter().any(|volume| volume.name == name);
        is_listed.then_some(()).ok_or_else(|| "the volume is not in the node's volumesAttached".into())
    }
}

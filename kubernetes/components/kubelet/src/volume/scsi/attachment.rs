//! Keeps a disk off a second node. The kubelet reports it in `status.volumesInUse`, and connects only once the
//! attach-detach controller lists it in `status.volumesAttached`.

use std::time::Duration;

use api_client::Client;
use api_types::{
    List, Str,
    core::{Node, NodeStatus},
};
use tokio::time::Instant;
use tracing::warn;

use super::{
    Disks, Error, Volume, records,
    source::{FC_PREFIX, ISCSI_PREFIX},
};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The kubelet does not watch its Node, so it is polled: first at the shorter period, and at last at the longer.
const POLL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

impl Disks {
    /// The next value of `status.volumesInUse`: the recorded disks, and the volumes of other types in `others`.
    pub(crate) fn volumes_in_use(&self, status: &NodeStatus, others: &[Str]) -> List<Str> {
        let is_disk = |name: &&Str| name.starts_with(ISCSI_PREFIX) || name.starts_with(FC_PREFIX);
        let mut reported = self.reported.lock();
        *reported = match records::all(&self.root) {
            Ok(disks) => disks.into_iter().map(|disk| disk.name.into()).collect(),
            Err(error) => {
                warn!(%error, "cannot read which iscsi and fc volumes are in use");
                status.volumes_in_use.iter().filter(is_disk).cloned().collect()
            }
        };
        others.iter().filter(|name| !is_disk(name)).chain(reported.iter()).cloned().collect()
    }

    /// The volume's record must have been written.
    pub(crate) async fn wait_for_attachment(&self, client: &Client, node: &str, volume: &Volume) -> Result<(), Error> {
        let name = Str::from(volume.disk.name.as_str());
        let deadline = Instant::now() + TIMEOUT;
        let mut period = POLL.0;
        loop {
            // The Node may still list the disk from an earlier use while a status without it is on its way.
            let is_reported = self.reported.lock().contains(&name);
            let status = client.api::<Node>().get("", node).await?.status;
            let list = if !is_reported || !status.volumes_in_use.contains(&name) {
                "volumesInUse"
            } else if status.volumes_attached.iter().all(|attached| attached.name != name) {
                "volumesAttached"
            } else {
                return Ok(());
            };
            if Instant::now() >= deadline {
                return Err(Error::NotAttached(volume.disk.name.clone(), list));
            }
            tokio::time::sleep(period).await;
            period = (period * 3 / 2).min(POLL.1);
        }
    }
}

//! The SELinux context of a volume on this node. Its mounts share a file system, so the first pod decides for all.

use std::path::PathBuf;

use api_types::storage::CSIDriverSpec;

use super::{
    Csi, Error, Volume,
    layout::{self, Location},
    unpublish::may_contain,
};
use crate::volume::selinux;

impl Csi {
    /// The context with which the volume is to be staged and published for the pod `uid`. If an earlier pod has left it
    /// staged with another, it is unstaged. The caller holds the volume's lock, whose content is `staged`.
    pub(super) async fn settle_context(
        &self,
        volume: &Volume,
        uid: &str,
        spec: &CSIDriverSpec,
        staged: &mut Option<PathBuf>,
    ) -> Result<Option<String>, Error> {
        let Some(wanted) = volume.selinux.clone() else { return Ok(None) };
        let location = &volume.location;
        let published = self.records(location, Location::published_contexts).await?;
        // A repeated call must ask for what the pod has, even if the kubelet or its settings have changed since.
        if let Some((_, own)) = published.iter().find(|(other, _)| other == uid) {
            return Ok(own.clone());
        }
        let wanted = if spec.se_linux_mount == Some(true) { wanted? } else { None };
        if let Some((_, mounted)) = published.into_iter().next() {
            return Ok(selinux::share(mounted, wanted)?);
        }
        let earlier = self.records(location, Location::staged_context).await?;
        if earlier == wanted {
            return Ok(wanted);
        }
        // A mount whose record is damaged may be of this volume.
        if may_contain(&self.scan(layout::all_published).await?, &location.id) {
            return Ok(selinux::share(earlier, wanted)?);
        }
        self.unstage_locked(location, staged).await?;
        Ok(wanted)
    }
}

//! Stages and publishes a volume for a pod.

use std::{io, path::PathBuf, sync::Arc};

use api_types::{
    ApiObject,
    core::{Pod, Secret, SecretReference},
    storage::{CSIDriverSpec, VolumeLifecycleMode},
};

use super::{
    Csi, Error, Volume, api,
    driver::{Capability, Driver, Strings, text},
    layout::{self, Location},
};
use crate::{
    objects::is_object_name,
    volume::{
        Mounted, Usage,
        manager::{for_pod, report_if_slow},
        mounter, ownership,
    },
};

/// A pod's need for a volume. While it lasts, the volume is neither unstaged nor detached.
pub struct Lease {
    _leased: Arc<()>,
    pub(super) attached: Option<Arc<()>>,
    pub(super) lock: Arc<tokio::sync::Mutex<Option<PathBuf>>>,
}

/// All that the calls to the driver need.
pub struct Prepared {
    pub spec: CSIDriverSpec,
    driver: Driver,
    publish_context: Strings,
    stage_secrets: Strings,
    publish_secrets: Strings,
    /// The volume's attributes with the information about the pod.
    attributes: Strings,
}

impl Prepared {
    /// Adds the JSON object with the service account tokens that the CSIDriver requests.
    pub(crate) fn add_tokens(&mut self, tokens: String) {
        let in_secrets = self.spec.service_account_token_in_secrets == Some(true);
        let fields = if in_secrets { &mut self.publish_secrets } else { &mut self.attributes };
        fields.insert("csi.storage.k8s.io/serviceAccount.tokens".into(), tokens);
    }
}

impl Csi {
    pub fn lease(&self, volume: &Volume) -> Lease {
        let id = &volume.location.id;
        Lease { _leased: self.leased.hold(id), attached: None, lock: self.locks.hold(id) }
    }

    /// Waits for the attachment and reads the secrets. It changes nothing on the node, so it may be cancelled.
    pub async fn prepare(&self, lease: &mut Lease, pod: &Pod, volume: &Volume) -> Result<Prepared, Error> {
        let id = &volume.location.id;
        let inline = volume.is_inline();
        let driver = self.driver(&id.driver).await?;
        let publish_context = if inline { Strings::new() } else { self.wait_for_attachment(lease, id).await? };
        let spec = self.driver_spec(&id.driver).await;
        let mode = if inline { VolumeLifecycleMode::Ephemeral } else { VolumeLifecycleMode::Persistent };
        if !spec.volume_lifecycle_modes.contains(&mode) && (inline || !spec.volume_lifecycle_modes.is_empty()) {
            return Err(Error::LifecycleMode { driver: id.driver.clone(), mode: mode.as_str().into() });
        }
        let mut attributes = volume.attributes.clone();
        if spec.pod_info_on_mount == Some(true) {
            let info = [
                ("pod.name", pod.name()),
                ("pod.namespace", pod.namespace()),
                ("pod.uid", pod.uid()),
                ("serviceAccount.name", &pod.spec.service_account_name),
                ("ephemeral", if inline { "true" } else { "false" }),
            ];
            attributes.extend(info.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())));
        }
        let stage_secret = volume.stage_secret.as_ref().filter(|_| driver.can(Capability::StageUnstageVolume));
        let stage_secrets = self.secrets(stage_secret).await?;
        let publish_secrets = self.secrets(volume.publish_secret.as_ref()).await?;
        Ok(Prepared { spec, driver, publish_context, stage_secrets, publish_secrets, attributes })
    }

    pub(super) async fn secrets(&self, reference: Option<&SecretReference>) -> Result<Strings, Error> {
        let Some(SecretReference { namespace, name, .. }) = reference else { return Ok(Strings::new()) };
        if !is_object_name(name) {
            return Err(Error::InvalidName(name.clone()));
        }
        let failed = |source| Error::Secret { namespace: namespace.clone(), name: name.clone(), source };
        let secret = self.client.api::<Secret>().get(namespace, name).await.map_err(failed)?;
        Ok(secret.data.iter().map(|(key, value)| (key.to_string(), String::from_utf8_lossy(value).into())).collect())
    }

    /// Stages the volume if this kubelet has not yet, and publishes it. With `set_group`, the pod's `fsGroup` is applied
    /// as the driver's policy says. The caller lets it finish, so that no reversal overtakes a call.
    pub async fn publish(
        &self,
        lease: &Lease,
        pod: &Pod,
        volume: &Volume,
        prepared: Prepared,
        set_group: bool,
    ) -> Result<Mounted, Error> {
        let Prepared { spec, driver, publish_context, stage_secrets, publish_secrets, attributes } = prepared;
        let location = &volume.location;
        let uid = pod.uid();
        let inline = volume.is_inline();
        let fs_group = ownership::FsGroup::of(pod);
        let staging = (!inline && driver.can(Capability::StageUnstageVolume)).then(|| location.staging_path());
        let mut staged = lease.lock.lock().await;
        let context = self.settle_context(volume, uid, &spec, &mut staged).await?;
        let capability = Some(volume.capability(&driver, fs_group.map(|fs_group| fs_group.id), context.as_deref()));
        if let Some(path) = &staging
            && *staged != staging
        {
            let node = self.node_name.clone();
            let context = context.clone();
            let is_new = self.records(location, move |own| own.record_staging(&node, context.as_deref())).await?;
            let request = api::NodeStageVolumeRequest {
                volume_id: location.id.handle.to_string(),
                publish_context: publish_context.clone(),
                staging_target_path: text(path),
                volume_capability: capability.clone(),
                secrets: stage_secrets,
                volume_context: volume.attributes.clone(),
            };
            self.undo_if_refused(is_new, driver.stage(request).await, location, Location::remove_staging).await?;
            staged.clone_from(&staging);
        }

        let own = location.clone();
        let own_uid = uid.to_owned();
        let node = self.node_name.clone();
        let record = move || own.record_publication(&own_uid, &node, inline, context.as_deref());
        let is_new = for_pod(uid, volume.name(), record).await?;
        let path = location.target_path(uid);
        let request = api::NodePublishVolumeRequest {
            volume_id: location.id.handle.to_string(),
            publish_context,
            staging_target_path: staging.as_deref().map(text).unwrap_or_default(),
            target_path: text(&path),
            volume_capability: capability,
            readonly: volume.read_only,
            secrets: publish_secrets,
            volume_context: attributes,
        };
        let own_uid = uid.to_owned();
        let remove = move |own: &Location| own.remove_publication(&own_uid);
        self.undo_if_refused(is_new, driver.publish(request).await, location, remove).await?;

        // The runtime would create a missing path, and the pod would write to the node's disk.
        let target = path.clone();
        if !self.records(location, move |_| layout::exists(&target)).await? {
            return Err(Error::NotPublished { driver: driver.name, path });
        }
        if location.block {
            let map = location.device_map(uid);
            for_pod(uid, volume.name(), move || map.bind(&path)).await?;
        } else if let Some(fs_group) = fs_group
            && set_group
            && !driver.can(Capability::VolumeMountGroup)
            && volume.takes_fs_group(spec.fs_group_policy.as_ref())
        {
            let what = format!("Setting the ownership of volume {:?}", volume.name());
            let apply = for_pod(uid, volume.name(), move || fs_group.apply(&path));
            let applied = report_if_slow(&self.events, pod, "VolumePermissionChangeInProgress", &what, apply).await;
            applied.map_err(Error::Ownership)?;
        }
        let uid = uid.to_owned();
        let read_only = volume.read_only;
        Ok(self.records(location, move |own| mounted(own, &uid, read_only)).await?)
    }

    /// Removes the record of a first call that the driver has refused. If that fails, the call is reversed later.
    async fn undo_if_refused(
        &self,
        is_first: bool,
        result: Result<(), Error>,
        location: &Location,
        remove: impl Fn(&Location) -> io::Result<()> + Send + 'static,
    ) -> Result<(), Error> {
        if is_first && result.as_ref().is_err_and(|error| error.final_code().is_some()) {
            let _ = self.records(location, remove).await;
        }
        result
    }

    /// The volume, if it is still mounted from before the kubelet's start.
    pub(crate) async fn find_published(&self, volume: &Volume, uid: &str) -> Option<Mounted> {
        let uid = uid.to_owned();
        let read_only = volume.read_only;
        let find = move |own: &Location| {
            let is_recorded = layout::published(&own.root, &uid)?.contains(own);
            (is_recorded && mounter::is_mounted(&own.target_path(&uid))?)
                .then(|| mounted(own, &uid, read_only))
                .transpose()
        };
        self.records(&volume.location, find).await.ok()?
    }

    /// `None` if the driver has no statistics.
    pub async fn usage(&self, volume: &Volume, uid: &str) -> Result<Option<Usage>, Error> {
        let driver = self.driver(volume.driver()).await?;
        if !driver.can(Capability::GetVolumeStats) {
            return Ok(None);
        }
        driver.usage(&volume.location.id.handle, &volume.location.target_path(uid)).await
    }
}

fn mounted(location: &Location, uid: &str, read_only: bool) -> io::Result<Mounted> {
    if location.block {
        return Ok(Mounted { path: location.device_map(uid).link, read_only, ..Mounted::default() });
    }
    let path = location.target_path(uid);
    Ok(Mounted { relabel: !read_only && mounter::has_selinux_labels(&path)?, path, read_only, ..Mounted::default() })
}

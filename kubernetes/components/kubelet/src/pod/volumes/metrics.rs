//! The metrics of one pod's volumes.

use std::{collections::HashMap, time::Instant};

use api_types::{Str, core::Volume};

use crate::{
    metrics::operations::{CountedVolume, OPERATIONS},
    volume::claim::Persistent,
};

/// By the volume's name in the pod.
#[derive(Default)]
pub struct VolumeMetrics(HashMap<Str, CountedVolume>);

impl VolumeMetrics {
    /// Counts a volume that is being set up. The result records how the attempt has ended.
    pub fn set_up(&mut self, volume: &Volume, claim: Option<&Persistent>, began: Instant) -> impl FnOnce(bool) + use<> {
        let plugin = plugin_name(volume, claim);
        if let Some(plugin) = &plugin {
            self.0.entry(volume.name.clone()).or_insert_with(|| CountedVolume::new(plugin));
        }
        move |has_succeeded| {
            if let Some(plugin) = plugin {
                OPERATIONS.storage("volume_mount", &plugin, began, has_succeeded);
            }
        }
    }

    pub fn mounted(&mut self, volume: &Volume) {
        if let Some(counted) = self.0.get_mut(&volume.name) {
            counted.mounted();
        }
    }
}

pub fn csi_plugin_name(driver: &str) -> String {
    format!("kubernetes.io/csi:{driver}")
}

/// Upstream's name of the volume's plugin. A claim has none until it is resolved.
fn plugin_name(volume: &Volume, claim: Option<&Persistent>) -> Option<String> {
    let spec = claim.map(|claim| &claim.spec);
    let bound_csi = spec.and_then(|spec| Some(&spec.csi.as_ref()?.driver));
    if let Some(driver) = bound_csi {
        return Some(csi_plugin_name(driver));
    }
    let bound_flex = spec.and_then(|spec| Some(&spec.flex_volume.as_ref()?.driver));
    if let Some(driver) = bound_flex {
        return Some(format!("flexvolume-{driver}"));
    }
    // The driver of an inline volume is any text that a pod's author chose, so it cannot be a label.
    let plugins = [
        ("csi", volume.csi.is_some()),
        ("flexvolume", volume.flex_volume.is_some()),
        ("configmap", volume.config_map.is_some()),
        ("secret", volume.secret.is_some()),
        ("downward-api", volume.downward_api.is_some()),
        ("projected", volume.projected.is_some()),
        ("empty-dir", volume.empty_dir.is_some()),
        ("local-volume", spec.is_some_and(|spec| spec.local.is_some())),
        ("host-path", volume.host_path.is_some() || spec.is_some_and(|spec| spec.host_path.is_some())),
        ("nfs", volume.nfs.is_some() || spec.is_some_and(|spec| spec.nfs.is_some())),
        ("iscsi", volume.iscsi.is_some() || spec.is_some_and(|spec| spec.iscsi.is_some())),
        ("fc", volume.fc.is_some() || spec.is_some_and(|spec| spec.fc.is_some())),
    ];
    plugins.into_iter().find(|(_, is_used)| *is_used).map(|(name, _)| format!("kubernetes.io/{name}"))
}

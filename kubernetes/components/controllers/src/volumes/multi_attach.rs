//! Finds out whether a CSI volume is attached to another node.
//!
//! The cache may lack an attachment that was just created, and a live list for each attachment would be quadratic. Only
//! this controller attaches volumes, so one live list and the attachments that were planned since then cover all that
//! can exist. The list is repeated when those have grown to an eighth of it, which also forgets the deleted ones.

use std::{collections::HashMap, sync::Arc};

use api_types::{ApiObject, Str, core::PersistentVolume, storage::VolumeAttachment};

use super::attach_detach::{DesiredVolume, attachment_name, unique_name, volume_name};
use crate::runner::{Stop, View};

const LISTED_PER_PLANNED: usize = 8;

#[derive(Default)]
pub struct KnownAttachments {
    /// By the name of the PersistentVolume and by the unique name, because two PersistentVolumes may have one handle.
    by_volume: HashMap<Str, Vec<Known>>,
    /// Those whose handle is not known, for example because their PersistentVolume is gone.
    unidentified: Vec<Known>,
    /// How many more attachments may be planned before the next list.
    remaining: usize,
}

/// An attachment that may exist.
#[derive(Clone)]
struct Known {
    name: Str,
    node: Str,
}

impl KnownAttachments {
    /// An attachment of the volume to another node than this one.
    pub fn elsewhere(
        &mut self,
        volume: &DesiredVolume,
        node: &str,
        view: &View,
    ) -> Result<Option<Arc<VolumeAttachment>>, Stop> {
        // The cache also has the attachments that others have created since the list.
        let cached = view.by_index(attachments_by_volume, &volume.name);
        if let Some(other) = cached.into_iter().find(|other| other.spec.node_name != node) {
            return Ok(Some(other));
        }
        if self.remaining == 0 {
            *self = Self::from_list(&view.list_live("")?, view);
        }
        let has_handle = |known: &&Known| known.name == attachment_name(&volume.driver, &volume.handle, &known.node);
        let identified = [&volume.name, &volume.unique_name].into_iter().filter_map(|name| self.by_volume.get(name));
        let candidates = identified.flatten().chain(self.unidentified.iter().filter(has_handle));
        for known in candidates.filter(|known| known.node != node) {
            if let Some(other) = view.get_live("", &known.name)? {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// Must be called for each attachment before it is created.
    pub fn add_planned(&mut self, name: &str, volume: &DesiredVolume, node: &str) {
        if self.remaining > 0 {
            self.remaining -= 1;
            let known = Known { name: name.into(), node: node.into() };
            self.add(&volume.name, &known);
            self.add(&volume.unique_name, &known);
        }
    }

    fn add(&mut self, volume: &str, known: &Known) {
        self.by_volume.entry(volume.into()).or_default().push(known.clone());
    }

    fn from_list(attachments: &[VolumeAttachment], view: &View) -> Self {
        let mut all = Self { remaining: (attachments.len() / LISTED_PER_PLANNED).max(1), ..Self::default() };
        for attachment in attachments {
            let known = Known { name: attachment.metadata.name.clone(), node: attachment.spec.node_name.clone() };
            all.add(volume_name(attachment), &known);
            let volume = view.get::<PersistentVolume>("", volume_name(attachment));
            let csi = volume.as_ref().and_then(|volume| volume.spec.csi.as_ref());
            match csi.filter(|csi| attachment.name() == attachment_name(&csi.driver, &csi.volume_handle, &known.node)) {
                Some(csi) => all.add(&unique_name(&csi.driver, &csi.volume_handle), &known),
                None => all.unidentified.push(known),
            }
        }
        all
    }
}

#[inline(never)]
fn attachments_by_volume(attachment: &VolumeAttachment) -> Vec<Str> {
    vec![volume_name(attachment).into()]
}

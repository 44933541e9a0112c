//! downwardAPI volumes.

use api_types::core::{DownwardAPIVolumeFile, DownwardAPIVolumeSource, Pod};

use super::{
    Error, Mounted, Request,
    atomic_writer::Payload,
    files::{self, Content, Medium},
    plugin::VolumePlugin,
};
use crate::spec::downward_api::{field, resource};

impl VolumePlugin for DownwardAPIVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let payload = payload(request.pod, &self.items, self.default_mode, request.content)?;
        files::write(request, "downward-api", Medium::Memory, &payload)
    }
}

pub(super) fn payload(
    pod: &Pod,
    items: &[DownwardAPIVolumeFile],
    default_mode: Option<i32>,
    content: &Content,
) -> Result<Payload, Error> {
    let mut payload = Payload::new();
    let mut budget = files::budget();
    for item in items {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(selector), _) => field(pod, &selector.field_path, content.context)?,
            (None, Some(selector)) => resource(pod, None, selector, content.context)?,
            (None, None) => String::new(),
        };
        budget.spend(text.len())?;
        payload.insert(item.path.to_string(), files::file(text.as_bytes(), item.mode.or(default_mode)));
    }
    Ok(payload)
}

//! configMap volumes.

use api_types::core::ConfigMapVolumeSource;

use super::{
    Error, Mounted, Request,
    atomic_writer::Payload,
    files::{self, Content, KeySelection, Medium},
    plugin::VolumePlugin,
};

impl VolumePlugin for ConfigMapVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let selection = KeySelection {
            name: &self.name,
            items: &self.items,
            optional: self.optional == Some(true),
            default_mode: self.default_mode,
        };
        files::write(request, "configmap", Medium::Disk, &payload(&selection, request.content)?)
    }
}

pub(super) fn payload(selection: &KeySelection, content: &Content) -> Result<Payload, Error> {
    let Some(Some(config_map)) = content.sources.config_maps.get(selection.name.as_str()) else {
        return selection.without_object("configmap");
    };
    let text = config_map.data.iter().map(|(key, value)| (key.as_str(), value.as_bytes()));
    let binary = config_map.binary_data.iter().map(|(key, value)| (key.as_str(), &**value));
    selection.payload(&text.chain(binary).collect(), Error::ConfigMapKeyNotFound)
}

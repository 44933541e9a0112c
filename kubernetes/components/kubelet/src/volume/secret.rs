//! secret volumes.

use api_types::core::SecretVolumeSource;

use super::{
    Error, Mounted, Request,
    atomic_writer::Payload,
    files::{self, Content, KeySelection, Medium},
    plugin::VolumePlugin,
};

impl VolumePlugin for SecretVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let selection = KeySelection {
            name: &self.secret_name,
            items: &self.items,
            optional: self.optional == Some(true),
            default_mode: self.default_mode,
        };
        files::write(request, "secret", Medium::Memory, &payload(&selection, request.content)?)
    }
}

pub(super) fn payload(selection: &KeySelection, content: &Content) -> Result<Payload, Error> {
    let Some(Some(secret)) = content.sources.secrets.get(selection.name.as_str()) else {
        return selection.without_object("secret");
    };
    let data = secret.data.iter().map(|(key, value)| (key.as_str(), &**value));
    selection.payload(&data.collect(), Error::SecretKeyNotFound)
}

//! `PodSecurityConfiguration`: the defaults for namespaces without labels, and the exemptions.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::policy::{Policy, level, version};
use crate::admission::error::ConfigError;
use crate::config_file;

#[derive(Default)]
pub struct Settings {
    pub defaults: Policy,
    /// Whether the file sets the default enforce level, even to `privileged`.
    pub has_default_level: bool,
    pub exemptions: Exemptions,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Exemptions {
    usernames: Option<Vec<String>>,
    namespaces: Option<Vec<String>>,
    runtime_classes: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Configuration {
    defaults: BTreeMap<String, String>,
    exemptions: Exemptions,
}

impl Settings {
    pub fn read(text: &[u8]) -> Result<Settings, ConfigError> {
        let versions = ["pod-security.admission.config.k8s.io/v1", "pod-security.admission.config.k8s.io/v1beta1"];
        let written: Configuration = config_file::parse(text, "PodSecurityConfiguration", &versions)?;
        let mut defaults = Policy::default();
        for (key, value) in written.defaults.iter().filter(|(_, value)| !value.is_empty()) {
            let invalid = |detail| ConfigError::InvalidDefault { key: key.clone(), value: value.clone(), detail };
            let of_version = key.strip_suffix("-version");
            let mode = match of_version.unwrap_or(key) {
                "enforce" => &mut defaults.enforce,
                "audit" => &mut defaults.audit,
                "warn" => &mut defaults.warn,
                _ => return Err(ConfigError::UnknownDefault(key.clone())),
            };
            match of_version {
                Some(_) => mode.version = version(value).map_err(invalid)?,
                None => mode.level = level(value).map_err(invalid)?,
            }
        }
        let has_default_level = written.defaults.iter().any(|(key, level)| key == "enforce" && !level.is_empty());
        Ok(Settings { defaults, has_default_level, exemptions: written.exemptions })
    }
}

impl Exemptions {
    /// The reason for an exemption, as the audit annotation spells it. An empty name never matches.
    pub fn reason(&self, namespace: &str, user: &str, runtime_class: &str) -> Option<&'static str> {
        let all = [
            ("namespace", &self.namespaces, namespace),
            ("user", &self.usernames, user),
            ("runtimeClass", &self.runtime_classes, runtime_class),
        ];
        let found =
            all.iter().find(|(_, names, name)| !name.is_empty() && names.iter().flatten().any(|one| one == name));
        found.map(|(reason, ..)| *reason)
    }
}

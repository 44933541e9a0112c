//! The file of `--admission-control-config-file`.

use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

use super::pod_security::Settings;
use crate::config::file;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Configuration {
    plugins: Vec<Plugin>,
}

/// Its settings stand in it, or in a file of their own.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Plugin {
    name: String,
    path: String,
    configuration: Value,
}

/// PodSecurity is the one plugin with settings. Those of others are refused: somebody relies on them.
pub fn read(path: &Path) -> Result<Settings, String> {
    let failed = |why: String| format!("{}: {why}", path.display());
    let versions = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
    let all: Configuration = file::parse(&file::read(path)?, "AdmissionConfiguration", &versions).map_err(failed)?;
    if let Some(other) = all.plugins.iter().find(|plugin| plugin.name != "PodSecurity") {
        return Err(failed(format!("settings of the plugin {:?} are not supported", other.name)));
    }
    let text = match all.plugins.first() {
        Some(plugin) if !plugin.configuration.is_null() => plugin.configuration.to_string().into_bytes(),
        Some(plugin) if !plugin.path.is_empty() => file::read(&path.with_file_name(&plugin.path))?,
        _ => return Ok(Settings::default()),
    };
    Settings::read(&text).map_err(failed)
}

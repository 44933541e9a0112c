//! `AdmissionConfiguration`, the file that `--admission-control-config-file` names.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::Deserialize;
use serde_json::Value;

use super::{
    error::ConfigError,
    manifests::{self, Manifests},
    optional::{EventLimits, ImagePolicy, NodeSelectors},
    pod_security,
    resource_quota::Limited,
    webhooks::Credentials,
};
use crate::{config::Config, config_file, loopback::View};

#[derive(Default)]
pub struct Settings {
    pub pod_security: pod_security::Settings,
    pub events: Option<EventLimits>,
    pub images: Option<ImagePolicy>,
    pub node_selectors: NodeSelectors,
    pub limited: Limited,
    pub mutating: Credentials,
    pub validating: Credentials,
    pub manifests: Manifests,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Configuration {
    plugins: Vec<Plugin>,
}

/// A plugin's configuration, either inline or in a separate file.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Plugin {
    name: String,
    path: String,
    configuration: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct WebhookSettings {
    kube_config_file: PathBuf,
    static_manifests_dir: PathBuf,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct PolicySettings {
    static_manifests_dir: PathBuf,
}

const VERSION: &str = "apiserver.config.k8s.io/v1";

/// Reads the file. Unsupported configuration is an error, because the administrator relies on it being enforced.
pub fn read(path: &Path, config: &Config, view: &Arc<dyn View>) -> Result<Settings, ConfigError> {
    let failed = |error| ConfigError::InFile { path: path.to_owned(), source: Box::new(error) };
    let versions = [VERSION, "apiserver.k8s.io/v1alpha1"];
    let all: Configuration = config_file::parse(&config_file::read(path)?, "AdmissionConfiguration", &versions)
        .map_err(|error| failed(ConfigError::File(error)))?;
    let mut settings = Settings::default();
    for plugin in all.plugins {
        let text = match plugin.configuration {
            Value::Null if plugin.path.is_empty() => continue,
            Value::Null => config_file::read(&path.with_file_name(&plugin.path))?,
            given => given.to_string().into_bytes(),
        };
        settings
            .configure(&plugin.name, &text, config, view)
            .map_err(|error| failed(ConfigError::InPlugin { name: plugin.name, source: Box::new(error) }))?;
    }
    Ok(settings)
}

impl Settings {
    fn configure(
        &mut self,
        plugin: &str,
        text: &[u8],
        config: &Config,
        view: &Arc<dyn View>,
    ) -> Result<(), ConfigError> {
        let allows_manifests = config.has_feature(manifests::GATE);
        match plugin {
            "EventRateLimit" => self.events = Some(EventLimits::read(text)?),
            "ImagePolicyWebhook" => self.images = Some(ImagePolicy::read(text, view)?),
            "MutatingAdmissionPolicy" | "ValidatingAdmissionPolicy" => {
                let settings: PolicySettings = config_file::parse(text, &format!("{plugin}Configuration"), &[VERSION])?;
                self.manifests.open(plugin, &settings.static_manifests_dir, allows_manifests)?;
            }
            "MutatingAdmissionWebhook" | "ValidatingAdmissionWebhook" => {
                let settings: WebhookSettings = config_file::parse(text, "WebhookAdmissionConfiguration", &[VERSION])?;
                let credentials =
                    if plugin.starts_with("Mutating") { &mut self.mutating } else { &mut self.validating };
                *credentials = Credentials::read(&settings.kube_config_file)?;
                self.manifests.open(plugin, &settings.static_manifests_dir, allows_manifests)?;
            }
            "PodNodeSelector" => self.node_selectors = NodeSelectors::read(text)?,
            "PodSecurity" => self.pod_security = pod_security::Settings::read(text)?,
            "ResourceQuota" => self.limited = Limited::read(text)?,
            _ => return Err(ConfigError::NotConfigurable),
        }
        Ok(())
    }
}

//! What device plugins and resource drivers add to a container.

use std::collections::BTreeMap;

use crate::runtime::cri;

#[derive(Debug, Default, PartialEq)]
pub struct ContainerEdits {
    /// The container's own variables take precedence over these.
    pub envs: BTreeMap<String, String>,
    pub mounts: Vec<cri::Mount>,
    pub devices: Vec<cri::Device>,
    pub annotations: BTreeMap<String, String>,
    /// Fully qualified names, such as `vendor.example/gpu=0`.
    pub cdi_devices: Vec<String>,
    /// Variables from CDI specs. They replace the container's own, as they do when the runtime applies them.
    pub cdi_envs: BTreeMap<String, String>,
}

impl ContainerEdits {
    /// Must come before the container's command is expanded, which may refer to these variables.
    pub(crate) fn add_variables(&self, variables: &mut BTreeMap<String, String>) {
        for (name, value) in &self.envs {
            variables.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }

    /// Adds everything but [`Self::envs`]. Of two entries for one path or key, the one that is already there stays.
    pub fn apply(self, config: &mut cri::ContainerConfig) {
        for mount in self.mounts {
            if !config.mounts.iter().any(|other| other.container_path == mount.container_path) {
                config.mounts.push(mount);
            }
        }
        for device in self.devices {
            if !config.devices.iter().any(|other| other.container_path == device.container_path) {
                config.devices.push(device);
            }
        }
        for (key, value) in self.annotations {
            config.annotations.entry(key).or_insert(value);
        }
        for name in self.cdi_devices {
            if !config.cdi_devices.iter().any(|other| other.name == name) {
                config.cdi_devices.push(cri::CdiDevice { name });
            }
        }
        config.envs.retain(|variable| !self.cdi_envs.contains_key(&variable.key));
        config.envs.extend(self.cdi_envs.into_iter().map(|(key, value)| cri::KeyValue { key, value: value.into() }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_replaces_nothing_of_the_container() {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let mount = |path: &str, host: &str| cri::Mount {
            container_path: path.into(),
            host_path: host.into(),
            ..Default::default()
        };
        let edits = ContainerEdits {
            envs: [pair("A", "plugin"), pair("B", "plugin")].into(),
            mounts: vec![mount("/data", "/plugin"), mount("/lib", "/plugin")],
            annotations: [pair("io.kubernetes.container.hash", "plugin")].into(),
            cdi_devices: vec!["a/b=0".into(), "a/b=0".into()],
            ..ContainerEdits::default()
        };
        let mut variables = [pair("A", "own")].into();
        edits.add_variables(&mut variables);
        assert_eq!(variables, [pair("A", "own"), pair("B", "plugin")].into());

        let mut config = cri::ContainerConfig {
            mounts: vec![mount("/data", "/own")],
            annotations: [pair("io.kubernetes.container.hash", "own")].into(),
            ..Default::default()
        };
        edits.apply(&mut config);
        assert_eq!(config.mounts, [mount("/data", "/own"), mount("/lib", "/plugin")]);
        assert_eq!(config.annotations["io.kubernetes.container.hash"], "own");
        assert_eq!(config.cdi_devices.len(), 1);
    }
}

//! The runtime's own configuration, which the kubelet and the pod network have to match.

use std::{collections::HashMap, path::PathBuf, time::Duration};

use ::host::failures::Tracker;
use schema::{Object, ObjectExt};
use tonic::{Code, Status};
use tracing::warn;

use super::{Runtime, cri, crio, with_default_timeout};
use crate::Error;

const RETRY: Duration = Duration::from_millis(100);
/// Attempts before the wait for the runtime is logged.
const QUIET_ATTEMPTS: u32 = 20;

/// What a container runtime reports of its configuration. A field is empty if the runtime does not report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuntimeSettings {
    /// Where it reads CNI configuration files.
    pub cni_conf_dir: Option<PathBuf>,
    /// Where it looks for CNI plugins, in order.
    pub cni_bin_dirs: Vec<PathBuf>,
    /// Whether it uses the systemd cgroup driver.
    pub systemd_cgroups: Option<bool>,
}

/// Reads the settings of the runtime at `endpoint`. Waits without limit for one that is not up yet.
pub async fn runtime_settings(endpoint: &str) -> Result<RuntimeSettings, Error> {
    let runtime = Runtime::new(endpoint)
        .map_err(|error| Error::Runtime { endpoint: endpoint.to_owned(), error: error.to_string() })?;
    let (version, settings) = runtime.wait_until_up(endpoint).await?;
    Ok(if version.runtime_name == crio::NAME { crio::with_cni_directories(settings, endpoint).await } else { settings })
}

impl Runtime {
    /// Waits for the runtime, which may start at the same time as the kubelet.
    pub(crate) async fn wait_until_up(&self, endpoint: &str) -> Result<(cri::VersionResponse, RuntimeSettings), Error> {
        let mut attempts = 0_u32;
        let tracker = Tracker::new("container runtime");
        loop {
            match async { Ok::<_, Status>((self.version().await?, self.settings().await?)) }.await {
                Ok(found) => return Ok(found),
                // containerd registers its services before it listens, so waiting would not help.
                Err(status) if status.code() == Code::Unimplemented => {
                    return Err(Error::CriUnavailable { endpoint: endpoint.to_owned() });
                }
                Err(status) if attempts == QUIET_ATTEMPTS => {
                    warn!(endpoint, error = status.message(), "waiting for the container runtime");
                    tracker.failed(format!("{endpoint} does not answer: {}", status.message()));
                }
                Err(_) => {}
            }
            attempts = attempts.saturating_add(1);
            tokio::time::sleep(RETRY).await;
        }
    }

    pub async fn settings(&self) -> Result<RuntimeSettings, Status> {
        let status = self.runtime.clone().status(with_default_timeout(cri::StatusRequest { verbose: true })).await?;
        let settings = from_containerd(&status.into_inner().info);
        Ok(RuntimeSettings { systemd_cgroups: self.systemd_cgroups().await?.or(settings.systemd_cgroups), ..settings })
    }

    /// containerd's `restrict_oom_score_adj`. Other runtimes do not report it.
    pub async fn restricts_oom_scores(&self) -> Result<Option<bool>, Status> {
        let status = self.runtime.clone().status(with_default_timeout(cri::StatusRequest { verbose: true })).await?;
        let config = status.into_inner().info.get("config").and_then(|text| serde_json::from_str::<Object>(text).ok());
        Ok(config.and_then(|config| config["restrictOOMScoreAdj"].as_bool()))
    }

    /// Whether the runtime injects CDI devices. One that does not ignores them without an error.
    pub(crate) async fn has_cdi(&self) -> Result<bool, Status> {
        let status = self.runtime.clone().status(with_default_timeout(cri::StatusRequest { verbose: true })).await?;
        Ok(has_cdi(&self.version().await?, &status.into_inner().info))
    }
}

/// containerd puts its CRI plugin's configuration into the verbose status, as JSON.
fn from_containerd(info: &HashMap<String, String>) -> RuntimeSettings {
    let config: Object = info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let path = |value: &Object| value.as_str().filter(|text| !text.is_empty()).map(PathBuf::from);
    // `binDirs` replaced `binDir` in 2.1.
    let mut cni_bin_dirs: Vec<PathBuf> = config.items("/cni/binDirs").iter().filter_map(path).collect();
    if cni_bin_dirs.is_empty() {
        cni_bin_dirs.extend(path(&config["cni"]["binDir"]));
    }
    RuntimeSettings { cni_conf_dir: path(&config["cni"]["confDir"]), cni_bin_dirs, systemd_cgroups: driver(&config) }
}

/// containerd 1.6 has no CDI, 1.7 has a switch for it, and later versions have it on. So has CRI-O.
fn has_cdi(version: &cri::VersionResponse, info: &HashMap<String, String>) -> bool {
    let config: Object = info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let is_old =
        version.runtime_name == "containerd" && version.runtime_version.trim_start_matches('v').starts_with("1.");
    config["enableCDI"].as_bool().unwrap_or(!is_old)
}

/// The driver of the default handler, or else of the first that has one: Kata and gVisor do not.
fn driver(config: &Object) -> Option<bool> {
    let handlers = config["containerd"]["runtimes"].as_object()?;
    let default = handlers.get(config.text("/containerd/defaultRuntimeName"));
    default.into_iter().chain(handlers.values()).find_map(|handler| match handler.text("/runtimeType") {
        "io.containerd.runtime.v1.linux" => Some(config.flag("/systemdCgroup")),
        "io.containerd.runc.v1" | "io.containerd.runc.v2" => {
            // The keys are spelled as in the TOML file, whose reader ignores case.
            let mut options = handler["options"].as_object().into_iter().flatten();
            Some(options.any(|(key, value)| key.eq_ignore_ascii_case("SystemdCgroup") && value == true))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(config: &Object) -> RuntimeSettings {
        from_containerd(&HashMap::from([("config".to_owned(), config.to_string())]))
    }

    #[test]
    fn cni_directories_of_each_containerd_version() {
        let old = read(&json!({"cni": {"binDir": "/usr/lib/cni", "confDir": "/etc/cni/net.d"}}));
        assert_eq!((old.cni_bin_dirs, old.cni_conf_dir), (vec!["/usr/lib/cni".into()], Some("/etc/cni/net.d".into())));
        let new = read(&json!({"cni": {"binDir": "", "binDirs": ["/a", "/b"], "confDir": ""}}));
        assert_eq!((new.cni_bin_dirs, new.cni_conf_dir), (vec!["/a".into(), "/b".into()], None));
        assert_eq!(from_containerd(&HashMap::new()), RuntimeSettings::default());
    }

    #[test]
    fn cdi_of_each_runtime() {
        for (name, version, config, expected) in [
            ("containerd", "1.6.20~ds1", json!({}), false),
            ("containerd", "v1.7.24", json!({"enableCDI": false}), false),
            ("containerd", "v1.7.24", json!({"enableCDI": true}), true),
            ("containerd", "v2.2.0", json!({"enableCDI": null}), true),
            ("cri-o", "1.36.0", json!({}), true),
        ] {
            let version = cri::VersionResponse {
                runtime_name: name.into(),
                runtime_version: version.into(),
                ..Default::default()
            };
            assert_eq!(has_cdi(&version, &[("config".to_owned(), config.to_string())].into()), expected, "{version:?}");
        }
    }

    #[test]
    fn cgroup_driver_of_the_default_handler() {
        let runc = |options| json!({"runtimeType": "io.containerd.runc.v2", "options": options});
        let runtimes = json!({
            "a": runc(json!({"SystemdCgroup": true})),
            "b": runc(json!(null)),
            "c": runc(json!({"systemdcgroup": true})),
            "d": runc(json!({"SystemdCgroup": false})),
            "kata": {"runtimeType": "io.containerd.kata.v2"},
        });
        for (default, systemd) in [("a", true), ("b", false), ("c", true), ("d", false), ("kata", true)] {
            let config = json!({"containerd": {"defaultRuntimeName": default, "runtimes": runtimes}});
            assert_eq!(read(&config).systemd_cgroups, Some(systemd), "{default}");
        }
    }
}

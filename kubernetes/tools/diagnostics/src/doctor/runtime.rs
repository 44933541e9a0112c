//! The container runtime and its CNI plugins.

use std::path::{Path, PathBuf};

use cluster_config::{
    built_ins::BuiltIn,
    options::{CONTAINERD_SOCKET, NodeOptions},
    preflight,
};
use host::files;
use kubelet::{RuntimeSettings, inspect::RuntimeReport};
use network::{PodNetwork, inspect};
use node_agent::containerd::{
    hosts::{CONFIG, dump, table, value},
    oom_scores,
};
use rustix::fs::{Access, access};
use tokio::time::timeout;

use super::{ANSWER_TIMEOUT, Outcome, containerd_config, setup::Setup, wait};
use crate::findings::Finding;

pub enum Runtime {
    Running(RuntimeReport),
    /// It answers or is configured, but without CRI.
    WithoutCri,
    /// It does not answer. For containerd, `configured` has what its configuration says.
    Away {
        cause: String,
        configured: Option<anyhow::Result<RuntimeSettings>>,
    },
}

impl Runtime {
    pub async fn read(options: &NodeOptions) -> Self {
        let endpoint = options.runtime_endpoint();
        let cause = match timeout(ANSWER_TIMEOUT, kubelet::inspect::runtime(&endpoint)).await {
            Ok(Ok(report)) => return Self::Running(report),
            Ok(Err(kubelet::Error::CriUnavailable { .. })) => return Self::WithoutCri,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("container runtime {endpoint}: no answer within {ANSWER_TIMEOUT:?}"),
        };
        match options.container_runtime_endpoint.is_none().then(dump) {
            Some(Ok(text)) if disables_cri(&text) => Self::WithoutCri,
            dumped => Self::Away { cause, configured: dumped.map(|text| Ok(configured(&text?))) },
        }
    }

    pub fn settings(&self) -> Option<&RuntimeSettings> {
        match self {
            Self::Running(report) => Some(&report.settings),
            Self::Away { configured, .. } => configured.as_ref()?.as_ref().ok(),
            Self::WithoutCri => None,
        }
    }

    pub fn is_crio(&self) -> bool {
        matches!(self, Self::Running(report) if report.is_crio())
    }

    /// The pod network with this runtime's CNI directories.
    fn pod_network(&self) -> Option<PodNetwork> {
        let settings = self.settings()?;
        let mut network = PodNetwork::new(Vec::new());
        network.conf_dir = settings.cni_conf_dir.clone().unwrap_or(network.conf_dir);
        if !settings.cni_bin_dirs.is_empty() {
            network.plugin_dirs.clone_from(&settings.cni_bin_dirs);
        }
        Some(network)
    }

    pub fn has_foreign_network(&self) -> bool {
        self.pod_network().is_some_and(|network| inspect::cni(&network).is_ok_and(|cni| cni.foreign.is_some()))
    }
}

/// The strings in a TOML value, which may be a list.
fn strings(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(|item| item.trim_matches(['[', ']', '"', '\'', ' '])).filter(|item| !item.is_empty())
}

fn disables_cri(dump: &str) -> bool {
    let mut disabled = value(dump.lines(), "disabled_plugins").into_iter().flat_map(strings);
    disabled.any(|plugin| plugin.split('.').any(|part| part == "cri"))
}

fn configured(dump: &str) -> RuntimeSettings {
    let of_table = |end: &str, key: &str| {
        let lines = dump.lines().skip_while(|line| !table(line).is_some_and(|name| name.ends_with(end)));
        value(lines.skip(1), key)
    };
    let paths = |key: &str| of_table(".cni", key).into_iter().flat_map(strings).map(PathBuf::from);
    RuntimeSettings {
        cni_conf_dir: paths("conf_dir").next(),
        cni_bin_dirs: paths("bin_dirs").chain(paths("bin_dir")).collect(),
        systemd_cgroups: of_table(".runc.options", "SystemdCgroup").map(|text| text == "true"),
    }
}

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let mut findings = Vec::new();
    if let Err(error) = preflight::programs(&setup.options.node) {
        findings.push(Finding::error(error.to_string(), "install that package"));
    }
    let unit = if setup.options.node.runtime_endpoint().contains("crio") { "crio" } else { "containerd" };
    let see_log =
        format!("start it; `journalctl -u {unit}` shows why it fails. Or correct --container-runtime-endpoint");
    let config = files::read_if_exists(Path::new(CONFIG))?;
    let summary = match &setup.runtime {
        Runtime::Running(report) => {
            findings.extend(report.not_ready.as_ref().map(|cause| Finding::error(cause, see_log)));
            format!("{} {}", report.name, report.version)
        }
        Runtime::WithoutCri => {
            findings.push(without_cri(config.as_deref()));
            "no CRI".into()
        }
        Runtime::Away { configured: Some(Ok(_)), .. } if setup.process.is_none() => {
            "containerd is not running; rudder starts it".into()
        }
        Runtime::Away { configured: Some(Err(error)), .. } => {
            let unreadable = Finding::error(format!("{error:#}"), format!("install containerd, or correct {CONFIG}"));
            findings.extend(findings.is_empty().then_some(unreadable));
            "not running".into()
        }
        Runtime::Away { cause, .. } => {
            findings.push(Finding::error(cause, see_log));
            "not running".into()
        }
    };
    if are_oom_scores_refused(setup)? {
        // A containerd with another socket has another file.
        let is_systems = setup.options.node.runtime_endpoint().ends_with(CONTAINERD_SOCKET);
        let edit = format!("set {} = true for containerd's CRI plugin", oom_scores::SETTING);
        findings.push(match is_systems {
            true => containerd_config::finding(
                oom_scores::PROBLEM,
                &edit,
                containerd_config::turn_on(oom_scores::SETTING, &dump()?, config.as_deref()),
            ),
            false => Finding::error(oom_scores::PROBLEM, format!("{edit}, and restart containerd")),
        });
    }
    Ok(Outcome::new(summary, findings))
}

fn without_cri(config: Option<&str>) -> Finding {
    let commands = containerd_config::enable_cri(config.unwrap_or_default());
    let edit = match commands.is_empty() {
        true => "correct what `ctr plugins ls` shows for cri, which needs containerd 1.6 or newer".to_owned(),
        false => format!("remove \"cri\" from disabled_plugins in {CONFIG}"),
    };
    let message = "the container runtime does not serve CRI v1, as with the configuration of Docker's containerd.io";
    containerd_config::finding(message, &edit, commands)
}

/// A containerd that does not run yet will have the privileges of this process.
fn are_oom_scores_refused(setup: &Setup) -> anyhow::Result<bool> {
    Ok(match &setup.runtime {
        Runtime::Running(_) => wait(oom_scores::are_refused(&setup.options.node.runtime_endpoint()))?,
        Runtime::Away { configured: Some(Ok(_)), .. } if oom_scores::cannot_be_lowered_by("self") => {
            !dump()?.lines().any(|line| value([line].into_iter(), oom_scores::SETTING) == Some("true"))
        }
        _ => false,
    })
}

/// Whether links can be made in this directory, which may not exist yet.
fn is_writable(directory: &Path) -> bool {
    directory.ancestors().find(|path| path.exists()).is_some_and(|path| access(path, Access::WRITE_OK).is_ok())
}

/// `rudder` links the plugins that are installed elsewhere into the runtime's first directory.
fn missing_plugins(network: &PodNetwork, missing: &[&str], directories: &str) -> Option<Finding> {
    let message = format!("the runtime finds no CNI plugins {} in {directories}", missing.join(", "));
    if missing.iter().any(|plugin| inspect::installed_plugin(plugin).is_none()) {
        return Some(Finding::error(message, "install the package containernetworking-plugins, on SUSE cni-plugins"));
    }
    let directory = network.plugin_dirs.first().filter(|directory| !is_writable(directory))?;
    Some(Finding::error(message, format!("make {} writable, so that rudder can link them", directory.display())))
}

pub fn check_cni(setup: &Setup) -> anyhow::Result<Outcome> {
    let Some(network) = setup.runtime.pod_network() else {
        return Ok(Outcome::skipped("the runtime's CNI directories are not known"));
    };
    let cni = inspect::cni(&network)?;
    let directories: Vec<String> = network.plugin_dirs.iter().map(|path| path.display().to_string()).collect();
    let directories = directories.join(", ");
    let finding = match (&cni.foreign, setup.runs(BuiltIn::PodNetwork)) {
        (Some(file), false) => return Ok(Outcome::new(file.display().to_string(), Vec::new())),
        (None, false) => Some(Finding::warning(
            format!("pod-network is disabled, and {} has no other network, so pods wait", network.conf_dir.display()),
            "install a pod network",
        )),
        (Some(file), true) => Some(Finding::warning(
            format!("{} configures another pod network, so the built-in one is off", file.display()),
            "if it is left over, remove the file and restart rudder. If it is meant, use --disable pod-network",
        )),
        (None, true) if cni.missing_plugins.is_empty() => inspect::missing_chained_plugin(&network)?.map(|plugin| {
            Finding::warning(
                format!("the pod network's chained CNI plugin {plugin} is not in {directories}, so new pods wait"),
                "install it there: a service mesh's chart has a value for the directory of CNI binaries",
            )
        }),
        (None, true) => missing_plugins(&network, &cni.missing_plugins, &directories),
    };
    Ok(Outcome::new(format!("plugins in {directories}"), Vec::from_iter(finding)))
}

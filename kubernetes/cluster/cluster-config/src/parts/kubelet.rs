//! The kubelet's settings. `--kubelet-arg` overrides `--kubelet-config`, which overrides Rudder's defaults.

use anyhow::{Context as _, anyhow, bail, ensure};
use flags::Flags;
use schema::LabelSelector;
use serde_json::{Value, json};

use super::{
    arguments::{self, BadSetting, Part},
    feature_gates,
};
use crate::{
    mistakes::Mistakes,
    options::NodeOptions,
    yaml::{self, Node},
};

/// Rudder's defaults for kubelet flags. Upstream's do not suit a machine that also does other work.
const DEFAULTS: [&str; 5] = [
    // This is kubeadm's directory for static pods.
    "--pod-manifest-path=/etc/kubernetes/manifests",
    // Pods are evicted when a disk is 95 % full. At 85 %, a large disk still has much free space.
    "--eviction-hard=memory.available<100Mi,nodefs.available<5%,nodefs.inodesFree<5%,imagefs.available<5%",
    // Image garbage collection starts a little before eviction.
    "--image-gc-high-threshold=92",
    "--image-gc-low-threshold=88",
    // The machine keeps its swap; containers get none.
    "--fail-swap-on=false",
];

const KUBELET: Part = Part {
    key: "kubelet-arg",
    owned: &[
        "bootstrap-kubeconfig",
        "cert-dir",
        "client-ca-file",
        "cluster-dns",
        "cluster-domain",
        "config",
        "config-dir",
        "container-runtime-endpoint",
        "hostname-override",
        "kubeconfig",
        "node-ip",
        "rotate-server-certificates",
        "tls-cert-file",
        "tls-private-key-file",
    ],
};

/// The kubelet's settings, without its credentials. `fixed` has the flags that Rudder sets.
pub fn kubelet_options(options: &NodeOptions, mut fixed: Vec<String>) -> anyhow::Result<kubelet::Options> {
    let settings = &options.parts;
    let mut fields = Vec::new();
    if let Some(document) = &settings.kubelet_config {
        collect(&document.0, "", &mut fields)?;
    }
    let mut base = checked_config(&fields)?;
    base.flags.append(&mut fixed);
    base.flags.push(format!("--container-runtime-endpoint={}", options.runtime_endpoint()));
    base.flags.extend(settings.cloud.is_external().then(|| "--cloud-provider=external".into()));
    let gates = feature_gates::read(&settings.feature_gates)?;
    let unimplemented: Vec<String> = gates.iter().filter_map(|gate| feature_gates::warning(gate)).collect();
    let gates = gates.iter().filter_map(|gate| gate.split_once('='));
    gates.for_each(|(name, value)| base.config["featureGates"][name] = (value == "true").into());
    let mut kubelet = KUBELET.read(&kubelet::FLAG_DECLARATIONS, &base.flags, &options.kubelet_arg, |flags| {
        Ok(kubelet::Options::from_config(&base.config, flags)?)
    })?;
    // A gate that is meant for another part is no reason for a warning.
    let is_about_gate = |warning: &str| settings.feature_gates.iter().any(|gate| warning.starts_with(gate.as_str()));
    kubelet.warnings.retain(|warning| !is_about_gate(warning));
    kubelet.warnings.extend(unimplemented);
    for label in settings.node_label.iter().filter(|label| !label.is_empty()) {
        kubelet.node_labels.extend(registration("node-label", "node-labels", label, label)?.node_labels);
    }
    for taint in settings.node_taint.iter().filter(|taint| !taint.is_empty()) {
        let pair = taint.rsplit_once(':').map_or(taint.as_str(), |(pair, _)| pair);
        kubelet.node_taints.extend(registration("node-taint", "register-with-taints", taint, pair)?.node_taints);
    }
    Ok(kubelet)
}

/// Parses one label or taint. The API server would refuse the whole Node for an invalid `pair` of key and value.
fn registration(key: &'static str, flag: &str, item: &str, pair: &str) -> Result<kubelet::Options, BadSetting> {
    let parse = || {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./".contains(letter);
        ensure!(name.chars().chain(value.chars()).all(is_plain), "only letters, digits and -_./ are allowed");
        LabelSelector::parse(&format!("{name}={value}"))?;
        anyhow::Ok(kubelet::Options::from_flags(&Flags::read(&kubelet::FLAGS, [format!("--{flag}={item}")])?)?)
    };
    parse().map_err(|error| BadSetting::new(key, item, error))
}

/// Collects the fields of `--kubelet-config` under their paths, and refuses unknown ones and those that Rudder sets.
fn collect<'a>(node: &'a Node, parent: &str, fields: &mut Vec<(String, &'a Node)>) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for (key, node) in node.entries("kubelet-config")? {
        let path = format!("{parent}{key}");
        match kubelet::config_fields().find(|(field, _)| *field == path) {
            Some((_, Some(flag))) if KUBELET.owns(flag) => {
                errors.push(anyhow!("{}: kubelet-config {path}: Rudder sets this itself", node.place));
            }
            Some(_) => fields.push((path, node)),
            None if path == "kind" || path == "apiVersion" => {}
            None if kubelet::config_fields().any(|(field, _)| field.starts_with(&format!("{path}."))) => {
                errors.extend(collect(node, &format!("{path}."), fields).err());
            }
            None => {
                let siblings = kubelet::config_fields().filter_map(|(field, _)| field.strip_prefix(parent));
                let siblings = siblings.filter_map(|rest| rest.split('.').next());
                errors.push(anyhow!("{}: kubelet-config: {}", node.place, yaml::unknown("field", key, siblings)));
            }
        }
    }
    Mistakes::check(errors)
}

/// A `KubeletConfiguration`, and the default flags for the fields that it does not set.
struct Base {
    config: Value,
    flags: Vec<String>,
}

impl Base {
    fn of<'a>(fields: impl Iterator<Item = &'a (String, &'a Node)>) -> Self {
        let mut base = Self { config: json!({}), flags: DEFAULTS.map(str::to_owned).into() };
        for (path, node) in fields.filter(|(_, node)| !node.is_null()) {
            *path.split('.').fold(&mut base.config, |parent, key| &mut parent[key]) = node.to_json();
            let flag = kubelet::config_fields().find(|(field, _)| field == path).and_then(|(_, flag)| flag);
            base.flags.retain(|default| Some(&*arguments::name(default)) != flag);
        }
        base
    }

    fn error(&self) -> Option<String> {
        let flags = Flags::read(&kubelet::FLAGS, self.flags.clone()).expect("Rudder's defaults are kubelet flags");
        kubelet::Options::from_config(&self.config, &flags).err().map(|error| error.to_string())
    }
}

/// An error is reported at the field without which it does not occur.
fn checked_config(fields: &[(String, &Node)]) -> anyhow::Result<Base> {
    let base = Base::of(fields.iter());
    let Some(error) = base.error() else { return Ok(base) };
    let without = |path: &str| Base::of(fields.iter().filter(|(other, _)| other != path));
    let culprit = fields.iter().find(|(path, _)| without(path).error().as_ref() != Some(&error));
    let (_, node) = culprit.with_context(|| format!("--kubelet-config: {error}"))?;
    bail!("{}: kubelet-config: {error}", node.place)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ClusterOptions;

    fn with(argument: &str) -> anyhow::Result<kubelet::Options> {
        kubelet_options(&ClusterOptions::parse(["--kubelet-arg", argument]).unwrap().node, Vec::new())
    }

    #[test]
    fn kubelet_flags_are_applied_or_refused_by_name() {
        let options = with("max-pods=250 --pod-manifest-path=/srv/pods").unwrap();
        assert_eq!((options.max_pods, options.manifest_dir), (250, Some("/srv/pods".into())));
        for (bad, named) in [("node_ip=10.0.0.1", "node-ip"), ("max-pod=1", "max-pod"), ("root-dir", "root-dir")] {
            let error = format!("{:#}", with(bad).unwrap_err());
            assert!(error.starts_with("--kubelet-arg") && error.contains(named), "{error}");
        }
    }
}

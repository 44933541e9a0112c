//! The container runtime's directory of CNI configurations, and our file in it.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use ipnet::IpNet;
use schema::ObjectExt;
use serde_json::{Value, json};

use super::{BRIDGE, NAME, PodNetwork};
use crate::{Error, error::join_paths, kernel::Family};

const FILE: &str = "10-rudder.conflist";
/// The runtime uses the first file by name. Ours has this name where an unused file would come before it.
const FIRST_FILE: &str = "00-0-rudder.conflist";
pub const FILES: [&str; 2] = [FILE, FIRST_FILE];
/// Container tools install these configurations for themselves. A cluster's pods do not use them.
const OTHER_TOOLS: [&str; 4] = ["podman", "crio", "nerdctl", "loopback"];
const OWN_PLUGINS: [&str; 4] = ["bridge", "ptp", "portmap", "bandwidth"];

/// The result of scanning the directory for other programs' configurations.
#[derive(Debug, PartialEq, Eq)]
pub struct Directory {
    /// Another pod network that the runtime can use.
    pub foreign: Option<PathBuf>,
    /// The name under which the runtime picks our file.
    pub file: &'static str,
    pub warnings: Vec<String>,
}

/// The names of the configuration files, in the order in which the runtime considers them.
fn file_names(network: &PodNetwork) -> Result<Vec<String>, Error> {
    let at = |source| Error::File { path: network.conf_dir.clone(), source };
    let mut names = Vec::new();
    match fs::read_dir(&network.conf_dir) {
        Ok(entries) => {
            for entry in entries {
                names.push(entry.map_err(at)?.file_name().to_string_lossy().into_owned());
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(at(error)),
    }
    names.retain(|name| matches!(name.rsplit_once('.'), Some((_, "conf" | "conflist" | "json"))));
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    Ok(names)
}

pub fn scan(network: &PodNetwork) -> Result<Directory, Error> {
    let mut directory = Directory { foreign: None, file: FILE, warnings: Vec::new() };
    for name in file_names(network)?.into_iter().filter(|name| !FILES.contains(&name.as_str())) {
        let path = network.conf_dir.join(&name);
        if !OTHER_TOOLS.iter().any(|tool| name.contains(tool)) {
            match is_other_network(&path, network) {
                Ok(false) => continue,
                Ok(true) => {
                    directory.warnings.push(format!(
                        "{} configures another pod network, so the built-in one is off; if it is left over from an \
                         earlier installation, remove the file and restart Rudder",
                        path.display()
                    ));
                    directory.foreign = Some(path);
                    break;
                }
                Err(error) => {
                    directory.warnings.push(format!("ignoring the CNI configuration {}: {error}", path.display()))
                }
            }
        }
        if name.as_str() < FILE {
            directory.file = FIRST_FILE;
        }
    }
    Ok(directory)
}

/// The reason why the runtime cannot use a configuration file. The caller's warning names the file.
#[derive(Debug, thiserror::Error)]
enum UnusableConfiguration {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Parse(#[from] serde_json::Error),
    #[error("it names no plugin")]
    NoPlugin,
    #[error("its plugin {plugin} is not in {}", join_paths(directories))]
    MissingPlugin { plugin: String, directories: Vec<PathBuf> },
}

/// Fails for a configuration that the runtime cannot use.
fn is_other_network(path: &Path, network: &PodNetwork) -> Result<bool, UnusableConfiguration> {
    let configuration = read(path)?;
    let first = configuration.items("/plugins").first().unwrap_or(&configuration);
    match first.text("/type") {
        "" => Err(UnusableConfiguration::NoPlugin),
        // A service mesh may append its plugin to a copy of our file.
        "bridge" | "ptp" if configuration["name"] == NAME => Ok(false),
        // Multus is not a network itself: it delegates to the next configuration.
        plugin if has_plugin(network, plugin) => Ok(!plugin.starts_with("multus")),
        plugin => Err(UnusableConfiguration::MissingPlugin {
            plugin: plugin.into(),
            directories: network.plugin_dirs.clone(),
        }),
    }
}

fn read(path: &Path) -> Result<Value, UnusableConfiguration> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

pub fn has_plugin(network: &PodNetwork, name: &str) -> bool {
    network.plugin_dirs.iter().any(|dir| dir.join(name).exists())
}

pub fn missing_plugins(network: &PodNetwork, bridged: bool) -> Vec<&'static str> {
    let needed = [if bridged { "bridge" } else { "ptp" }, "host-local", "portmap", "loopback"];
    needed.into_iter().filter(|plugin| !has_plugin(network, plugin)).collect()
}

/// A plugin that the built-in network's configuration names, and that the runtime would not find. Service meshes append
/// theirs to our file, or to a copy that comes before it.
pub fn missing_chained_plugin(network: &PodNetwork) -> Result<Option<String>, Error> {
    // `scan` warns of files that cannot be read.
    let mut all = file_names(network)?.into_iter().filter_map(|name| read(&network.conf_dir.join(name)).ok());
    let Some(own) = all.find(|configuration| configuration["name"] == NAME) else { return Ok(None) };
    let mut plugins = own.items("/plugins").iter().map(|plugin| plugin.text("/type"));
    Ok(plugins.find(|plugin| !has_plugin(network, plugin)).map(str::to_owned))
}

/// Without iptables, newer versions of portmap use nftables, and refuse conditions in iptables' syntax.
fn has_iptables() -> bool {
    std::env::var_os("PATH").is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join("iptables").exists()))
}

/// Returns our configuration. Fails if a plugin is missing, since the node would then be Ready and start no pod.
pub fn conflist(network: &PodNetwork, service_ranges: &[IpNet], bridged: bool) -> Result<Value, Error> {
    let missing = missing_plugins(network, bridged);
    if !missing.is_empty() {
        return Err(Error::MissingPlugins { plugins: missing, directories: network.plugin_dirs.clone() });
    }
    let ranges: Vec<Value> =
        network.ranges.iter().map(|range| json!([{"subnet": range.trunc().to_string()}])).collect();
    let default_route = |range: &IpNet| json!({"dst": if range.addr().is_ipv4() { "0.0.0.0/0" } else { "::/0" }});
    let routes: Vec<Value> = network.ranges.iter().map(default_route).collect();
    let mut link = if bridged {
        json!({"type": "bridge", "bridge": BRIDGE, "isGateway": true, "hairpinMode": true, "forceAddress": true})
    } else {
        json!({"type": "ptp"})
    };
    link["ipam"] = json!({"type": "host-local", "ranges": ranges, "routes": routes});
    if let Some(mtu) = network.mtu {
        link["mtu"] = mtu.into();
    }
    let mut portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    for (family, field) in [(Family::V4, "conditionsV4"), (Family::V6, "conditionsV6")] {
        // The cluster's DNS address is local, so a pod with host port 53 would otherwise get its queries.
        if let Some(services) = family.ranges(service_ranges).first().filter(|_| has_iptables()) {
            portmap[field] = json!(["!", "-d", services.to_string()]);
        }
    }
    let mut plugins = vec![link, portmap];
    if has_plugin(network, "bandwidth") {
        plugins.push(json!({"type": "bandwidth", "capabilities": {"bandwidth": true}}));
    }
    // CRI-O runs CHECK for each sandbox, and bandwidth 1.1.1 crashes in it if the pod has no limit.
    Ok(json!({"cniVersion": "0.4.0", "name": NAME, "disableCheck": true, "plugins": plugins}))
}

/// Replaces the file atomically if its content differs. Returns whether it did.
pub fn write(conf_dir: &Path, name: &str, mut conflist: Value) -> Result<bool, Error> {
    let file = conf_dir.join(name);
    let present = read(&file).ok();
    // Service meshes append their plugin to the configuration that they find.
    let chained = present.iter().flat_map(|present| present.items("/plugins"));
    if let Some(plugins) = conflist["plugins"].as_array_mut() {
        plugins.extend(chained.filter(|plugin| !OWN_PLUGINS.contains(&plugin.text("/type"))).cloned());
    }
    if present.as_ref() == Some(&conflist) {
        return Ok(false);
    }
    fs::create_dir_all(conf_dir).map_err(|source| Error::File { path: conf_dir.into(), source })?;
    atomic_file::replace(&file, format!("{conflist:#}\n"), 0o644)
        .map_err(|source| Error::File { path: file, source })?;
    Ok(true)
}

/// Removes our file under each of its names but `keep`.
pub fn remove(conf_dir: &Path, keep: Option<&str>) -> Result<(), Error> {
    for path in FILES.into_iter().filter(|name| Some(*name) != keep).map(|name| conf_dir.join(name)) {
        if path.exists() {
            fs::remove_file(&path).map_err(|source| Error::File { path, source })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(dir: &Path) -> PodNetwork {
        for plugin in ["bridge", "host-local", "portmap", "loopback", "multus"] {
            fs::write(dir.join(plugin), "").unwrap();
        }
        let ranges = vec!["10.1.2.0/24".parse().unwrap(), "fd00:1::/64".parse().unwrap()];
        PodNetwork { conf_dir: dir.join("net.d"), plugin_dirs: vec![dir.into()], ..PodNetwork::new(ranges) }
    }

    #[test]
    fn the_configuration_is_written_once_and_replaced_when_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let mut network = network(dir.path());
        let write =
            |network: &PodNetwork| write(&network.conf_dir, FILE, conflist(network, &[], true).unwrap()).unwrap();
        assert!(write(&network));
        assert!(!write(&network));

        let file = network.conf_dir.join(FILE);
        let mut chained = read(&file).unwrap();
        chained["plugins"].as_array_mut().unwrap().push(json!({"type": "istio-cni"}));
        fs::write(&file, chained.to_string()).unwrap();
        assert!(!write(&network));

        network.mtu = Some(1450);
        assert!(write(&network));
        let files: Vec<_> = fs::read_dir(&network.conf_dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(files, [FILE]);
        let written = read(&file).unwrap();
        assert_eq!(written["disableCheck"], true);
        assert_eq!(written["plugins"][0]["mtu"], 1450);
        assert_eq!(written["plugins"][0]["ipam"]["ranges"][1][0]["subnet"], "fd00:1::/64");
        assert_eq!(written["plugins"][2]["type"], "istio-cni");
    }

    #[test]
    fn a_chained_plugin_is_missing_until_it_is_in_a_plugin_directory() {
        let dir = tempfile::tempdir().unwrap();
        let network = network(dir.path());
        let mut chained = conflist(&network, &[], true).unwrap();
        chained["plugins"].as_array_mut().unwrap().push(json!({"type": "istio-cni"}));
        write(&network.conf_dir, FILE, chained).unwrap();
        assert_eq!(missing_chained_plugin(&network).unwrap().as_deref(), Some("istio-cni"));
        fs::write(dir.path().join("istio-cni"), "").unwrap();
        assert_eq!(missing_chained_plugin(&network).unwrap(), None);
    }

    #[test]
    fn only_a_usable_configuration_counts_as_another_network() {
        let dir = tempfile::tempdir().unwrap();
        let network = network(dir.path());
        let unused = Directory { foreign: None, file: FILE, warnings: Vec::new() };
        assert_eq!(scan(&network).unwrap(), unused);
        fs::create_dir(&network.conf_dir).unwrap();
        for name in [FILE, "87-podman-bridge.conflist", "README", "calico-kubeconfig", ".10-x.conflist"] {
            fs::write(network.conf_dir.join(name), "").unwrap();
        }
        fs::write(network.conf_dir.join("00-multus.conf"), r#"{"type": "multus"}"#).unwrap();
        assert_eq!(scan(&network).unwrap(), unused);

        let copy = conflist(&network, &[], true).unwrap().to_string();
        fs::write(network.conf_dir.join("02-istio-cni.conflist"), copy).unwrap();
        assert_eq!(scan(&network).unwrap(), unused);

        let calico = network.conf_dir.join("10-calico.conflist");
        fs::write(&calico, r#"{"plugins": [{"type": "calico"}]}"#).unwrap();
        let leftover = scan(&network).unwrap();
        assert_eq!((leftover.foreign, leftover.file), (None, FIRST_FILE));
        assert!(leftover.warnings[0].contains("10-calico.conflist: its plugin calico is not in"));

        fs::write(dir.path().join("calico"), "").unwrap();
        assert_eq!(scan(&network).unwrap().foreign, Some(calico));
    }

    #[test]
    fn a_missing_plugin_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let error = conflist(&network(dir.path()), &[], false).unwrap_err().to_string();
        assert!(error.starts_with(&format!("no CNI plugins ptp in {}", dir.path().display())), "{error}");
    }
}

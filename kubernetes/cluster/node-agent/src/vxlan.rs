//! The default of `--vxlan`. Clouds drop packets whose source is not the machine's own address, so direct routes to
//! other nodes' pods do not work there.
//!
//! A node in a cloud chooses once, and keeps its choice in the data directory, so later starts need no API server.

use std::{collections::HashSet, fs, path::Path, sync::Arc};

use api_client::Client;
use api_types::{ApiObject as _, core::Node};
use cluster_config::{data_dir::DataDir, options::NodeOptions};
use host::files;

const SYS_CLASS: &str = "/sys/class";
/// The subnets in which a node routes directly. The pod network leaves it empty on a node that always uses VXLAN.
const DIRECT_NETWORKS: &str = "rudder.io/direct-networks";
/// DMI fields, and text in them that identifies a cloud. Reading them needs no request to a metadata service.
const CLOUDS: [(&str, &[&str]); 4] = [
    ("sys_vendor", &["Amazon EC2", "Akamai", "DigitalOcean", "Hetzner", "Linode", "Scaleway", "UpCloud", "Vultr"]),
    // Instances of EC2 that run on Xen.
    ("bios_version", &["amazon"]),
    ("product_name", &["Alibaba Cloud ECS", "CloudStack", "Exoscale", "Google Compute Engine", "OpenStack"]),
    ("chassis_asset_tag", &[AZURE, "HUAWEICLOUD", "OpenStack", "OpenTelekomCloud", "OracleCloud.com"]),
];
const AZURE: &str = "7783-7084-3265-9085-8269-3286-77";

/// Whether the node uses VXLAN also within its subnet. The first start in a cloud waits for the API server.
pub async fn is_forced(options: &NodeOptions, name: &str, client: &Client) -> bool {
    if let Some(known) = known(options, Path::new(SYS_CLASS)) {
        return known;
    }
    let nodes = client.informer::<Node>();
    nodes.synced().await;
    let is_forced = !has_direct_routes(name, &nodes.list(""));
    if is_forced {
        tracing::info!("this machine is in a cloud, so pod traffic to other nodes uses VXLAN (8472/UDP)");
    }
    let file = DataDir::at(&options.data.data_dir).vxlan_default();
    if let Err(error) = files::write(&file, &format!("{is_forced}\n"), 0o600) {
        tracing::warn!(%error, "the default of --vxlan is not saved, so the next start chooses it again");
    }
    is_forced
}

/// Like [`is_forced`], without an API server. It assumes that a node which has not chosen yet is a new one.
pub fn is_expected(options: &NodeOptions) -> bool {
    known(options, Path::new(SYS_CLASS)).unwrap_or(true)
}

/// `None` if the node has yet to choose. An unreadable choice is made again, from what the node has published.
fn known(options: &NodeOptions, sys_class: &Path) -> Option<bool> {
    let saved = || fs::read_to_string(DataDir::at(&options.data.data_dir).vxlan_default()).ok()?.trim().parse().ok();
    options.vxlan.or_else(|| if is_in_cloud(sys_class) { saved() } else { Some(false) })
}

/// A container sees its host's DMI fields, but has no network card, and reaches its peers through the host's bridge.
fn is_in_cloud(sys_class: &Path) -> bool {
    let mut interfaces = fs::read_dir(sys_class.join("net")).into_iter().flatten().flatten();
    let names_cloud = |(field, marks): (&str, &[&str])| {
        let text = fs::read_to_string(sys_class.join("dmi/id").join(field)).unwrap_or_default();
        marks.iter().any(|mark| text.contains(mark))
    };
    CLOUDS.into_iter().any(names_cloud) && interfaces.any(|interface| interface.path().join("device").exists())
}

/// Whether this node has routed directly before, or it is new and two others do so between them. Such a cluster may
/// have the cloud's source check turned off and the port of VXLAN closed.
fn has_direct_routes(name: &str, nodes: &[Arc<Node>]) -> bool {
    if let Some(own) = nodes.iter().find(|node| node.name() == name).and_then(|node| node.annotation(DIRECT_NETWORKS)) {
        return !own.is_empty();
    }
    let mut seen = HashSet::new();
    let published = nodes.iter().filter_map(|node| node.annotation(DIRECT_NETWORKS));
    published.flat_map(|networks| networks.split_terminator(',')).any(|network| !seen.insert(network))
}

#[cfg(test)]
mod tests {
    use api_types::meta::ObjectMeta;
    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    fn node(name: &str, networks: Option<&str>) -> Arc<Node> {
        let mut metadata = ObjectMeta::named("", name);
        metadata.annotations.extend(networks.map(|networks| (DIRECT_NETWORKS, networks)));
        Arc::new(Node { metadata, ..Node::default() })
    }

    #[test]
    fn a_node_keeps_its_routes_and_a_new_one_follows_a_pair_that_routes_directly() {
        let published = [None, Some(""), Some("10.0.1.0/24"), Some("10.0.2.0/24")];
        for own in published {
            for (first, second) in published.into_iter().flat_map(|first| published.map(|second| (first, second))) {
                let nodes = [node("a", first), node("own", own), node("b", second)];
                let is_direct = |networks: &str| !networks.is_empty();
                let expected = own.map_or(first == second && first.is_some_and(is_direct), is_direct);
                assert_eq!(has_direct_routes("own", &nodes), expected, "{own:?} beside {first:?} and {second:?}");
            }
        }
        assert!(!has_direct_routes("own", &[]));
    }

    #[test]
    fn only_a_cloud_machine_without_the_flag_has_to_choose() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let with = |flags: &[&str]| {
            let arguments = [&["rudder", "--data-dir", root.path().to_str().unwrap()], flags].concat();
            let matches = NodeOptions::augment_args(Command::new("rudder")).get_matches_from(arguments);
            known(&NodeOptions::from_arg_matches(&matches).unwrap(), root.path())
        };
        assert_eq!(with(&[]), Some(false));
        assert_eq!(with(&["--vxlan"]), Some(true));

        fs::create_dir_all(path("dmi/id")).unwrap();
        fs::create_dir_all(path("net/eth0")).unwrap();
        fs::write(path("dmi/id/product_name"), "OpenStack Nova\n").unwrap();
        assert_eq!(with(&[]), Some(false), "a container");
        fs::create_dir(path("net/eth0/device")).unwrap();
        assert_eq!(with(&[]), None);
        assert_eq!(with(&["--vxlan=false"]), Some(false));

        for (saved, expected) in [("", None), ("false\n", Some(false)), ("true\n", Some(true))] {
            fs::write(DataDir::at(root.path()).vxlan_default(), saved).unwrap();
            assert_eq!(with(&[]), expected);
        }
        fs::write(path("dmi/id/product_name"), "Standard PC (Q35 + ICH9, 2009)\n").unwrap();
        assert_eq!(with(&[]), Some(false), "the disk has left the cloud");
    }
}

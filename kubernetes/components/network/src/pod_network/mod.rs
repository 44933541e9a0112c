//! Configures the pod network of a node, through the CNI plugins that the container runtime calls.
//!
//! Pods are attached to one bridge, which has the gateway address. Without `br_netfilter`, the response of a Service's
//! endpoint on the same bridge would not be translated back, so each pod then gets a routed link instead.

pub mod advertisements;
pub mod attachments;
pub mod bridge;
pub mod cni;
pub mod ingress;
pub mod plugins;

use std::{path::PathBuf, time::Duration};

use ipnet::IpNet;
use tokio::time::Instant;
use tracing::{info, warn};

use self::ingress::{Ingress, Rules};
use crate::{
    Error,
    kernel::{Commands, Family, Field, Hook, Rule, Table, sysctl},
    retry::Warnings,
};

/// The name of the CNI network.
pub const NAME: &str = "rudder";
pub const BRIDGE: &str = "cni0";
/// The pattern of the names of pods' own links, where they have no bridge.
pub const LINKS: &str = "veth*";
pub const TABLE: &str = "rudder-pods";
/// Another network's installer may remove or rewrite its configuration and plugin during an upgrade.
const FOREIGN_GRACE: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub struct PodNetwork {
    /// The Node's `spec.podCIDRs`, with one range for each address family.
    pub ranges: Vec<IpNet>,
    /// The cluster's pod CIDRs. Traffic to them is not masqueraded.
    pub cluster_ranges: Vec<IpNet>,
    /// The directory in which the container runtime looks for CNI configurations, such as `/etc/cni/net.d`.
    pub conf_dir: PathBuf,
    /// The directories in which the container runtime looks for plugins.
    pub plugin_dirs: Vec<PathBuf>,
    /// The pods' MTU. `None` leaves it to the plugins.
    pub mtu: Option<u32>,
    /// Whether traffic that leaves the cluster is masqueraded with the node's address.
    pub masquerade: bool,
}

impl PodNetwork {
    pub fn new(ranges: Vec<IpNet>) -> Self {
        Self {
            ranges,
            cluster_ranges: Vec::new(),
            conf_dir: "/etc/cni/net.d".into(),
            plugin_dirs: vec!["/usr/lib/cni".into(), "/opt/cni/bin".into()],
            mtu: None,
            masquerade: true,
        }
    }
}

/// The CNI configuration file that is in effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Configuration {
    Ours(PathBuf),
    /// Another pod network is installed, so the built-in one is off.
    Foreign(PathBuf),
}

/// Sets up the node's pod network, or removes it if another one is installed. A sync is idempotent, and cheap enough to
/// be repeated every second.
pub struct Configurator {
    table: Table,
    /// Whether pods are on the bridge. It is decided once, since running pods cannot move.
    bridged: Option<bool>,
    /// Another network's configuration, and when it was last usable.
    foreign: Option<(PathBuf, Instant)>,
    warnings: Warnings,
}

impl Default for Configurator {
    fn default() -> Self {
        Self { table: Table::protected(TABLE), bridged: None, foreign: None, warnings: Warnings::default() }
    }
}

impl Configurator {
    pub fn is_bridged(&self) -> bool {
        self.bridged == Some(true)
    }

    /// `perimeter` gives further chains for the table. It gets the pods' interfaces, unless another network has the pods.
    pub async fn sync(
        &mut self,
        network: &PodNetwork,
        service_ranges: &[IpNet],
        ingress: &Ingress<'_>,
        perimeter: impl FnOnce(Option<&'static str>) -> Commands,
    ) -> Result<Configuration, Error> {
        let mut directory = cni::scan(network)?;
        let foreign = self.foreign(&mut directory);
        self.warnings.set(directory.warnings);
        if let Some(foreign) = foreign {
            cni::remove(&network.conf_dir, None)?;
            self.table.ensure(&perimeter(None)).await?;
            return Ok(Configuration::Foreign(foreign));
        }
        if network.ranges.is_empty() {
            return Err(Error::NoPodRange);
        }
        enable_forwarding(&network.ranges)?;
        match self.bridged {
            Some(true) => filter_bridges(&network.ranges).await?,
            Some(false) => {}
            None => {
                let filtered = filter_bridges(&network.ranges).await;
                let failed = |error: &Error| warn!(%error, "no packet filter for bridges, pods get links of their own");
                self.bridged = Some(filtered.inspect_err(failed).is_ok());
            }
        }
        let bridged = self.is_bridged();
        let mut commands = definition(network, ingress);
        commands.append(perimeter(Some(if bridged { BRIDGE } else { LINKS })));
        self.table.ensure(&commands).await?;
        plugins::link_missing(network, bridged, plugins::installed_plugin)?;
        let file = network.conf_dir.join(directory.file);
        if cni::write(&network.conf_dir, directory.file, cni::conflist(network, service_ranges, bridged)?)? {
            info!(configuration = %file.display(), bridged, mtu = network.mtu, "pod network configured");
        }
        cni::remove(&network.conf_dir, Some(directory.file))?;
        Ok(Configuration::Ours(file))
    }

    /// The configuration of another network that is usable, or was within [`FOREIGN_GRACE`].
    fn foreign(&mut self, directory: &mut cni::Directory) -> Option<PathBuf> {
        if let Some(path) = &directory.foreign {
            self.foreign = Some((path.clone(), Instant::now()));
            return Some(path.clone());
        }
        let (path, _) = self.foreign.as_ref().filter(|(_, seen)| seen.elapsed() < FOREIGN_GRACE)?;
        directory.warnings.push(format!(
            "{} is gone or unusable; the built-in pod network takes over after {} minutes, or when Rudder restarts",
            path.display(),
            FOREIGN_GRACE.as_secs() / 60
        ));
        Some(path.clone())
    }
}

/// Enables IP forwarding for the families of these ranges.
fn enable_forwarding(ranges: &[IpNet]) -> Result<(), Error> {
    for range in ranges {
        if range.addr().is_ipv4() {
            sysctl::set("net/ipv4/ip_forward", 1)?;
        } else {
            advertisements::keep_router_advertisements()?;
            sysctl::set(advertisements::FORWARDING, 1)?;
        }
    }
    Ok(())
}

/// Makes bridged packets pass through netfilter. The sysctls apply to all bridges of the host, such as those of
/// virtual machines, so only the families of these ranges are turned on.
async fn filter_bridges(ranges: &[IpNet]) -> Result<(), Error> {
    bridge::load_netfilter().await?;
    ranges.iter().try_for_each(|range| {
        let tables = if range.addr().is_ipv4() { "iptables" } else { "ip6tables" };
        sysctl::set(&format!("net/bridge/bridge-nf-call-{tables}"), 1)
    })
}

/// Returns the table that masquerades traffic that leaves the cluster, and keeps pods from the node's loopback address.
fn definition(network: &PodNetwork, ingress: &Ingress<'_>) -> Commands {
    let mut commands = Commands::default();
    for family in Family::available().filter(|family| !family.ranges(&network.ranges).is_empty()) {
        let from = |ranges: &[IpNet]| Rule::new(family).address(Field::Source, ranges.iter().copied());
        if network.masquerade {
            let inside = [&network.ranges[..], &network.cluster_ranges].concat();
            let tunnel_ends = Vec::from_iter(network.ranges.iter().map(IpNet::network));
            let Rules { mut before_services, mut after_services, before_masquerading: mut postrouting } =
                ingress.rules(family, &tunnel_ends);
            before_services.insert(0, from(&inside).negated().accept());
            after_services.insert(0, from(&network.ranges).negated().accept());
            let staying = inside.into_iter().chain([family.multicast()]);
            postrouting.push(from(&network.ranges).address(Field::Destination, staying).negated().masquerade());
            commands.base_chain(family, "before-services", Hook::Prerouting.nat(-101), before_services);
            commands.base_chain(family, "prerouting", Hook::Prerouting.nat(-98), after_services);
            commands.base_chain(family, "postrouting", Hook::Postrouting.nat(100), postrouting);
        }
        // For host ports on 127.0.0.1, portmap sets `route_localnet` on the pods' interface.
        if family == Family::V4 {
            let to_loopback = |interface| {
                let rule = Rule::new(family).interface(Field::Input, interface);
                let rule = rule.address(Field::Destination, [family.loopback()]);
                rule.established().negated().translated().negated().drop()
            };
            commands.base_chain(family, "input", Hook::Input.filter(-2), [BRIDGE, LINKS].map(to_loopback));
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_network_counts_until_it_has_been_absent_for_minutes() {
        let mut configurator = Configurator::default();
        let mut is_foreign = |found: bool| {
            let foreign = found.then(|| "10-calico.conflist".into());
            configurator.foreign(&mut cni::Directory { foreign, file: "", warnings: Vec::new() }).is_some()
        };
        assert!(!is_foreign(false));
        for _ in 0..2 {
            assert!(is_foreign(true));
            tokio::time::advance(FOREIGN_GRACE - Duration::from_secs(1)).await;
            assert!(is_foreign(false));
        }
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!is_foreign(false));
    }

    #[test]
    fn only_traffic_that_leaves_the_cluster_is_masqueraded() {
        let net = |text: &str| text.parse::<IpNet>().unwrap();
        let mut network = PodNetwork::new(vec![net("10.1.2.0/24")]);
        network.cluster_ranges = vec![net("10.1.0.0/16")];
        let leaving = Rule::new(Family::V4).address(Field::Source, [net("10.1.2.0/24")]);
        let leaving = leaving.address(Field::Destination, ["10.1.0.0/16", "224.0.0.0/4"].map(net)).negated();
        let mut expected = Commands::default();
        expected.base_chain(Family::V4, "postrouting", Hook::Postrouting.nat(100), [leaving.masquerade()]);
        assert!(definition(&network, &Ingress::default()).0.contains(&expected.0[0]));
        let plain = definition(&PodNetwork { masquerade: false, ..network }, &Ingress::default());
        assert!(plain.0.iter().all(|(_, chain, _)| &**chain != "postrouting"));
    }
}

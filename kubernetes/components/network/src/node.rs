//! The loop that reconciles one node's pod network, host ports, perimeter, firewall openings and routes.

use std::path::PathBuf;

use api_client::{Client, Informer, Selection};
use api_types::{
    core::{Pod, Service},
    networking::ServiceCIDR,
};
use ipnet::IpNet;
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    firewall::{Firewall, Openings},
    host_ports,
    kernel::{self, Commands, Table, links},
    perimeter::Perimeter,
    pod_network::{BRIDGE, Configuration, Configurator, PodNetwork, bridge, cni, ingress},
    retry::{Retry, Warnings},
    routes::{Router, Settings, WireGuardKey},
};

const PART: &str = "pod network";

#[derive(Clone, Debug)]
pub struct NodeNetwork {
    /// The node's name.
    pub node: String,
    /// The cluster's pod CIDRs. Another node's range gets a route only if it is inside them.
    pub cluster_ranges: Vec<IpNet>,
    pub service_ranges: Vec<IpNet>,
    /// The directories in which the container runtime looks for CNI configurations and for plugins.
    pub conf_dir: PathBuf,
    pub plugin_dirs: Vec<PathBuf>,
    /// Whether nodes on the same link use the tunnel too, for networks that drop packets with pod addresses.
    pub force_vxlan: bool,
    /// The MTU of pods and of the tunnel. The default is the uplink's, less the tunnel's header if a tunnel is in use.
    pub mtu: Option<u32>,
    /// The clients outside the cluster that may reach pods and cluster IPs.
    pub direct_clients: Vec<IpNet>,
}

impl NodeNetwork {
    pub fn new(node: impl Into<String>) -> Self {
        let PodNetwork { conf_dir, plugin_dirs, .. } = PodNetwork::new(Vec::new());
        Self {
            node: node.into(),
            cluster_ranges: Vec::new(),
            service_ranges: Vec::new(),
            conf_dir,
            plugin_dirs,
            force_vxlan: false,
            mtu: None,
            direct_clients: Vec::new(),
        }
    }

    /// Rejects invalid options.
    pub fn check(&self) -> Result<(), Error> {
        let minimum = if self.cluster_ranges.iter().any(|range| range.addr().is_ipv6()) { 1280 } else { 576 };
        match self.mtu {
            Some(mtu) if !(minimum..=65_000).contains(&mtu) => {
                Err(Error::Option(format!("the MTU {mtu} is not between {minimum} and 65000")))
            }
            _ => Ok(()),
        }
    }
}

/// Maintains one node's pod network, masquerading, firewall openings and routes until `stop`, and leaves them in place.
///
/// The client has the node's identity: it watches the node's pods and annotates the Node. Its shared informers must be
/// allowed to watch all Nodes and ServiceCIDRs.
///
/// With a `key`, pod traffic leaves and enters the node only through WireGuard, also after `stop`, and nodes that have
/// published no public key are out of reach. Without one, the WireGuard tunnel is removed.
pub async fn run_node_network(
    client: Client,
    options: NodeNetwork,
    key: Option<WireGuardKey>,
    stop: CancellationToken,
) -> Result<(), Error> {
    if key.is_some() && options.cluster_ranges.is_empty() {
        return Err(Error::Option("WireGuard needs the cluster's pod ranges".into()));
    }
    options.check()?;
    let NodeNetwork { force_vxlan, mtu, .. } = options;
    let settings = Settings { cluster_ranges: options.cluster_ranges.clone(), force_vxlan, mtu, key: None };
    let router = Router::new(client.clone(), options.node.clone(), settings)?;
    let pods = Informer::start(client.clone(), Selection::all().fields(format!("spec.nodeName={}", options.node)));
    stop.run_until_cancelled(reconcile(router, &client, &pods, &options, key.as_ref())).await;
    Ok(())
}

async fn reconcile(
    mut router: Router,
    client: &Client,
    pods: &Informer<Pod>,
    options: &NodeNetwork,
    key: Option<&WireGuardKey>,
) {
    let mut configurator = Configurator::default();
    let mut firewall = Firewall::default();
    let mut ports = Table::new(host_ports::TABLE);
    // `None` means that the definition must be computed again.
    let mut ports_definition = None;
    let no_ports = Commands::default();
    let service_cidrs = client.informer::<ServiceCIDR>();
    let mut pod_changes = pods.subscribe();
    let mut services: Option<Informer<Service>> = None;
    let mut configuration = None;
    let mut bridge_is_synced = false;
    let [mut observing, mut configuring, mut opening, mut bridging, mut mapping, mut routing] =
        std::array::from_fn(|_| Retry::new(PART));
    let mut warnings = Warnings::default();
    let mut checks = kernel::checks();
    if key.is_some() && !cni::scan(&pod_network(options, &router)).is_ok_and(|found| found.foreign.is_some()) {
        // Static pods start without an API server, for which `observe` waits.
        router.set_key(key);
        Retry::new(PART).run("pod traffic may leave the node unencrypted", router.forbid_plain_text()).await;
    }
    loop {
        let observed = observing.run("cannot read the node's interfaces", router.observe()).await;
        if observed != Some(false) {
            (bridge_is_synced, ports_definition) = (false, None);
        }
        while pod_changes.try_recv().is_some() {
            ports_definition = None;
        }
        if services.is_none() && !router.plan.ingress_proxies.is_empty() {
            // The rules of an earlier process stay until the Services have been listed.
            services.insert(client.informer()).synced().await;
        }
        // A new Node has no range until the controller has allocated one.
        if observed.is_some() && !router.plan.own_ranges.is_empty() {
            let network = pod_network(options, &router);
            let mut ingress = ingress::Ingress {
                proxies: &router.plan.ingress_proxies,
                own_addresses: &router.plan.own_addresses,
                services: services.iter().flat_map(|all| all.by_index(ingress::index, ingress::SERVICES)).collect(),
            };
            // Another order would rewrite the table.
            ingress.services.sort_by(|a, b| a.metadata.uid.cmp(&b.metadata.uid));
            let perimeter = |pod_interface| {
                let added = service_cidrs.list("");
                let added = added.iter().flat_map(|range| &range.spec.cidrs).filter_map(|range| range.net());
                let perimeter = Perimeter {
                    plan: &router.plan,
                    links: &router.links,
                    pod_interface,
                    cluster_ranges: &options.cluster_ranges,
                    service_ranges: added.chain(options.service_ranges.iter().copied()).collect(),
                    direct_clients: &options.direct_clients,
                };
                perimeter.definition()
            };
            let configure = configurator.sync(&network, &options.service_ranges, &ingress, perimeter);
            configuration = configuring.run("the pod network is not configured", configure).await.or(configuration);
            let is_ours = matches!(configuration, Some(Configuration::Ours(_)));
            let is_foreign = matches!(configuration, Some(Configuration::Foreign(_)));
            let unused_key = "another pod network is installed, so WireGuard does not encrypt this node's pod traffic";
            warnings.set(key.filter(|_| is_foreign).map(|_| unused_key.to_owned()).into_iter().collect());
            if router.set_key(key.filter(|_| !is_foreign)) {
                continue;
            }
            let interface = is_ours.then(|| if configurator.is_bridged() { BRIDGE } else { "veth+" });

            let openings = openings(options, &router, interface);
            opening.run("the host's firewall may drop cluster traffic", firewall.sync(&openings)).await;

            if interface == Some(BRIDGE) && !bridge_is_synced {
                let sync = bridge::sync(&router.links, &network.ranges, router.mtu());
                bridge_is_synced = bridging.run("running pods may have a wrong gateway or MTU", sync).await.is_some();
            } else {
                // A failure ends when another network takes over.
                bridging = Retry::new(PART);
            }
            // The table of an earlier process stays until the pods have been listed.
            if pods.has_synced() && configuration.is_some() {
                let compute = || host_ports::definition(&pods.list(""), &network.ranges, &options.service_ranges);
                let definition = if is_ours { ports_definition.get_or_insert_with(compute) } else { &no_ports };
                mapping.run("host ports would not outlast a flush of the ruleset", ports.ensure(definition)).await;
            }
            routing.run("pods of other nodes may be out of reach", router.sync(!is_ours)).await;
        }
        tokio::select! {
            () = router.node_changed() => {}
            _ = checks.tick() => {}
        }
    }
}

fn pod_network(options: &NodeNetwork, router: &Router) -> PodNetwork {
    PodNetwork {
        cluster_ranges: options.cluster_ranges.clone(),
        conf_dir: options.conf_dir.clone(),
        plugin_dirs: options.plugin_dirs.clone(),
        mtu: Some(router.mtu()),
        ..PodNetwork::new(router.plan.own_ranges.clone())
    }
}

fn openings(options: &NodeNetwork, router: &Router, pod_interface: Option<&'static str>) -> Openings {
    let plan = &router.plan;
    let names = router.links.iter().map(|link| &link.name);
    Openings {
        own_ranges: plan.own_ranges.clone(),
        cluster_ranges: [&options.cluster_ranges[..], &plan.own_ranges].concat(),
        service_ranges: options.service_ranges.clone(),
        pod_interface,
        peers: plan.peers.union(&plan.other_peer_addresses).copied().collect(),
        tunnels: plan.tunnels.iter().copied().collect(),
        has_wireguard: !plan.encrypted_ranges.is_empty(),
        docker_bridges: names.filter(|name| links::is_docker_bridge(name)).cloned().collect(),
    }
}

//! The components of every node: containerd, kubelet, pod network, service proxy, network policies, DNS and Ingress.

mod address_change;
pub mod dns;
mod dns_metrics;
pub mod failures;
mod isolation;
pub mod readiness;
mod runtime;

use std::net::IpAddr;

use anyhow::Context as _;
use api_client::{Client, metrics::Pages};
use cluster_config::{
    built_ins::BuiltIn,
    data_dir::DataDir,
    last_runtime,
    options::NodeOptions,
    parts::{kubelet_options, proxy_options},
    preflight,
    ranges::Ranges,
};
use credentials::generation::Credentials;
use futures::FutureExt as _;
use host::{
    families::{Family, HasFamily as _, PerFamily},
    supervisor::Supervisor,
};
use network::{NodeNetwork, policies::PodSource, reachability::Reachability};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{built_ins::BuiltIns, keys::run_kubelet, replicas, volumes, wireguard};

#[derive(Clone)]
pub struct Node {
    pub name: String,
    /// The address in the cluster's primary family.
    pub address: IpAddr,
    /// One address for each of the cluster's families, those of `--node-ip` first.
    pub addresses: PerFamily<IpAddr>,
    /// The cluster's virtual IP, on a server that can hold it.
    pub virtual_ip: Option<IpAddr>,
    pub ranges: Ranges,
    /// The kubelet's settings, without its credentials.
    pub kubelet: kubelet::Options,
    /// A worker's handler for servers that send their address.
    pub kubelet_extension: Option<kubelet::Extension>,
    pub built_ins: BuiltIns,
    pub reachability: Reachability,
    options: NodeOptions,
}

/// The API clients of a node's components. They share their informers.
pub struct Clients {
    /// The node's own identity, for the kubelet and the pod network.
    pub node: Client,
    /// The service proxy's identity.
    pub proxy: Client,
    /// The identity that reads the objects for DNS and network policies.
    pub network: Client,
    /// The informer from which network policies read pods. A worker may not watch whole pods of other nodes.
    pub pods: PodSource,
    /// On a server, the identity that reads the Gateway API's objects, and the Secrets and ConfigMaps of routes.
    pub secrets: Option<Client>,
    /// On a server, the keys that issue the kubelet's certificate.
    pub credentials: Option<Credentials>,
}

impl Node {
    /// Finds the node's address, and checks that the node can start.
    pub fn new(name: String, ranges: Ranges, options: &NodeOptions) -> anyhow::Result<Self> {
        let mut addresses = options.node_ip.as_deref().unwrap_or_default().to_vec();
        addresses.iter().try_for_each(|address| preflight::node_ip(*address, &ranges))?;
        let address = options.address(ranges.primary_family(), &ranges)?;
        for family in ranges.service_cidr.families().iter().copied() {
            if addresses.iter().all(|given| given.family() != family) {
                addresses.push(if family == address.family() { address } else { options.address(family, &ranges)? });
            }
        }
        let addresses = PerFamily::new(addresses)?;
        let fixed = vec![
            format!("--hostname-override={name}"),
            format!("--node-ip={addresses}"),
            format!("--cluster-dns={}", ranges.dns()?),
            format!("--cluster-domain={}", ranges.cluster_domain),
        ];
        let kubelet = kubelet_options(options, fixed)?;
        let network =
            NodeNetwork { mtu: options.mtu, cluster_ranges: ranges.cluster_cidr.to_vec(), ..NodeNetwork::new(&name) };
        network.check().context("--mtu")?;
        last_runtime::check(options)?;
        Ok(Self {
            name,
            address,
            addresses,
            virtual_ip: None,
            ranges,
            kubelet,
            kubelet_extension: None,
            built_ins: BuiltIns::default(),
            reachability: Reachability::default(),
            options: options.clone(),
        })
    }

    /// Returns the machine's new address when it has changed. An address from `--node-ip` never changes.
    pub async fn address_changed(&self) -> IpAddr {
        let given = self.options.node_ip.as_deref().unwrap_or_default();
        let found: Vec<IpAddr> = self.addresses.iter().copied().filter(|address| !given.contains(address)).collect();
        if found.is_empty() {
            return std::future::pending().await;
        }
        address_change::address_changed(&found, &self.ranges.both()).await
    }

    /// Starts the node's components.
    pub fn start(
        &self,
        supervisor: &mut Supervisor,
        clients: Clients,
        kubelet: kubelet::Options,
    ) -> anyhow::Result<()> {
        let Clients { node, proxy, network, pods, secrets, credentials } = clients;
        let Ranges { cluster_cidr, service_cidr, cluster_domain } = self.ranges.clone();
        let dns = self.ranges.dns_addresses()?;
        // After a reboot the CNI plugin may turn forwarding on for a pod before the pod network has started.
        if cluster_cidr.of(Family::V6).is_some()
            && let Err(error) = network::keep_router_advertisements()
        {
            tracing::warn!(%error, "the machine may lose its IPv6 default route");
        }
        let client = node.clone();
        let name = self.name.clone();
        supervisor.spawn("failure report", move |stop| failures::publish(client.clone(), name.clone(), stop));
        let images = runtime::start(supervisor, &self.options, &self.ranges)?;
        let built_ins = &self.built_ins;
        let data_dir = DataDir::at(&self.options.data.data_dir);
        let wireguard = wireguard::Switch::new(&data_dir);
        built_ins.follow(supervisor, &node, data_dir.disabled(), wireguard.clone());

        let client = proxy.clone();
        let api = self.ranges.api_server()?;
        supervisor.spawn("API connections", move |stop| {
            let reset = network::api_connections::reset_stale(client.clone(), api);
            stop.run_until_cancelled_owned(reset).map(|_| anyhow::Ok(()))
        });
        let is_current = self.start_probes(supervisor, &proxy);
        let pages = Pages::default();
        let services = network::services::Options {
            metrics_pages: pages.clone(),
            pod_ranges: cluster_cidr.to_vec(),
            service_ranges: service_cidr.to_vec(),
            reserves_ports: true,
            avoided: self.reachability.avoided(),
            ..proxy_options(&self.options.parts.proxy_arg, &self.name)?
        };
        let switches = built_ins.clone();
        let run = move |stop| {
            let client = proxy.clone();
            let options = services.clone();
            switches.following(BuiltIn::LoadBalancer, move |has_balancer| {
                network::services::run(client, network::services::Options { has_balancer, ..options }, stop)
            })
        };
        supervisor.spawn("services", built_ins.switch(BuiltIn::Proxy, run, network::services::remove_services));

        let policies = network::policies::Options { dns: dns.clone(), ..network::policies::Options::new(&self.name) };
        // The kubelet starts no container before the rules for its pod's address are in the kernel.
        let gate = network::policies::Gate::default();
        let client = network.clone();
        let opener = gate.clone();
        let run = move |stop| network::policies::run(client.clone(), policies.clone(), opener.clone(), pods, stop);
        supervisor.spawn("network policies", built_ins.switch(BuiltIn::Policies, run, network::remove_policies));
        let switches = built_ins.clone();
        let network_gate = Some(kubelet::NetworkGate::new(move |pod, addresses| {
            switches.unless_disabled(BuiltIn::Policies, gate.wait_for_pod(pod, addresses))
        }));
        let kubelet = kubelet::Options { network_gate, metrics_pages: pages.clone(), ..kubelet };
        let proxy_options = ingress::node::Options {
            pages: pages.clone(),
            ranges: [cluster_cidr.to_vec(), service_cidr.to_vec()].concat(),
            cluster_domain: cluster_domain.clone(),
            virtual_ip: self.virtual_ip,
            avoided: self.reachability.avoided(),
        };
        let resolv_conf = kubelet.resolv_conf.clone();
        let avoided = self.reachability.avoided();
        let run = move |stop| {
            let sources = (network.clone(), avoided.clone());
            dns::run(sources, dns.clone(), cluster_domain.clone(), resolv_conf.clone(), pages.clone(), stop)
        };
        let remove = || async { dns::remove().await.and(network::dns::remove().await) };
        supervisor.spawn("dns", built_ins.switch(BuiltIn::Dns, run, remove));
        let client = node.clone();
        let this = self.clone();
        let run = move |stop| this.clone().pod_network(client.clone(), wireguard.clone(), stop);
        let endpoint = self.kubelet.runtime_endpoint.clone();
        let remove = move || remove_pod_network(endpoint.clone());
        supervisor.spawn("pod network", built_ins.switch(BuiltIn::PodNetwork, run, remove));

        let client = node.clone();
        let name = self.name.clone();
        let run = move |stop: CancellationToken| {
            let announce = network::balancer::announce(client.clone(), name.clone());
            stop.run_until_cancelled_owned(announce).map(|_| anyhow::Ok(()))
        };
        supervisor.spawn("pool addresses", built_ins.switch(BuiltIn::LoadBalancer, run, network::balancer::remove));

        let client = node.clone();
        let name = self.name.clone();
        let run = move |stop: CancellationToken| {
            let running = ingress::node::run(client.clone(), secrets.clone(), name.clone(), proxy_options.clone());
            stop.run_until_cancelled_owned(running).map(|ended| ended.transpose().map(drop))
        };
        let client = node.clone();
        let name = self.name.clone();
        let remove = move || ingress::node::disable(client.clone(), name.clone());
        supervisor.spawn("ingress proxy", built_ins.switch(BuiltIn::Ingress, run, remove));

        let local_volumes = kubelet::LocalVolumes::default();
        let client = node.clone();
        let of_kubelet = local_volumes.clone();
        supervisor.spawn("volumes", move |stop| {
            let tasks = stop.run_until_cancelled_owned(volumes::run(client.clone(), of_kubelet.clone()));
            // Starting a worker waits for the node's disk.
            isolation::run(tasks.map(|_| anyhow::Ok(())))
        });

        let shared = (node.clone(), self.name.clone(), local_volumes.clone());
        supervisor.spawn("replicated volumes", move |stop| {
            let (client, name, volumes) = shared.clone();
            stop.run_until_cancelled_owned(replicas::run(client, name, volumes)).map(|_| anyhow::Ok(()))
        });

        let embedding = kubelet::Embedding {
            extension: self.kubelet_extension.clone(),
            images,
            volumes: local_volumes,
            is_current,
        };
        supervisor.spawn("kubelet", move |stop| {
            let client = node.clone();
            let embedding = embedding.clone();
            run_kubelet(credentials.clone(), kubelet.clone(), stop, move |options, stop| {
                isolation::run(kubelet::run(client.clone(), options, embedding.clone(), stop))
            })
        });
        Ok(())
    }

    /// Starts to probe the other machines. Returns the flag by which the kubelet lets them send traffic here again.
    fn start_probes(&self, supervisor: &mut Supervisor, client: &Client) -> watch::Sender<bool> {
        let (sender, is_current) = watch::channel(false);
        let shared = (self.clone(), client.clone(), is_current);
        let run = move |stop: CancellationToken| {
            let (node, client, is_current) = shared.clone();
            async move {
                let running = node.reachability.run(&client, (&node.name, node.address), is_current);
                stop.run_until_cancelled(running).await.transpose().map(drop)
            }
        };
        let reachability = self.reachability.clone();
        let remove = move || {
            let reachability = reachability.clone();
            async move { reachability.remove().await }
        };
        supervisor.spawn("failover", self.built_ins.switch(BuiltIn::Failover, run, remove));
        sender
    }

    /// Runs the pod network, with the CNI directories that the runtime uses.
    async fn pod_network(
        self,
        client: Client,
        wireguard: wireguard::Switch,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let runtime = kubelet::runtime_settings(&self.kubelet.runtime_endpoint);
        let Some(runtime) = stop.run_until_cancelled(runtime).await.transpose()? else { return Ok(()) };
        let force_vxlan = stop.run_until_cancelled(crate::vxlan::is_forced(&self.options, &self.name, &client)).await;
        let Some(force_vxlan) = force_vxlan else { return Ok(()) };
        let defaults = NodeNetwork::new(&self.name);
        let network = NodeNetwork {
            cluster_ranges: self.ranges.cluster_cidr.to_vec(),
            service_ranges: self.ranges.service_cidr.to_vec(),
            conf_dir: runtime.cni_conf_dir.unwrap_or(defaults.conf_dir),
            plugin_dirs: if runtime.cni_bin_dirs.is_empty() { defaults.plugin_dirs } else { runtime.cni_bin_dirs },
            force_vxlan,
            mtu: self.options.mtu,
            direct_clients: self.options.allow_direct_routing.clone(),
            ..defaults
        };
        wireguard.run(client, network, stop).await
    }
}

/// Removes the node's routes, rules and CNI file.
async fn remove_pod_network(runtime_endpoint: String) -> anyhow::Result<()> {
    let conf_dir = kubelet::runtime_settings(&runtime_endpoint).await?.cni_conf_dir;
    Ok(network::remove_pod_network(&conf_dir.unwrap_or(network::NodeNetwork::new("").conf_dir)).await?)
}

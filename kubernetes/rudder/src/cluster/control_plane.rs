//! Starts the components that run on top of the API server, each with its own identity.

use std::{collections::HashMap, net::SocketAddr, time::Duration};

use api_client::{Client, LeaseTimings};
use parking_lot::Mutex;

use super::{
    api_server,
    loopback::{CONTROLLER_MANAGER, Loopback},
};
use crate::{
    addons,
    certificates::{Keys, Subject},
    metrics_api,
    node::{self, Clients, Node},
    options::ClusterOptions,
    supervisor::Supervisor,
};

/// The default controllers, and those that joining nodes need.
const CONTROLLERS: [&str; 4] =
    ["*", "bootstrap-signer-controller", "token-cleaner-controller", "kubelet-serving-approving-controller"];

/// The identity and timings for the leases of controllers and scheduler. The identity survives a restart, so the new
/// process takes its leases over at once.
fn leader_election(options: &ClusterOptions, node: &Node) -> anyhow::Result<(String, LeaseTimings)> {
    if !options.etcd_servers.is_empty() {
        let identity = format!("{}_{}", node.name, SocketAddr::new(node.address, options.port));
        return Ok((identity, LeaseTimings::default()));
    }
    // Only this process has the embedded store, so nobody waits to take over. With the usual 10 s to renew, an
    // overloaded machine would restart its controllers, which adds to the load.
    let seconds = Duration::from_secs;
    Ok((node.name.clone(), LeaseTimings::new(seconds(180), seconds(150), seconds(10))?))
}

/// Starts the control plane and the local node. `setup` is the client that may write the add-on objects.
pub fn start(
    supervisor: &mut Supervisor,
    options: &ClusterOptions,
    node: &Node,
    loopback: &Loopback,
    keys: &Keys,
    setup: &Client,
) -> anyhow::Result<()> {
    let authority = keys.authority.certificate();
    let (identity, lease_timings) = leader_election(options, node)?;
    let manager = loopback.client(CONTROLLER_MANAGER, &[])?.with_user_agent("kube-controller-manager");
    let accounts = Mutex::new(HashMap::<String, Client>::new());
    let (own, fallback) = (loopback.clone(), manager.clone());
    let account = move |account: &str| {
        let mut accounts = accounts.lock();
        if let Some(client) = accounts.get(account) {
            return client.clone();
        }
        match own.service_account(account) {
            Ok(client) => {
                let client = client.with_user_agent("kube-controller-manager");
                accounts.insert(account.to_owned(), client.clone());
                client
            }
            Err(error) => {
                tracing::error!(account, "{error}");
                fallback.clone()
            }
        }
    };
    let controllers = controllers::Options {
        controllers: CONTROLLERS.map(str::to_owned).into(),
        cluster_cidrs: vec![node.ranges.cluster_cidr.to_string()],
        allocate_node_cidrs: true,
        root_ca: Some(authority.to_owned()),
        signer: Some((authority.to_owned(), keys.authority.key().to_owned())),
        service_account_key: Some(keys.service_accounts.clone()),
        certificates: controllers::CertificateOptions {
            api_server_hosts: api_server::hosts(options, node)?,
            service_cidrs: vec![node.ranges.service_cidr.to_string()],
            cluster_domain: node.ranges.cluster_domain.clone(),
            protect_existing_nodes: true,
            reserved_node_names: vec![node.name.clone()],
            ..controllers::CertificateOptions::default()
        },
        identity: Some(identity.clone()),
        lease_timings,
        ..controllers::Options::new(manager, account)
    };
    supervisor.spawn("controllers", move |stop| controllers::run(controllers.clone(), stop));

    let metrics = metrics_api::Options {
        address: node.address,
        identity: keys.authority.issue(&Subject {
            user: metrics_api::NAME,
            groups: &[],
            hosts: &[format!("{}.kube-system.svc", metrics_api::NAME)],
        })?,
        authority: authority.to_owned(),
        front_proxy: keys.front_proxy.certificate().to_owned(),
    };
    let (setup, reader) = (setup.clone(), loopback.client(addons::METRICS_USER, &[])?);
    supervisor.spawn("metrics", move |stop| metrics_api::run(setup.clone(), reader.clone(), metrics.clone(), stop));

    let scheduling = scheduler::Options { identity: Some(identity), lease_timings, ..scheduler::Options::default() };
    let scheduler = loopback.client("system:kube-scheduler", &[])?.with_user_agent("kube-scheduler");
    supervisor.spawn("scheduler", move |stop| scheduler::run(scheduler.clone(), scheduling.clone(), stop));

    let user = format!("system:node:{}", node.name);
    let clients = Clients {
        node: loopback.client(&user, &["system:nodes"])?.with_user_agent("kubelet"),
        proxy: loopback.client("system:kube-proxy", &[])?.with_user_agent("kube-proxy"),
        network: loopback.client(addons::NETWORK_USER, &[])?.with_user_agent("rudder-network"),
        pods: network::policies::PodSource::Pods,
    };
    let hosts = [node.name.clone(), node.address.to_string()];
    let identity = keys.authority.issue(&Subject { user: &user, groups: &["system:nodes"], hosts: &hosts })?;
    let kubelet = kubelet::Options {
        server_identity: Some((identity.certificates, identity.key)),
        client_ca: Some(authority.into()),
        ..node.kubelet.clone()
    };
    node.start(supervisor, clients, kubelet)?;
    node::start_load_balancers(supervisor, loopback.service_account("service-controller")?, options.port);
    Ok(())
}

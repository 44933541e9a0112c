//! Starts the components that run on top of the API server, each with its own identity.

mod announced;
mod built_in_objects;
mod load_balancers;
mod reserved;
mod role;

use std::{collections::HashMap, net::SocketAddr, sync::Arc};

use addons::{manifests, metrics_api, objects, remove};
use anyhow::Context as _;
use api_client::Client;
use cluster_config::{built_ins::BuiltIn, options::ClusterOptions, parts};
use credentials::generation::{Credentials, KeyGeneration};
use host::supervisor::{Supervisor, restarting};
use node_agent::node::{Clients, Node};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub use crate::election::Leadership;
use crate::{
    api_server,
    election::Candidate,
    loopback::{CONTROLLER_MANAGER, Loopback},
    membership::servers,
    monitoring,
};

/// The default controllers, and those that joining nodes need.
const CONTROLLERS: [&str; 4] =
    ["*", "bootstrap-signer-controller", "token-cleaner-controller", "kubelet-serving-approving-controller"];

/// The Lease for Rudder's own controllers, which run also while upstream's controller manager holds its Lease.
const SINGLETONS_LEASE: &str = "rudder-controllers";
/// Only the servers that send notifications compete for it, so one without that setting cannot silence them.
const NOTIFICATIONS_LEASE: &str = "rudder-notifications";

/// What this server may lead, beside the components that [`start`] has started.
pub struct Leaderships {
    /// For Rudder's own controllers.
    pub singletons: Leadership,
    /// `None` if this server sends no notifications.
    pub notifications: Option<Leadership>,
}

/// This server's name in the Leases.
fn identity(options: &ClusterOptions, node: &Node) -> String {
    if options.store.is_embedded() {
        return node.name.clone();
    }
    format!("{}_{}", node.name, SocketAddr::new(node.address, options.port))
}

/// The controllers' part of the keys: the authorities' bundle, the signer's key and the service account key.
fn signing_keys(current: &Arc<KeyGeneration>) -> (String, String, String) {
    let keys = &current.keys;
    (keys.authority.certificate().to_owned(), keys.authority.key().to_owned(), keys.service_accounts.clone())
}

fn server_names(store: client::Client) -> manifests::ListServers {
    Arc::new(move || {
        let store = store.clone();
        Box::pin(async move { Ok(servers::list(&store).await?.into_iter().map(|server| server.name).collect()) })
    })
}

/// Starts the control plane and the local node. `setup` is the client that may write the add-on objects.
pub fn start(
    supervisor: &mut Supervisor,
    options: &ClusterOptions,
    node: &Node,
    loopback: &Loopback,
    credentials: &Credentials,
    setup: &Client,
    (api, store): (&apiserver::Handle, &client::Client),
) -> anyhow::Result<Leaderships> {
    let servers = api.servers();
    let pages = api.metrics_pages();
    let manager = loopback.client(CONTROLLER_MANAGER, &[])?.with_user_agent("kube-controller-manager").with_metrics();
    monitoring::CONTROLLER_MANAGER.serve(supervisor, pages, &manager);
    let address = servers.own().context("the API server advertises no address")?;
    let candidate = Candidate {
        identity: identity(options, node),
        address,
        servers: servers.clone(),
        // Servers that advertise one address, such as a load balancer's, look like one.
        may_be_alone: options.store.is_embedded() && api_server::advertised(options)?.is_none(),
        reader: manager.clone(),
    };
    let singletons = candidate.campaign(supervisor, SINGLETONS_LEASE, setup.clone());
    let notifications =
        options.notifications.is_on().then(|| candidate.campaign(supervisor, NOTIFICATIONS_LEASE, setup.clone()));
    let managing = candidate.campaign(supervisor, "kube-controller-manager", manager.clone());
    let accounts = Mutex::new(HashMap::<String, Client>::new());
    let own = loopback.clone();
    let fallback = manager.clone();
    let account = move |account: &str| {
        let mut accounts = accounts.lock();
        if let Some(client) = accounts.get(account) {
            return client.clone();
        }
        match own.service_account(account) {
            Ok(client) => {
                let client = client.with_user_agent("kube-controller-manager").with_metrics_of(&fallback);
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
        cluster_cidrs: node.ranges.cluster_cidr.strings(),
        allocate_node_cidrs: true,
        certificates: controllers::CertificateOptions {
            api_server_hosts: api_server::hosts(options, node)?,
            service_cidrs: node.ranges.service_cidr.strings(),
            cluster_domain: node.ranges.cluster_domain.clone(),
            protect_existing_nodes: true,
            reserved_node_names: vec![node.name.clone()],
            ..controllers::CertificateOptions::default()
        },
        volumes: controllers::VolumeOptions { trash_retention: options.volume_trash },
        ..controllers::Options::new(manager, account)
    };
    let controllers = parts::tune_controllers(options, controllers)?;
    let keys = credentials.clone();
    let records = store.clone();
    managing.spawn(supervisor, "controllers", move |term, stop| {
        let client = term.fence(&controllers.client);
        let client_for = controllers.client_for.clone();
        let client_for = Arc::new(move |account: &str| term.fence(&client_for(account)));
        let options = controllers::Options { client, client_for, ..controllers.clone() };
        let store = records.clone();
        let has_run = Arc::default();
        restarting(keys.clone(), signing_keys, stop, move |current, stop| {
            let (authority, key, token_key) = signing_keys(&current);
            let root_ca = Some(authority.clone());
            let signer = Some((authority, key));
            reserved::run_controllers(
                store.clone(),
                controllers::Options { root_ca, signer, service_account_key: Some(token_key), ..options.clone() },
                Arc::clone(&has_run),
                stop,
            )
        })
    });

    if node.virtual_ip.is_none() {
        let client = setup.clone();
        let own = SocketAddr::new(address, options.port);
        singletons.spawn(supervisor, "cluster-info", move |term, stop| {
            let followed = announced::follow(term.fence(&client), servers.clone(), own);
            async move { stop.run_until_cancelled(followed).await.unwrap_or(Ok(())) }
        });
    }
    let labeller = setup.clone();
    let name = node.name.clone();
    supervisor.spawn("role label", move |stop| {
        let kept = role::keep_labelled(labeller.clone(), name.clone());
        async move { stop.run_until_cancelled(kept).await.unwrap_or(Ok(())) }
    });

    let witness = (setup.clone(), node.name.clone(), node.reachability.silent());
    supervisor.spawn("silent machines", move |stop| {
        let (client, name, silent) = witness.clone();
        async move {
            stop.run_until_cancelled(controllers::report_silent_machines(client, &name, silent)).await;
            anyhow::Ok(())
        }
    });

    let dns = network::dns::Options {
        addresses: node.ranges.dns_addresses()?,
        domain: node.ranges.cluster_domain.clone(),
        ..network::dns::Options::new(node.ranges.dns()?)
    };
    let reporter = setup.clone();
    let parts = node.built_ins.clone();
    singletons.spawn(supervisor, "DNS settings", move |term, stop| {
        let client = term.fence(&reporter);
        let dns = dns.clone();
        let run = move |stop: CancellationToken| {
            let reported = network::dns::report_errors(client.clone(), dns.clone());
            async move { stop.run_until_cancelled(reported).await.unwrap_or(Ok(())) }
        };
        // If CoreDNS replaces cluster DNS, it applies all of `coredns-custom`, and the warnings would be false.
        parts.switch(BuiltIn::Dns, run, || async { anyhow::Ok(()) })(stop)
    });

    let admin = setup.clone();
    let parts = node.built_ins.clone();
    let started = time::OffsetDateTime::now_utc().into();
    let has_cloud = options.node.parts.cloud.is_external();
    singletons.spawn(supervisor, "ingress controller", move |term, stop| {
        let client = term.fence(&admin);
        let remover = term.fence(&admin);
        let run = move |stop: CancellationToken| {
            let running = ingress::controller::run(client.clone(), started, has_cloud);
            async move { stop.run_until_cancelled(running).await.transpose().map(drop) }
        };
        parts.switch(BuiltIn::Ingress, run, move || ingress::controller::remove(remover.clone()))(stop)
    });

    let bound = api.address().context("the API server has no listener")?;
    let reachable = if bound.ip().is_unspecified() { SocketAddr::new(node.address, bound.port()) } else { bound };
    let shared_port = (reachable, api.virtual_host());
    let keys = credentials.clone();
    built_in_objects::start(supervisor, node, setup)?;
    manifests::start(supervisor, setup, &options.parts.manifests_dir, &node.name, server_names(store.clone()));
    let setup = setup.clone();
    let reader = loopback.client(objects::METRICS_USER, &[])?;
    let parts = node.built_ins.clone();
    singletons.spawn(supervisor, "metrics", move |term, stop| {
        let remover = term.fence(&setup);
        let setup = term.fence(&setup);
        let reader = reader.clone();
        let keys = keys.clone();
        let shared_port = shared_port.clone();
        let run = move |stop| metrics_api::run(setup.clone(), reader.clone(), shared_port.clone(), keys.clone(), stop);
        parts.switch(BuiltIn::Metrics, run, move || remove::metrics(remover.clone()))(stop)
    });

    let scheduling = parts::scheduler_options(options)?;
    let scheduler = loopback.client("system:kube-scheduler", &[])?.with_user_agent("kube-scheduler").with_metrics();
    monitoring::SCHEDULER.serve(supervisor, pages, &scheduler);
    candidate.campaign(supervisor, "kube-scheduler", scheduler.clone()).spawn(
        supervisor,
        "scheduler",
        move |term, stop| scheduler::run(term.fence(&scheduler), scheduling.clone(), stop),
    );

    let user = format!("system:node:{}", node.name);
    let clients = Clients {
        node: loopback.client(&user, &["system:nodes"])?.with_user_agent("kubelet").with_metrics(),
        proxy: loopback.client("system:kube-proxy", &[])?.with_user_agent("kube-proxy").with_metrics(),
        network: loopback.client(objects::NETWORK_USER, &[])?.with_user_agent("rudder-network"),
        pods: network::policies::PodSource::Pods,
        secrets: Some(loopback.client(CONTROLLER_MANAGER, &[])?.with_user_agent("rudder-ingress")),
        credentials: Some(credentials.clone()),
    };
    node.start(supervisor, clients, node.kubelet.clone())?;
    let balancer = loopback.service_account("service-controller")?;
    let port = options.port;
    let node = node.clone();
    let store = store.clone();
    singletons.spawn(supervisor, "load balancers", move |term, stop| {
        let client = term.fence(&balancer);
        let remover = term.fence(&balancer);
        let parts = node.built_ins.clone();
        let store = store.clone();
        let node = node.clone();
        let run = move |stop| load_balancers::run(client.clone(), store.clone(), node.clone(), port, stop);
        parts.switch(BuiltIn::LoadBalancer, run, move || remove::load_balancer(remover.clone()))(stop)
    });
    Ok(Leaderships { singletons, notifications })
}

//! What runs on top of the API server, and who each part is to it.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use api_client::{Client, LeaseTimings, Service};
use parking_lot::Mutex;
use tower::ServiceExt as _;

use super::{
    api_server,
    every_node::{self, Accounts, Node},
    running::Parts,
};
use crate::{
    addons,
    certificates::{self, Authority, Keys, Subject},
    options::Options,
    usage,
};

/// Beside the stock ones that run by default: those that let further nodes join.
const CONTROLLERS: [&str; 4] =
    ["*", "bootstrap-signer-controller", "token-cleaner-controller", "kubelet-serving-approving-controller"];

/// The API server, for parts of this process: the request skips the socket, not the checks.
#[derive(Clone)]
pub struct Inside {
    pub service: Service,
    pub authority: Arc<Authority>,
}

impl Inside {
    pub fn client(&self, user: &str, groups: &[&str]) -> Result<Client, certificates::Error> {
        let certificates = self.authority.inside(user, groups)?;
        let service = self.service.clone().map_request(move |mut request: http::Request<api_client::Body>| {
            request.extensions_mut().insert(certificates.clone());
            request
        });
        Ok(Client::over(Service::new(service)))
    }

    /// As a service account of `kube-system`.
    pub fn account(&self, name: &str) -> Result<Client, certificates::Error> {
        let groups = ["system:serviceaccounts", "system:serviceaccounts:kube-system"];
        self.client(&format!("system:serviceaccount:kube-system:{name}"), &groups)
    }
}

/// The identity and timings for the leases of controllers and scheduler. The identity survives a restart, so the new
/// process takes its leases over at once.
fn leader_election(options: &Options, node: &Node) -> anyhow::Result<(String, LeaseTimings)> {
    if !options.etcd_servers.is_empty() {
        let identity = format!("{}_{}", node.name, SocketAddr::new(node.address, options.port));
        return Ok((identity, LeaseTimings::default()));
    }
    // Only this process has the embedded store, so nobody waits to take over. With the usual 10 s to renew, an overloaded
    // machine would restart its controllers, which adds to the load.
    let seconds = Duration::from_secs;
    Ok((node.name.clone(), LeaseTimings::new(seconds(180), seconds(150), seconds(10))?))
}

/// Starts them all. `setup` may write the cluster's own objects.
pub fn start(
    parts: &mut Parts,
    options: &Options,
    node: &Node,
    inside: &Inside,
    keys: &Keys,
    setup: &Client,
) -> anyhow::Result<()> {
    let authority = inside.authority.certificate();
    let (identity, lease_timings) = leader_election(options, node)?;
    let manager = inside.client("system:kube-controller-manager", &[])?.with_user_agent("kube-controller-manager");
    let accounts = Mutex::new(HashMap::<String, Client>::new());
    let (own, fallback) = (inside.clone(), manager.clone());
    let account = move |account: &str| {
        let mut accounts = accounts.lock();
        if let Some(client) = accounts.get(account) {
            return client.clone();
        }
        match own.account(account) {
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
        signer: Some((authority.to_owned(), inside.authority.key().to_owned())),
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
    parts.add("controllers", move |stop| controllers::run(controllers.clone(), stop));

    let metrics = usage::Options {
        address: node.address,
        identity: inside.authority.issue(&Subject {
            user: usage::NAME,
            groups: &[],
            hosts: &[format!("{}.kube-system.svc", usage::NAME)],
        })?,
        authority: authority.to_owned(),
        front_proxy: keys.front_proxy.certificate().to_owned(),
    };
    let (setup, reader) = (setup.clone(), inside.client(addons::METRICS, &[])?);
    parts.add("metrics", move |stop| usage::run(setup.clone(), reader.clone(), metrics.clone(), stop));

    let scheduling = scheduler::Options { identity: Some(identity), lease_timings, ..scheduler::Options::default() };
    let scheduler = inside.client("system:kube-scheduler", &[])?.with_user_agent("kube-scheduler");
    parts.add("scheduler", move |stop| scheduler::run(scheduler.clone(), scheduling.clone(), stop));

    let user = format!("system:node:{}", node.name);
    let accounts = Accounts {
        node: inside.client(&user, &["system:nodes"])?.with_user_agent("kubelet"),
        proxy: inside.client("system:kube-proxy", &[])?.with_user_agent("kube-proxy"),
        network: inside.client(addons::NETWORK, &[])?.with_user_agent("rudder-network"),
    };
    let hosts = [node.name.clone(), node.address.to_string()];
    let identity = inside.authority.issue(&Subject { user: &user, groups: &["system:nodes"], hosts: &hosts })?;
    let kubelet = kubelet::Options {
        server_identity: Some((identity.certificates, identity.key)),
        client_ca: Some(authority.into()),
        ..node.kubelet.clone()
    };
    let caches = node.start(parts, accounts, kubelet)?;
    every_node::start_load_balancers(parts, inside.account("service-controller")?, caches, options.port);
    Ok(())
}

//! Starts and crashes the product's components: the API server, and a process with the controllers and the scheduler.

use std::time::Duration;

use api_client::{Key, LeaderLease, LeaseTimings, Term};
use apiserver::{Config, Fence, Handle, Service};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use testkit_api::store;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    actors::{HOST_PREFIX, LEASE, MANAGER, SCHEDULER, USER, leader},
    kubelet, link,
    world::{World, tell},
};

const SERVICE_CIDR: &str = "10.96.0.0/24";

pub struct ControlPlane {
    api_server: Mutex<Option<(Handle, CancellationToken)>>,
    /// The number of the host that runs the controllers, and the token that ends its process.
    controllers: Mutex<(u32, CancellationToken)>,
    /// Held by whoever stops and starts components, so that nothing runs twice by accident.
    pub restarts: tokio::sync::Mutex<()>,
    /// The controllers that are started.
    pub enabled: Mutex<Vec<String>>,
    /// The certificate and key that sign certificate requests. The key also signs tokens.
    signer: (String, String),
}

impl Default for ControlPlane {
    fn default() -> Self {
        let key = KeyPair::generate().expect("a key can be generated");
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = authority.self_signed(&key).expect("the parameters are valid");
        Self {
            api_server: Mutex::default(),
            controllers: Mutex::new((1, CancellationToken::new())),
            restarts: tokio::sync::Mutex::default(),
            enabled: Mutex::new(controllers::known_controllers().map(|(name, _)| name.to_owned()).collect()),
            signer: (certificate.pem(), key.serialize_pem()),
        }
    }
}

impl ControlPlane {
    /// The running API server, and the token that its crash cancels.
    pub fn api_server(&self) -> Option<(Service, CancellationToken)> {
        self.api_server.lock().as_ref().map(|(handle, crashed)| (handle.service(), crashed.clone()))
    }

    pub fn crash_api_server(&self) {
        if let Some((handle, crashed)) = self.api_server.lock().take() {
            crashed.cancel();
            // The server can reach nobody any more. This only ends its tasks.
            tokio::spawn(handle.stop());
        }
    }

    pub fn crash_controllers(&self) {
        self.controllers.lock().1.cancel();
    }

    /// The name of the host that runs the controllers.
    pub fn host(&self) -> String {
        format!("{HOST_PREFIX}{}", self.controllers.lock().0)
    }

    /// Makes the next start of the controllers happen on a new host. Returns the token that ends the old process.
    pub fn move_controllers(&self) -> CancellationToken {
        let mut controllers = self.controllers.lock();
        controllers.0 += 1;
        controllers.1.clone()
    }
}

/// The current term, if it is that of `host`.
pub fn fence(world: &World, host: &str) -> Option<Fence> {
    let objects = world.objects.lock();
    let lease = objects.get("leases", "kube-system", LEASE).filter(|_| leader(&objects) == host)?;
    Some(Fence::new(lease))
}

/// Each actor's token is its name. All have the permissions that they have in a real cluster.
fn token_file() -> String {
    let mut lines = vec![format!("{USER},{USER},,system:masters")];
    lines.extend([MANAGER, SCHEDULER].map(|name| format!("{name},system:{name},")));
    lines.extend(kubelet::NODES.map(|name| format!("{name},system:node:{name},,system:nodes")));
    lines.extend(
        controllers::known_controllers().map(|(_, account)| {
            format!("{account},system:serviceaccount:kube-system:{account},,system:serviceaccounts")
        }),
    );
    lines.join("\n")
}

/// Returns when an API server is serving. A start that a fault interrupts is repeated.
pub async fn start_api_server(world: &'static World) {
    loop {
        let config = Config {
            token_file: Some(token_file()),
            service_ranges: vec![SERVICE_CIDR.into()],
            versions: vec![("scheduling.k8s.io/v1alpha2".into(), true)],
            features: vec![("GenericWorkload".into(), true)],
            ..Config::default()
        };
        let crashed = CancellationToken::new();
        let channel = store::server::channel(world, crashed.clone());
        let connect = Box::new(|options| client::Client::over("store", channel, options));
        match apiserver::start_with_store(config, connect).await {
            Ok(handle) => {
                *world.control_plane.api_server.lock() = Some((handle, crashed));
                return;
            }
            Err(error) => tell(format_args!("the API server did not start: {error}")),
        }
        crashed.cancel();
        sleep(Duration::from_secs(1)).await;
    }
}

/// Starts a process that runs controllers and scheduler whenever it holds the leader Lease.
pub fn start_controllers(world: &'static World) {
    let (host, ended) = (world.control_plane.host(), CancellationToken::new());
    world.control_plane.controllers.lock().1 = ended.clone();
    // Renewals are rarer than by default, because they would be most of the work in a run.
    let [duration, deadline, retry] = [45, 35, 10].map(Duration::from_secs);
    let timings = LeaseTimings::new(duration, deadline, retry).expect("the timings are valid");
    tokio::spawn(ended.clone().run_until_cancelled_owned(async move {
        loop {
            let client = link::client(world, MANAGER, &host, &ended);
            let lease = LeaderLease::new(client, "kube-system", LEASE, &host).with_timings(timings);
            let lost = lease.lead(MANAGER, &CancellationToken::new(), |term| lead(world, &host, &ended, term)).await;
            tell(format_args!("{host} no longer leads: {lost:?}"));
        }
    }));
}

/// Restarts the process with only these controllers and the scheduler.
pub fn run_only(world: &'static World, controllers: Vec<String>) {
    *world.control_plane.enabled.lock() = controllers;
    world.control_plane.crash_controllers();
    start_controllers(world);
}

/// A controller manager with its own leader election, as `rudder controller-manager` runs it.
pub async fn standalone_manager(
    world: &'static World,
    controllers: Vec<String>,
    stop: CancellationToken,
) -> Result<(), controllers::Error> {
    const NAME: &str = "standalone";
    let client = move |name: &str| link::client(world, name, NAME, &CancellationToken::new());
    let (identity, lease) = (Some(NAME.to_owned()), Key::new("kube-system", NAME));
    // The manager's own role allows no other Lease than that of the first process.
    let options =
        controllers::Options { controllers, identity, lease, ..controllers::Options::new(client(USER), client) };
    controllers::run(options, stop).await
}

async fn lead(world: &'static World, host: &str, ended: &CancellationToken, term: Term) {
    // Background tasks end with the term.
    let stop = CancellationToken::new();
    let _stops = stop.clone().drop_guard();
    let (host, ended) = (host.to_owned(), ended.clone());
    let client = move |name: &str| term.fence(&link::client(world, name, &host, &ended));
    let manager = client(MANAGER);
    let scheduler = client(SCHEDULER).with_informers_of(&manager);
    let ControlPlane { enabled, signer, .. } = &world.control_plane;
    let options = controllers::Options {
        controllers: enabled.lock().clone(),
        cluster_cidrs: vec!["10.244.0.0/16".into()],
        allocate_node_cidrs: true,
        root_ca: Some("the root authority".into()),
        signer: Some(signer.clone()),
        service_account_key: Some(signer.1.clone()),
        certificates: controllers::CertificateOptions {
            api_server_hosts: vec!["192.0.2.100".into()],
            ..controllers::CertificateOptions::default()
        },
        ..controllers::Options::new(manager, client)
    };
    tokio::select! {
        ended = controllers::run(options, stop.clone()) => world.fail(format_args!("the controllers ended: {ended:?}")),
        ended = scheduler::run(scheduler, scheduler::Options::default(), stop) => {
            world.fail(format_args!("the scheduler ended: {ended:?}"));
        }
    }
}

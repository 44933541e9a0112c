//! Starts the product's components: the API server, and a process with the controllers and the scheduler.

use std::time::Duration;

use api_client::{Key, LeaderLease, LeaseTimings, Term};
use apiserver::Config;
use testkit_api::store;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    actors::{LEASE, MANAGER, SCHEDULER, USER, WITNESS},
    kubelet, link,
    processes::ControlPlane,
    world::{World, tell},
};

const SERVICE_CIDR: &str = "10.96.0.0/24";

/// Each actor's token is its name. All have the permissions that they have in a real cluster.
fn token_file() -> String {
    let mut lines = Vec::from([USER, WITNESS].map(|name| format!("{name},{name},,system:masters")));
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
        let store_access = apiserver::StoreAccess { connect, space: None };
        match apiserver::start(config, Some(store_access)).await {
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
    let host = world.control_plane.host();
    let ended = CancellationToken::new();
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
    let identity = Some(NAME.to_owned());
    let lease = Key::new("kube-system", NAME);
    // The manager's own role allows no other Lease than that of the first process.
    let options =
        controllers::Options { controllers, identity, lease, ..controllers::Options::new(client(USER), client) };
    controllers::run(options, stop).await
}

async fn lead(world: &'static World, host: &str, ended: &CancellationToken, term: Term) {
    // Background tasks end with the term.
    let stop = CancellationToken::new();
    let _stops = stop.clone().drop_guard();
    let host = host.to_owned();
    let ended = ended.clone();
    let client = move |name: &str| term.fence(&link::client(world, name, &host, &ended));
    let manager = client(MANAGER);
    let scheduler = client(SCHEDULER).with_informers_of(&manager);
    let ControlPlane { enabled, signer, .. } = &world.control_plane;
    let options = controllers::Options {
        controllers: enabled.lock().clone(),
        cluster_cidrs: vec!["10.244.0.0/16".into()],
        allocate_node_cidrs: true,
        root_ca: Some(include_str!("root_ca.pem").into()),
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

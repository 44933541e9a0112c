//! A simulated node: the requests of a kubelet whose containers start and stop at once.
//!
//! This file has the Node and its Lease, [`pods`] the pods, [`status`] what both report, and [`events`] the Events.

mod events;
mod pods;
mod status;

use std::{
    cell::{Cell, RefCell},
    net::Ipv4Addr,
    rc::Rc,
    time::{Duration, Instant, SystemTime},
};

use anyhow::Context as _;
use host::backoff::Backoff;
use hyper::Method;
use tokio::{sync::Mutex, task::spawn_local, time::sleep};

pub use self::pods::pod_path;
use super::{
    Load,
    client::{Client, Error, Verb},
    message::{self, Object},
    reflector::Event,
    slo::{Operation, Slo},
};

/// The interval of Lease renewals and of checks of the Node's status, and the timeout of their requests.
const HEARTBEAT: Duration = Duration::from_secs(10);
/// How often a status that has not changed is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// What the kubelet and kube-proxy watch on every node.
const SERVICE_WATCHES: [&str; 3] = [
    "/api/v1/services?fieldSelector=spec.clusterIP!%3DNone",
    "/api/v1/services?fieldSelector=spec.clusterIP!%3DNone&labelSelector=!service.kubernetes.io%2Fservice-proxy-name",
    "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=!service.kubernetes.io%2Fheadless",
];

const REGISTER: Operation = Operation(Slo::Write, "create node");
const REPORT: Operation = Operation(Slo::Write, "patch node status");
const GET_LEASE: Operation = Operation(Slo::Get, "get lease");
pub const WRITE_LEASE: Operation = Operation(Slo::Write, "write lease");

pub struct Kubelet {
    name: String,
    address: Ipv4Addr,
    client: Rc<Client>,
    load: Rc<Load>,
    pod_range: Cell<Ipv4Addr>,
    /// What the API server says of the node.
    is_ready: Cell<bool>,
    pods: RefCell<pods::Pods>,
    /// A kubelet writes one pod's status at a time.
    status_writer: Mutex<()>,
    /// `None` on a quiet node.
    events: Option<events::Events>,
}

/// A node's name and address. A server that calls that address is refused at once.
fn identity(number: u32) -> (String, Ipv4Addr) {
    (format!("node-{number}"), Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + number))
}

pub fn new_node(number: u32) -> serde_json::Value {
    let (name, address) = identity(number);
    status::node(&name, number, address)
}

impl Kubelet {
    /// Registers a node, which then runs for as long as the runtime.
    pub async fn start(load: Rc<Load>, number: u32) -> anyhow::Result<()> {
        let (name, address) = identity(number);
        let client = load.client(&format!("system:node:{name}"), "system:nodes", "kubelet/v1.37.3")?;
        let kubelet = Rc::new(Kubelet {
            events: (!load.has_quiet_nodes).then(|| events::Events::start(client.clone(), &name)),
            name,
            address,
            client,
            load,
            pod_range: Cell::new(Ipv4Addr::UNSPECIFIED),
            is_ready: Cell::new(true),
            pods: RefCell::default(),
            status_writer: Mutex::default(),
        });
        let node = Verb::json(Method::POST, new_node(number));
        let node = kubelet.client.call(REGISTER, node, "/api/v1/nodes").await.context("register a node")?;
        let uid = Object::unwrap(&node).context("a Node is not in protobuf")?.uid();
        let lease = message::new_lease_metadata(&kubelet.name, uid);
        let lease = kubelet.write_lease(Method::POST, LEASES, &lease).await.context("create a node's Lease")?;
        spawn_local(kubelet.run(lease));
        Ok(())
    }

    async fn run(self: Rc<Self>, lease: Vec<u8>) {
        let this = self.clone();
        let mut was_usable = false;
        let own = format!("metadata.name={}", self.name);
        let _node = self.load.reflectors.start(&self.client, ("/api/v1/nodes", &own), 5, move |event| {
            if let Event::Changed(node) = event {
                was_usable = this.observe_node(node, was_usable);
            }
        });
        let this = self.clone();
        let own = format!("spec.nodeName={}", self.name);
        let _pods =
            self.load.reflectors.start(&self.client, ("/api/v1/pods", &own), 5, move |event| this.observe_pods(event));
        let watch = |target: &str| self.load.reflectors.start_at(&self.client, target.to_owned(), 5, |_| {});
        let _services = (!self.load.has_quiet_nodes).then(|| SERVICE_WATCHES.map(watch));
        // Real nodes have not all started in the same moment.
        sleep(HEARTBEAT.mul_f64(rand::random())).await;
        tokio::join!(self.renew_lease(lease), self.report_status());
    }

    /// Returns whether pods can be scheduled to the node.
    fn observe_node(&self, node: Object<'_>, was_usable: bool) -> bool {
        let range = node.node_pod_range().split_once('/').and_then(|(address, _)| address.parse().ok());
        self.pod_range.set(range.unwrap_or(Ipv4Addr::UNSPECIFIED));
        self.is_ready.set(node.node_is_ready());
        let is_usable = node.node_is_usable();
        self.load.ledger.borrow_mut().node_changes(was_usable, is_usable);
        is_usable
    }

    /// Takes and returns the Lease's metadata.
    async fn write_lease(&self, method: Method, path: &str, metadata: &[u8]) -> Result<Vec<u8>, Error> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let lease = Verb::protobuf(method, message::lease(metadata, &self.name, now));
        self.client.call_within(HEARTBEAT, WRITE_LEASE, lease, path).await.map(|lease| metadata_of(&lease))
    }

    async fn renew_lease(&self, mut metadata: Vec<u8>) {
        let path = format!("{LEASES}/{}", self.name);
        loop {
            // A kubelet tries five times with the Lease that it has, and five more after it has read it again.
            for attempt in 1..=10 {
                match self.write_lease(Method::PUT, &path, &metadata).await {
                    Ok(written) => {
                        metadata = written;
                        break;
                    }
                    Err(error) if error.is_status(409) || attempt == 5 => metadata = self.read_lease(&path).await,
                    Err(_counted) => {}
                }
            }
            sleep(HEARTBEAT.mul_f64(rand::random_range(1.0..1.04))).await;
        }
    }

    async fn read_lease(&self, path: &str) -> Vec<u8> {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(7));
        loop {
            if let Ok(lease) = self.client.call_within(HEARTBEAT, GET_LEASE, Verb::GET, path).await {
                return metadata_of(&lease);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn report_status(&self) {
        let path = format!("/api/v1/nodes/{}/status", self.name);
        let mut due = Instant::now() + REPORT_INTERVAL.mul_f64(rand::random());
        loop {
            if !self.is_ready.get() || Instant::now() >= due {
                let patch = Verb::json(Method::PATCH, status::node_heartbeat());
                if self.client.call_within(HEARTBEAT, REPORT, patch, &path).await.is_ok() {
                    due = Instant::now() + REPORT_INTERVAL;
                }
            }
            sleep(HEARTBEAT).await;
        }
    }
}

fn metadata_of(envelope: &[u8]) -> Vec<u8> {
    Object::unwrap(envelope).map(Object::metadata).unwrap_or_default().to_vec()
}

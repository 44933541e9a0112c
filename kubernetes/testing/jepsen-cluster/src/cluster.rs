//! Three servers and a worker, each on a test machine. Their traffic to each other goes through `jepsen`'s switch.

use std::{fs, io, net::Ipv4Addr, os::unix::fs::symlink, path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use api_client::Client;
use futures::future::try_join_all;
use http::Method;
use jepsen::{
    clock::{self, Clock},
    network::{faults::Mesh, interface, switch::Switch},
    stall::Gate,
};
use testkit::{
    Machine,
    lan::{Lan, SHARED},
};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep, timeout},
};

use crate::{check::leaders, disk};

/// The machines below this index are servers.
pub const SERVERS: usize = 3;
pub const WORKER: usize = SERVERS;
/// Small, so that addresses are used again all the time.
pub const SERVICE_RANGE: &str = "10.96.0.0/28";
pub const USER_AGENT: &str = "rudder-jepsen";
pub const STORE: &str = "/var/lib/rudder/store";
const START_LIMIT: Duration = Duration::from_secs(300);

/// What only some faults need of the servers' machines.
#[derive(Clone, Copy)]
pub struct Needs {
    pub disks: bool,
    pub clocks: bool,
    pub gates: bool,
}

pub struct Cluster {
    pub hosts: Vec<Machine>,
    pub switch: Switch,
    /// The servers' wall clocks, if a fault needs them.
    pub clocks: Vec<Clock>,
    /// What slows or hangs the servers' files, if a fault needs it.
    pub gates: Vec<Gate>,
    has_disks: bool,
}

impl Cluster {
    pub async fn start(lan: &Lan, binary: &Path, needs: Needs, seed: u64) -> Result<Arc<Self>> {
        let hosts: Vec<_> = lan.hosts(SERVERS + 1).into_iter().map(|host| Machine::new(host, binary)).collect();
        let mut clocks = Vec::new();
        if needs.clocks {
            clock::check(binary)?;
            for host in &hosts[..SERVERS] {
                clocks.push(Clock::new(format!("{SHARED}/clock-{}", host.name()).into(), false)?);
            }
        }
        let gates = (0..SERVERS).filter(|_| needs.gates).map(|_| Gate::new(Path::new(disk::DATA_DIR))).collect();
        let cluster = Self { hosts, switch: Switch::start(seed)?, clocks, gates, has_disks: needs.disks };
        fs::write(format!("{SHARED}/audit-policy.json"), leaders::audit_policy().to_string())?;
        for machine in 0..=WORKER {
            cluster.after_boot(machine)?;
        }
        cluster.spawn(0);
        cluster.ready(0).await?;
        for machine in 1..=WORKER {
            cluster.join(machine, 0, "");
        }
        try_join_all((1..=WORKER).map(|machine| cluster.ready(machine))).await?;
        Ok(Arc::new(cluster))
    }

    pub fn name(&self, machine: usize) -> &str {
        self.hosts[machine].name()
    }

    /// The links between the first `count` machines.
    pub fn mesh(&self, count: usize) -> Mesh<'_> {
        Mesh {
            switch: &self.switch,
            nodes: self.hosts[..count].iter().map(|host| (host.name(), host.address())).collect(),
        }
    }

    fn after_boot(&self, machine: usize) -> Result<()> {
        if self.has_disks && machine != WORKER {
            disk::mount(&self.hosts[machine]);
        }
        self.connect(machine)
    }

    /// Routes a machine's packets for the other machines through the switch. The test's own stay on the bridge.
    fn connect(&self, machine: usize) -> Result<()> {
        let host = &self.hosts[machine];
        let own = Ipv4Addr::new(10, 77, 0, host.address().octets()[3]);
        let tun = host.network().run(|| interface::tun(own)).context("cannot make a TUN device")?;
        self.switch.connect(host.address(), tun);
        for other in self.hosts.iter().filter(|other| other.address() != host.address()) {
            host.must(&format!("ip route add {} dev {} src {}", other.address(), interface::NAME, host.address()));
        }
        // The path to the machine's files changes at each boot.
        let socket = store_socket(machine);
        fs::remove_file(&socket)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        Ok(symlink(host.path("/var/lib/rudder/store.sock"), socket)?)
    }

    fn flags(&self, machine: usize) -> String {
        let node = format!("--node-ip {}", self.hosts[machine].address());
        if machine == WORKER {
            return node;
        }
        format!(
            "{node} --service-cidr {SERVICE_RANGE} --apiserver-arg audit-policy-file={SHARED}/audit-policy.json \
             --apiserver-arg audit-log-maxsize=0 --apiserver-arg audit-log-path={}",
            self.audit_log(machine)
        )
    }

    /// It is not on the server's disk, which may be lost.
    pub fn audit_log(&self, server: usize) -> String {
        format!("{SHARED}/audit-{}.jsonl", self.name(server))
    }

    /// Starts `rudder` on a machine that is part of the cluster.
    pub fn spawn(&self, machine: usize) {
        let join = if machine == WORKER { format!("join {}", self.hosts[0].url()) } else { String::new() };
        self.launch(machine, &join);
    }

    /// Starts `rudder join` with a token from `server`.
    pub fn join(&self, machine: usize, server: usize, flags: &str) {
        let role = if machine == WORKER { "" } else { "--control-plane" };
        let arguments = block_in_place(|| self.hosts[server].join_arguments(role));
        self.launch(machine, &format!("{arguments} {flags}"));
    }

    fn launch(&self, machine: usize, arguments: &str) {
        let variables = self.clocks.get(machine).map(|clock| clock.environment().expect("the library was checked"));
        let variables: Vec<String> =
            variables.iter().flatten().map(|(name, value)| format!("{name}={}", value.display())).collect();
        let arguments = format!("{arguments} {}", self.flags(machine));
        let spawn = || self.hosts[machine].spawn_with(&variables.join(" "), &arguments);
        block_in_place(|| match self.gates.get(machine) {
            Some(gate) => gate.enclose(spawn).expect("the kernel has seccomp"),
            None => spawn(),
        });
    }

    /// Signals `rudder` and waits until it has exited.
    pub async fn end(&self, machine: usize, signal: i32) -> Result<()> {
        let service = self.hosts[machine].process();
        service.signal(signal);
        let status = patiently(START_LIMIT, async || service.status().context("rudder does not exit")).await?;
        ensure!(signal == libc::SIGKILL || status.success(), "{} stopped with {status}", self.name(machine));
        Ok(())
    }

    /// Waits until `rudder` has started and, on a server, its API server is ready. An exit is an error.
    pub async fn ready(&self, machine: usize) -> Result<()> {
        let service = self.hosts[machine].process();
        let is_ready = async || {
            if let Some(status) = service.status() {
                return Ok(Some(status));
            }
            ensure!(self.hosts[machine].says_ready(), "it has not said that it is ready");
            if machine != WORKER {
                self.client(machine)?.request_bytes(Method::GET, "/readyz", None).await?;
            }
            Ok(None)
        };
        match patiently(START_LIMIT, is_ready).await.with_context(|| format!("{} is not ready", self.name(machine)))? {
            Some(status) => bail!("rudder on {} has exited by itself with {status}", self.name(machine)),
            None => Ok(()),
        }
    }

    pub async fn all_ready(&self) -> Result<()> {
        try_join_all((0..=WORKER).map(|machine| self.ready(machine))).await.map(drop)
    }

    pub fn power_off(&self, machine: usize) {
        self.switch.disconnect(self.hosts[machine].address());
        block_in_place(|| self.hosts[machine].power_off());
    }

    pub fn power_on(&self, machine: usize, with_empty_disk: bool) -> Result<()> {
        let host = &self.hosts[machine];
        block_in_place(|| {
            if with_empty_disk {
                host.wipe()
            } else {
                host.power_on()
            }
            self.after_boot(machine)
        })
    }

    /// An administrator's client. It stays valid when the server is replaced.
    pub fn client(&self, server: usize) -> Result<Client> {
        Ok(self.hosts[server].try_client()?.with_user_agent(USER_AGENT))
    }

    /// Hands the store's leadership to the next server, and returns that.
    pub async fn move_store_leader(&self, leader: usize) -> Result<usize> {
        let next = (leader + 1) % SERVERS;
        let header = store(next)?.status(&store_endpoint(next)).await?.header.context("no header")?;
        store(leader)?.move_leader(&store_endpoint(leader), proto::MemberId(header.member_id)).await?;
        // A server that does not register in the new term is dropped for that, which would hide a fault.
        sleep(Duration::from_secs(3)).await;
        Ok(next)
    }

    /// The server whose member leads the store.
    pub async fn store_leader(&self) -> Result<usize> {
        patiently(START_LIMIT, async || {
            for server in 0..SERVERS {
                let status = store(server)?.status(&store_endpoint(server)).await?;
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok(server);
                }
            }
            bail!("the store has no leader")
        })
        .await
    }
}

fn store_socket(machine: usize) -> String {
    format!("/run/store-{machine}.sock")
}

pub fn store_endpoint(server: usize) -> String {
    format!("unix://{}", store_socket(server))
}

/// A client of one server's member of the store.
pub fn store(server: usize) -> Result<client::Client> {
    Ok(client::Client::connect([store_endpoint(server)])?)
}

/// Repeats `attempt` until it succeeds. After `limit` its last error is returned.
pub async fn patiently<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match timeout(Duration::from_secs(20), attempt()).await.context("no answer").and_then(|outcome| outcome) {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            outcome => return outcome,
        }
    }
}

//! Servers as processes: started, awaited, killed and started again.
//!
//! A server is any binary that takes etcd's flags and logs JSON lines; etcd and Pintle are run alike. A [`Node`] is
//! ready when it has logged `ready to serve client requests`, and everything that it logs is kept beside its data.
//! A dropped node is killed, and so is every node whose harness dies.

use std::{
    ffi::OsString,
    fs::{File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom},
    net::Ipv4Addr,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use jepsen::stall::Gate;
use launch::Process;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tonic::transport::{Channel, Endpoint};

use crate::tls::Tls;

/// How long a node may take to get ready. Generous: a recovery is bounded by the test that measures it, not here.
pub const READY_LIMIT: Duration = Duration::from_secs(60);
/// A thread that waits for the disk stops when it has its answer.
const FREEZE_LIMIT: Duration = Duration::from_secs(30);
const LOG_TAIL_LINES: usize = 30;

/// What a node listens at on a host of its own.
const HOST_CLIENT_PORT: u16 = 2379;
const HOST_PEER_PORT: u16 = 2380;

/// On a host of the node's own nothing needs to be claimed.
struct Port {
    address: Ipv4Addr,
    number: u16,
    _claim: Option<launch::Port>,
}

/// Where a node runs that does not share this process's network, limits or clock.
#[derive(Clone)]
pub struct Host {
    pub address: Ipv4Addr,
    /// Moves the calling process there. It runs between fork and exec, so it may do no more than system calls.
    pub enter: Arc<dyn Fn() -> io::Result<()> + Send + Sync>,
    pub environment: Vec<(String, OsString)>,
}

impl Port {
    fn claim() -> Result<Port> {
        let claim = launch::Port::claim()?;
        Ok(Port { address: Ipv4Addr::LOCALHOST, number: claim.number, _claim: Some(claim) })
    }

    fn url(&self, scheme: &str) -> String {
        format!("{scheme}://{}:{}", self.address, self.number)
    }
}

/// The binary under test.
#[derive(Clone, Debug)]
pub struct Target {
    binary: Arc<Path>,
    is_pintle: bool,
    tls: Option<Tls>,
}

impl Target {
    pub fn new(binary: &Path) -> Result<Target> {
        let binary = binary.canonicalize().with_context(|| format!("no server at {}", binary.display()))?;
        let output = Command::new(&binary).arg("--version").output();
        let version = output.with_context(|| format!("{} cannot be run", binary.display()))?.stdout;
        let is_pintle = String::from_utf8_lossy(&version).contains("Pintle Version");
        Ok(Target { binary: binary.into(), is_pintle, tls: None })
    }

    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Pintle, and not etcd, by what it says of its version.
    pub fn is_pintle(&self) -> bool {
        self.is_pintle
    }

    /// Clients and members then have to show certificates.
    pub fn over_tls(self, tls: Tls) -> Target {
        Target { tls: Some(tls), ..self }
    }

    fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// The name of the binary, for reports.
    pub fn label(&self) -> String {
        self.binary.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned())
    }
}

/// One member: its ports, data and log outlive its processes.
pub struct Node {
    target: Target,
    name: String,
    client: Port,
    peer: Port,
    initial_cluster: String,
    /// Whether the cluster was there before the member.
    joins: bool,
    data_dir: PathBuf,
    log: PathBuf,
    flags: Vec<String>,
    host: Option<Host>,
    gate: Option<Gate>,
    process: Option<Process>,
}

impl Node {
    /// A cluster of one with its data in `data_dir` and its log beside it; not started yet.
    pub fn single(target: &Target, data_dir: &Path, flags: &[String]) -> Result<Node> {
        let mut node = Node::new(target, "n1", data_dir.to_path_buf(), flags)?;
        node.initial_cluster = format!("n1={}", node.peer_url());
        Ok(node)
    }

    fn new(target: &Target, name: &str, data_dir: PathBuf, flags: &[String]) -> Result<Node> {
        Ok(Node {
            target: target.clone(),
            name: name.to_owned(),
            client: Port::claim()?,
            peer: Port::claim()?,
            initial_cluster: String::new(),
            joins: false,
            log: data_dir.with_extension("log"),
            data_dir,
            flags: flags.to_vec(),
            host: None,
            gate: None,
            process: None,
        })
    }

    /// A member on a host of its own, with its log wherever it is wanted. It belongs to no cluster yet.
    pub fn on_host(target: &Target, name: &str, data_dir: PathBuf, log: PathBuf, flags: &[String], host: Host) -> Node {
        let port = |number| Port { address: host.address, number, _claim: None };
        Node {
            target: target.clone(),
            name: name.to_owned(),
            client: port(HOST_CLIENT_PORT),
            peer: port(HOST_PEER_PORT),
            initial_cluster: String::new(),
            joins: false,
            data_dir,
            log,
            flags: flags.to_vec(),
            host: Some(host),
            gate: None,
            process: None,
        }
    }

    /// Makes it one of the first members (`name=peer-url,…`) of a new cluster.
    pub fn found(&mut self, initial_cluster: String) {
        assert!(self.process.is_none(), "a running node was told to found a cluster");
        self.initial_cluster = initial_cluster;
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Points a stopped node at other data.
    pub fn set_data_dir(&mut self, data_dir: &Path) {
        assert!(self.process.is_none(), "the data of a running node was exchanged");
        self.data_dir = data_dir.to_path_buf();
        self.log = data_dir.with_extension("log");
    }

    /// Makes it join a cluster of these members (`name=peer-url,…`), of which it is one.
    pub fn join(&mut self, initial_cluster: String) {
        assert!(self.process.is_none(), "a running node was told to join");
        self.initial_cluster = initial_cluster;
        self.joins = true;
    }

    /// Where the other members reach it.
    pub fn peer_url(&self) -> String {
        self.peer.url(self.target.scheme())
    }

    /// Where clients reach it.
    pub fn endpoint(&self) -> String {
        self.client.url(self.target.scheme())
    }

    pub fn pid(&self) -> Result<u32> {
        let pid = self.process.as_ref().map(Process::id);
        pid.with_context(|| format!("{} is not running", self.name))
    }

    /// Connects on first use and again after each failure.
    pub fn channel(&self) -> Channel {
        match &self.target.tls {
            Some(tls) => tls.channel(self.client.number),
            None => channel(&self.endpoint()),
        }
    }

    /// The response to an HTTP request without TLS. Any status but 200 is an error.
    pub async fn get(&self, path: &str) -> Result<String> {
        let address = format!("{}:{}", self.client.address, self.client.number);
        let mut stream = TcpStream::connect(&address).await?;
        // Version 1.0, so that the answer ends with the connection and comes in one piece.
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        let status = answer.lines().next().unwrap_or_default();
        ensure!(status.contains(" 200 "), "{path}: {status}");
        Ok(answer)
    }

    /// From its next start on, the gate can slow or hang its files.
    pub fn put_behind_gate(&mut self) -> Gate {
        self.gate.insert(Gate::new(&self.data_dir)).clone()
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self) -> Result<()> {
        assert!(self.process.is_none(), "{} was started twice", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = launch::member(&self.target.binary, &self.data_dir, &self.endpoint(), &self.peer_url());
        command
            .args(["--name", &self.name])
            .args(["--initial-cluster", &self.initial_cluster])
            .args(["--initial-cluster-state", if self.joins { "existing" } else { "new" }])
            .args(self.target.tls.iter().flat_map(Tls::flags))
            .args(&self.flags);
        if let Some(Host { enter, environment, .. }) = self.host.clone() {
            command.envs(environment);
            // SAFETY: a host's way in is made of system calls only.
            unsafe { command.pre_exec(move || enter()) };
        }
        let spawn = || Process::spawn(command, Some(log));
        let process = match &self.gate {
            Some(gate) => gate.enclose(spawn)?,
            None => spawn(),
        };
        self.process = Some(process.with_context(|| format!("cannot run {}", self.target.binary.display()))?);
        Ok(())
    }

    /// Waits until the started process serves clients; an error if it exits instead, or takes too long.
    pub async fn ready(&mut self) -> Result<()> {
        match self.ready_or_exit().await? {
            None => Ok(()),
            Some(status) => Err(anyhow!("{} exited with {status} instead of getting ready", self.name)),
        }
    }

    /// Waits until the started process serves clients (`None`) or has exited.
    pub async fn ready_or_exit(&mut self) -> Result<Option<ExitStatus>> {
        match self.ready_or_wait().await? {
            true => Ok(None),
            false => Ok(Some(self.exited().await?)),
        }
    }

    /// Waits until the started process serves clients, or is gone (false); [`Node::exited`] says how it ended.
    pub async fn ready_or_wait(&mut self) -> Result<bool> {
        let process = self.process.as_mut().with_context(|| format!("{} is not started", self.name))?;
        timeout(READY_LIMIT, process.ready())
            .await
            .map_err(|_| anyhow!("{} was not ready after {READY_LIMIT:?}", self.name))
    }

    pub async fn start(&mut self) -> Result<()> {
        self.spawn()?;
        self.ready().await
    }

    /// Sends SIGKILL and gives the moment just before.
    pub fn kill(&mut self) -> Result<Instant> {
        let killed = Instant::now();
        self.signal(libc::SIGKILL)?;
        Ok(killed)
    }

    /// Stops the process as SIGSTOP does. Afterwards none of its threads runs.
    pub async fn freeze(&self) -> Result<()> {
        self.signal(libc::SIGSTOP)?;
        let pid = self.pid()?;
        let stopped = tokio::task::spawn_blocking(move || {
            // SAFETY: a siginfo_t is plain data, for which zeros are a value.
            let mut told: libc::siginfo_t = unsafe { std::mem::zeroed() };
            // SAFETY: plain system call with a pointer to what lives here. The child is left to be waited for.
            match unsafe {
                libc::waitid(libc::P_PID, pid, &raw mut told, libc::WSTOPPED | libc::WEXITED | libc::WNOWAIT)
            } {
                0 => Ok(()),
                _ => Err(io::Error::last_os_error()),
            }
        });
        let stopped = timeout(FREEZE_LIMIT, stopped).await;
        stopped.with_context(|| format!("{} runs {FREEZE_LIMIT:?} after SIGSTOP", self.name))???;
        Ok(())
    }

    /// Asks the process to stop and waits for it.
    pub async fn terminate(&mut self, limit: Duration) -> Result<ExitStatus> {
        self.signal(libc::SIGTERM)?;
        timeout(limit, self.exited())
            .await
            .map_err(|_| anyhow!("{} did not stop within {limit:?} of SIGTERM", self.name))?
    }

    /// Waits until the process is gone; [`Node::exited`] says how it ended.
    pub async fn wait(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process {
            process.ended().await;
        }
        Ok(())
    }

    /// Whether a member that was removed may end so. etcd 3.5 panics if a read is in progress while it closes its store.
    pub(crate) fn may_end_removed_with(&self, status: ExitStatus) -> bool {
        const GO_PANIC: i32 = 2;
        status.success() || (!self.target.is_pintle() && status.code() == Some(GO_PANIC))
    }

    /// Waits until the process is gone and all it has logged is on file.
    pub async fn exited(&mut self) -> Result<ExitStatus> {
        let process = self.process.as_mut().with_context(|| format!("{} is not started", self.name))?;
        process.ended().await;
        let status = process.wait()?;
        self.process = None;
        Ok(status)
    }

    /// Waits until all is on file that a process has logged which is gone.
    pub async fn log_copied(&self) {
        if let Some(process) = &self.process {
            process.ended().await;
        }
    }

    /// Whether the process has ended by itself.
    pub fn has_exited(&mut self) -> Result<bool> {
        match &mut self.process {
            Some(process) => Ok(process.try_wait()?.is_some()),
            None => Ok(true),
        }
    }

    pub fn signal(&self, signal: libc::c_int) -> Result<()> {
        let process = self.process.as_ref().with_context(|| format!("{} is not running", self.name))?;
        process.signal(signal).with_context(|| format!("cannot signal {}", self.name))
    }

    /// How much has been logged so far: where the log of the next start begins.
    pub fn log_length(&self) -> u64 {
        self.log.metadata().map_or(0, |metadata| metadata.len())
    }

    /// What has been logged from a byte on.
    pub fn log_from(&self, start: u64) -> Result<String> {
        let mut file = File::open(&self.log)?;
        file.seek(SeekFrom::Start(start))?;
        let mut log = Vec::new();
        file.read_to_end(&mut log)?;
        Ok(String::from_utf8_lossy(&log).into_owned())
    }

    /// The last lines of the log, headed by the node's name, for failure reports.
    pub fn log_tail(&self) -> String {
        let log = self.log_from(0).unwrap_or_else(|error| format!("(no log: {error})"));
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("--- {} ({}) ---\n{tail}\n", self.name, self.log.display())
    }
}

/// A channel that connects on first use. Timeouts of calls are the caller's.
pub fn channel(endpoint: &str) -> Channel {
    endpoint_of(endpoint).connect_lazy()
}

/// How all connections are made.
pub fn endpoint_of(url: &str) -> Endpoint {
    Endpoint::from_shared(url.to_owned())
        .expect("the endpoint is made of a port number")
        .connect_timeout(Duration::from_millis(500))
        .tcp_nodelay(true)
}

/// The members of one cluster.
pub struct Cluster {
    pub nodes: Vec<Node>,
    target: Target,
    dir: PathBuf,
    flags: Vec<String>,
    /// How many members there have ever been.
    named: usize,
}

impl Cluster {
    /// A cluster of nodes on hosts of their own, not started yet.
    pub fn on_hosts(target: &Target, mut nodes: Vec<Node>, dir: &Path, flags: &[String]) -> Cluster {
        let members: Vec<String> = nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())).collect();
        for node in &mut nodes {
            node.found(members.join(","));
        }
        let named = nodes.len();
        Cluster { nodes, target: target.clone(), dir: dir.to_path_buf(), flags: flags.to_vec(), named }
    }

    /// Starts members with their data in folders of `dir` and waits until all serve.
    pub async fn start(target: &Target, size: usize, dir: &Path, flags: &[String]) -> Result<Cluster> {
        let mut cluster = Cluster::new(target, size, dir, flags)?;
        if let Err(error) = cluster.start_stopped().await {
            return Err(error.context(cluster.log_tails()));
        }
        Ok(cluster)
    }

    /// The same, not started yet.
    pub fn new(target: &Target, size: usize, dir: &Path, flags: &[String]) -> Result<Cluster> {
        let mut nodes = (1..=size)
            .map(|number| {
                let name = format!("n{number}");
                Node::new(target, &name, dir.join(&name), flags)
            })
            .collect::<Result<Vec<Node>>>()?;
        let members: Vec<String> = nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())).collect();
        for node in &mut nodes {
            node.initial_cluster = members.join(",");
        }
        let (target, dir, flags) = (target.clone(), dir.to_path_buf(), flags.to_vec());
        Ok(Cluster { nodes, target, dir, flags, named: size })
    }

    /// Starts whichever members are down and waits until they serve.
    pub async fn start_stopped(&mut self) -> Result<()> {
        let mut stopped: Vec<&mut Node> = self.nodes.iter_mut().filter(|node| !node.is_running()).collect();
        for node in &mut stopped {
            node.spawn()?;
        }
        for node in stopped {
            node.ready().await?;
        }
        Ok(())
    }

    /// A node with a name that no member had before, which is none of the cluster's yet.
    pub fn new_node(&mut self) -> Result<Node> {
        self.named += 1;
        let name = format!("n{}", self.named);
        Node::new(&self.target, &name, self.dir.join(&name), &self.flags)
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(Node::endpoint).collect()
    }

    pub fn log_tails(&self) -> String {
        self.nodes.iter().map(Node::log_tail).collect()
    }
}

//! A machine whose service is `rudder`.

use std::{ops::Deref, path::Path, process::ExitStatus, sync::Arc};

use api_client::{Client, ClientConfig, resource::PODS};
use parking_lot::Mutex;
use schema::{Object, ObjectExt as _};
use test_machine::lan::{Host, Process};

use crate::{ADMIN_CONF, eventually, until, workloads::pod};

const READY: [&str; 2] = ["The cluster is ready", "is a node of the cluster"];

/// Commands, files, containers, and faults of the network, the power and the disk are those of [`Host`].
#[derive(Clone)]
pub struct Machine {
    host: Arc<Host>,
    /// The current or last run of `rudder`, with its arguments.
    service: Arc<Mutex<Option<(Process, String)>>>,
}

impl Deref for Machine {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl Machine {
    pub fn new(host: Host, program: &Path) -> Self {
        host.install("rudder", program);
        Self { host: Arc::new(host), service: Arc::default() }
    }

    /// Installs another `rudder`. A running one is not affected.
    pub fn set_program(&self, program: impl AsRef<Path>) {
        self.install("rudder", program.as_ref());
    }

    pub fn url(&self) -> String {
        format!("https://{}:6443", self.address())
    }

    /// Starts `rudder ARGUMENTS`, which are shell text.
    pub fn spawn(&self, arguments: &str) {
        assert!(!self.is_running(), "rudder runs on {}", self.name());
        self.spawn_with("", arguments);
    }

    /// Like [`Self::spawn`], with `NAME=VALUE` words for the environment. The last run may still be exiting.
    pub fn spawn_with(&self, variables: &str, arguments: &str) {
        let process = self.background("rudder", &format!("exec env {variables} rudder {arguments}"));
        *self.service.lock() = Some((process, arguments.to_owned()));
    }

    pub async fn ready(&self) {
        until(&format!("rudder is ready on {}", self.name()), async || {
            assert!(self.is_running(), "rudder has exited on {}", self.name());
            self.says_ready()
        })
        .await;
    }

    pub fn says_ready(&self) -> bool {
        let log = self.log();
        READY.iter().any(|line| log.contains(line))
    }

    pub async fn start(&self, arguments: &str) {
        self.spawn(arguments);
        self.ready().await;
    }

    /// The arguments of the command that `rudder token FLAGS` prints on this machine.
    pub fn join_arguments(&self, flags: &str) -> String {
        let printed = self.must(&format!("rudder token {flags}"));
        let command = printed.lines().find_map(|line| line.trim().strip_prefix("rudder "));
        command.unwrap_or_else(|| panic!("rudder token printed no command: {printed}")).to_owned()
    }

    pub async fn join_worker(&self, server: &Self, flags: &str) {
        self.start(&format!("{} {flags}", server.join_arguments(""))).await;
    }

    pub async fn join_server(&self, server: &Self, flags: &str) {
        self.start(&format!("{} {flags}", server.join_arguments("--control-plane"))).await;
    }

    /// Starts `rudder` with its last arguments but without the token, as its systemd unit would.
    pub fn respawn(&self) {
        let arguments = self.service.lock().as_ref().expect("rudder was started").1.clone();
        match arguments.split_once("--token ") {
            Some((before, after)) => self.spawn(&format!("{before}{}", after.split_once(' ').unwrap_or_default().1)),
            None => self.spawn(&arguments),
        }
    }

    pub async fn restart(&self) {
        if self.is_running() {
            self.stop().await;
        }
        self.respawn();
        self.ready().await;
    }

    pub async fn stop(&self) {
        self.process().signal(libc::SIGTERM);
        let status = self.exited().await;
        assert!(status.success(), "rudder on {} stopped with {status}", self.name());
    }

    pub async fn kill(&self) {
        self.process().signal(libc::SIGKILL);
        self.exited().await;
    }

    pub fn freeze(&self) {
        self.process().signal(libc::SIGSTOP);
    }

    pub fn thaw(&self) {
        self.process().signal(libc::SIGCONT);
    }

    pub fn power_off(&self) {
        self.host.power_off();
        if let Some((process, _)) = &*self.service.lock() {
            process.wait();
        }
    }

    pub fn wipe(&self) {
        self.power_off();
        self.host.wipe();
    }

    pub async fn exited(&self) -> ExitStatus {
        eventually(&format!("rudder exits on {}", self.name()), async || self.process().status()).await
    }

    pub fn is_running(&self) -> bool {
        self.service.lock().as_ref().is_some_and(|(process, _)| process.status().is_none())
    }

    /// The ID of `rudder` in the test's `/proc`.
    pub fn pid(&self) -> u32 {
        self.process().pid().expect("rudder runs")
    }

    /// What the current or last run of `rudder` has printed.
    pub fn log(&self) -> String {
        self.process().log()
    }

    /// The current or last run of `rudder`.
    pub fn process(&self) -> Process {
        self.service.lock().as_ref().expect("rudder was started").0.clone()
    }

    /// An administrator's client of this machine's API server.
    pub fn client(&self) -> Client {
        self.try_client().unwrap_or_else(|error| panic!("admin.conf of {}: {error}", self.name()))
    }

    /// Fails while the machine has no `admin.conf`.
    pub fn try_client(&self) -> Result<Client, api_client::Error> {
        let mut config = ClientConfig::from_kubeconfig(&self.path(ADMIN_CONF))?;
        config.server = self.url();
        config.connect()
    }

    /// Runs [`pod`] on this node, and returns it when it is Ready.
    pub async fn run_pod(&self, client: &Client, name: &str, script: &str) -> Object {
        let mut pod = pod(name, script);
        pod["spec"]["nodeName"] = self.name().into();
        client.create(&PODS, &pod).await.expect("the pod is accepted");
        eventually(&format!("the pod {name} is Ready"), async || {
            client.get(&PODS, "default", name).await.ok().filter(|pod| pod.is_condition_true("Ready"))
        })
        .await
    }
}

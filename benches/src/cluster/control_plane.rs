//! What is measured, as child processes: the servers of `rudder`, or upstream's three parts on etcd.

use std::{
    env, fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use launch::Process;
use test_machine::ADDRESS;

use super::{
    authority::Authority,
    client::PORT,
    network::{self, SERVER_NAMES},
};
use crate::node;

/// A /24 for each node, and one for Rudder's own.
pub const MAX_NODES: u32 = (1 << 14) - 1;
const POD_RANGE: &str = "10.0.0.0/10";
const SERVICE_RANGE: &str = "10.96.0.0/16";
/// Room for upstream, which keeps every revision of the last five to ten minutes.
const ETCD_QUOTA: &str = "--quota-backend-bytes=17179869184";
const RUDDER_FILES: [&str; 2] = ["--config=config.yaml", "--data-dir=data"];

/// Flags that a scenario needs on both systems, each as `name=value`.
#[derive(Clone, Copy, Default)]
pub struct Settings {
    pub api_server: &'static [&'static str],
    pub controllers: &'static [&'static str],
}

struct Program {
    name: &'static str,
    binary: PathBuf,
    arguments: Vec<String>,
    /// Its working directory.
    dir: PathBuf,
    /// Upstream's controller manager exits if the API server does not answer soon.
    needs_api: bool,
    has_own_network: bool,
}

pub struct ControlPlane {
    programs: Vec<Program>,
    /// The servers that have yet to join. Afterwards they are among the programs.
    joining: Vec<Program>,
    running: Vec<(&'static str, Process)>,
    /// Of the API servers.
    pub addresses: Vec<Ipv4Addr>,
}

fn with_prefix(prefix: &str, settings: &[&str]) -> String {
    settings.iter().map(|setting| format!(" {prefix}{setting}")).collect()
}

impl Program {
    fn new(name: &'static str, binary: &Path, dir: &Path, flags: &str) -> Program {
        Program {
            name,
            binary: binary.to_owned(),
            arguments: flags.split_whitespace().map(str::to_owned).collect(),
            dir: dir.to_owned(),
            needs_api: false,
            has_own_network: false,
        }
    }

    /// Without arguments.
    fn command(&self) -> Command {
        let mut command =
            if self.has_own_network { network::command(self.name, &self.binary) } else { Command::new(&self.binary) };
        // The caller's RUDDER_* and ETCD_* variables belong to a real cluster.
        command.current_dir(&self.dir).env_clear().env("TMPDIR", &self.dir);
        command.envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command
    }

    fn start(&self) -> anyhow::Result<(&'static str, Process)> {
        let mut command = self.command();
        command.args(&self.arguments);
        let log = fs::OpenOptions::new().create(true).append(true).open(self.dir.join(format!("{}.log", self.name)))?;
        let process = Process::spawn(command, Some(log)).with_context(|| format!("start {}", self.binary.display()))?;
        Ok((self.name, process))
    }
}

impl ControlPlane {
    /// Servers with their defaults, backups included. Their nodes never register, because they get no container runtime.
    pub fn rudder(
        dir: &Path,
        binary: &Path,
        servers: usize,
        settings: Settings,
        extra: &[String],
    ) -> anyhow::Result<ControlPlane> {
        let server = |name: &'static str, dir: &Path, node: &str| {
            fs::create_dir_all(dir)?;
            fs::write(dir.join("config.yaml"), "")?;
            let flags = format!(
                "{} --manifests-dir=manifests {node} --cluster-cidr={POD_RANGE} --service-cidr={SERVICE_RANGE} \
                 --container-runtime-endpoint=unix:///run/none \
                 --disable=dns,proxy,pod-network,policies,load-balancer,metrics,ingress{}{}",
                RUDDER_FILES.join(" "),
                with_prefix("--apiserver-arg=", settings.api_server),
                with_prefix("--controller-manager-arg=", settings.controllers),
            );
            let mut rudder = Program { has_own_network: servers > 1, ..Program::new(name, binary, dir, &flags) };
            rudder.arguments.extend_from_slice(extra);
            anyhow::Ok(rudder)
        };
        if servers == 1 {
            let only = server("rudder", dir, &format!("--node-name=server --node-ip={ADDRESS}"))?;
            return Ok(ControlPlane::local(vec![only]));
        }
        network::create(servers)?;
        let addresses: Vec<Ipv4Addr> = (0..servers).map(network::address).collect();
        let mut programs = Vec::new();
        for (name, address) in SERVER_NAMES.into_iter().zip(&addresses) {
            programs.push(server(name, &dir.join(name), &format!("--node-name={name} --node-ip={address}"))?);
        }
        Ok(ControlPlane { joining: programs.split_off(1), programs, running: Vec::new(), addresses })
    }

    fn local(programs: Vec<Program>) -> ControlPlane {
        ControlPlane { programs, joining: Vec::new(), running: Vec::new(), addresses: vec![Ipv4Addr::LOCALHOST] }
    }

    /// The parts with kubeadm's authorization and admission, and without client rate limits or leader election.
    pub fn upstream(dir: &Path, binaries: &Path, etcd: &Path, settings: Settings) -> anyhow::Result<ControlPlane> {
        write_credentials(dir)?;
        let api_server = format!(
            "--etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS} --client-ca-file=data/pki/ca.crt \
             --tls-cert-file=server.crt --tls-private-key-file=key.pem --authorization-mode=Node,RBAC \
             --enable-admission-plugins=NodeRestriction --service-cluster-ip-range={SERVICE_RANGE} \
             --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=accounts.pub \
             --service-account-signing-key-file=accounts.key{}",
            with_prefix("--", settings.api_server),
        );
        let controllers = format!(
            "--use-service-account-credentials --root-ca-file=data/pki/ca.crt --allocate-node-cidrs \
             --cluster-cidr={POD_RANGE} --service-cluster-ip-range={SERVICE_RANGE} --flex-volume-plugin-dir=plugins{}",
            with_prefix("--", settings.controllers),
        );
        let client = |name: &'static str, flags: &str| {
            let flags = format!(
                "--kubeconfig={name}.conf --leader-elect=false --kube-api-qps=100000 --kube-api-burst=100000 {flags}"
            );
            Program { needs_api: true, ..Program::new(name, &binaries.join(name), dir, &flags) }
        };
        let programs = vec![
            Program::new("etcd", etcd, dir, &format!("--data-dir=etcd {ETCD_QUOTA}")),
            Program::new("kube-apiserver", &binaries.join("kube-apiserver"), dir, &api_server),
            client("kube-controller-manager", &controllers),
            client("kube-scheduler", ""),
        ];
        Ok(ControlPlane::local(programs))
    }

    /// The first server's working directory.
    pub fn dir(&self) -> &Path {
        &self.programs[0].dir
    }

    /// Where the authority is. Rudder has written it by the time it listens.
    pub fn pki(&self) -> PathBuf {
        self.dir().join("data/pki")
    }

    /// Starts the programs that do, or those that do not, need a ready API server.
    pub fn start(&mut self, needs_api: bool) -> anyhow::Result<()> {
        for program in self.programs.iter().filter(|program| program.needs_api == needs_api) {
            self.running.push(program.start()?);
        }
        Ok(())
    }

    /// Starts the next server that has not joined, if there is one. The first server must be ready.
    pub fn join_next(&mut self) -> anyhow::Result<()> {
        if self.joining.is_empty() {
            return Ok(());
        }
        let output = self.programs[0].command().args(["token", "--control-plane"]).args(RUDDER_FILES).output()?;
        ensure!(output.status.success(), "rudder token: {}", String::from_utf8_lossy(&output.stderr));
        let printed = String::from_utf8(output.stdout)?;
        let token = printed.split_whitespace().last().context("rudder token has printed nothing")?;
        let server = self.joining.remove(0);
        let config = format!("server: https://{}:{PORT}\ntoken: {token}\ncontrol-plane: true\n", self.addresses[0]);
        fs::write(server.dir.join("config.yaml"), config)?;
        self.running.push(server.start()?);
        self.programs.push(server);
        Ok(())
    }

    /// Ends all with SIGKILL.
    pub fn kill(&mut self) {
        self.running.clear();
    }

    pub fn check_running(&mut self) -> anyhow::Result<()> {
        for (name, process) in &mut self.running {
            if let Some(status) = process.try_wait()? {
                bail!("{name} has ended ({status}):\n{}", process.log_tail());
            }
        }
        Ok(())
    }

    pub fn pids(&self) -> Vec<u32> {
        self.running.iter().map(|(_, process)| process.id()).collect()
    }

    /// The CPU time of each program since its start.
    pub fn cpu_times(&self) -> anyhow::Result<Vec<(&'static str, Duration)>> {
        self.running.iter().map(|(name, process)| Ok((*name, node::cpu_time(&[process.id()])?))).collect()
    }
}

fn write_credentials(dir: &Path) -> anyhow::Result<()> {
    let pki = dir.join("data/pki");
    fs::create_dir_all(&pki)?;
    let authority = Authority::create(&pki)?;
    fs::write(dir.join("key.pem"), authority.key.serialize_pem())?;
    fs::write(dir.join("server.crt"), authority.issue("kube-apiserver", None, &["localhost"])?.pem())?;
    // This P-256 key favours upstream: Rudder and kubeadm sign tokens with RSA, which costs a millisecond more for each.
    let accounts = rcgen::KeyPair::generate()?;
    fs::write(dir.join("accounts.key"), accounts.serialize_pem())?;
    fs::write(dir.join("accounts.pub"), accounts.public_key_pem())?;
    for name in ["kube-controller-manager", "kube-scheduler"] {
        authority.write_kubeconfig(dir, name, (&format!("system:{name}"), None), Ipv4Addr::LOCALHOST)?;
    }
    Ok(())
}

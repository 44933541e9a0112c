//! What is measured, as child processes: one `rudder`, or upstream's three parts on etcd.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, bail};
use launch::Process;
use serde_json::json;
use test_machine::ADDRESS;

use super::{authority::Authority, client::PORT};
use crate::node;

/// A /24 for each node, and one for Rudder's own.
pub const MAX_NODES: u32 = (1 << 14) - 1;
const POD_RANGE: &str = "10.0.0.0/10";
const SERVICE_RANGE: &str = "10.96.0.0/16";
/// Room for upstream, which keeps every revision of the last five to ten minutes.
const ETCD_QUOTA: &str = "--quota-backend-bytes=17179869184";

struct Program {
    name: &'static str,
    binary: PathBuf,
    arguments: Vec<String>,
    /// Upstream's controller manager exits if the API server does not answer soon.
    needs_api: bool,
}

pub struct ControlPlane {
    dir: PathBuf,
    programs: Vec<Program>,
    running: Vec<(&'static str, Process)>,
}

fn program(name: &'static str, binary: &Path, flags: &str) -> Program {
    let arguments = flags.split_whitespace().map(str::to_owned).collect();
    Program { name, binary: binary.to_owned(), arguments, needs_api: false }
}

impl ControlPlane {
    /// A server with its defaults, backups included. Its node never registers, because it gets no container runtime.
    pub fn rudder(dir: &Path, binary: &Path, extra: &[String]) -> anyhow::Result<ControlPlane> {
        fs::write(dir.join("config.yaml"), "")?;
        let flags = format!(
            "--config=config.yaml --data-dir=data --manifests-dir=manifests --node-name=server --node-ip={ADDRESS} \
             --cluster-cidr={POD_RANGE} --service-cidr={SERVICE_RANGE} --container-runtime-endpoint=unix:///run/none \
             --disable=dns,proxy,pod-network,policies,load-balancer,metrics,ingress"
        );
        let mut rudder = program("rudder", binary, &flags);
        rudder.arguments.extend_from_slice(extra);
        Ok(ControlPlane { dir: dir.to_owned(), programs: vec![rudder], running: Vec::new() })
    }

    /// The parts with kubeadm's authorization and admission, and without client rate limits or leader election.
    pub fn upstream(dir: &Path, binaries: &Path, etcd: &Path) -> anyhow::Result<ControlPlane> {
        write_credentials(dir)?;
        let api_server = format!(
            "--etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS} --client-ca-file=data/pki/ca.crt \
             --tls-cert-file=server.crt --tls-private-key-file=key.pem --authorization-mode=Node,RBAC \
             --enable-admission-plugins=NodeRestriction --service-cluster-ip-range={SERVICE_RANGE} \
             --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=accounts.pub \
             --service-account-signing-key-file=accounts.key"
        );
        let controllers = format!(
            "--use-service-account-credentials --root-ca-file=data/pki/ca.crt --allocate-node-cidrs \
             --cluster-cidr={POD_RANGE} --service-cluster-ip-range={SERVICE_RANGE} --flex-volume-plugin-dir=plugins"
        );
        let client = |name: &'static str, flags: &str| {
            let flags = format!(
                "--kubeconfig={name}.conf --leader-elect=false --kube-api-qps=100000 --kube-api-burst=100000 {flags}"
            );
            Program { needs_api: true, ..program(name, &binaries.join(name), &flags) }
        };
        let programs = vec![
            program("etcd", etcd, &format!("--data-dir=etcd {ETCD_QUOTA}")),
            program("kube-apiserver", &binaries.join("kube-apiserver"), &api_server),
            client("kube-controller-manager", &controllers),
            client("kube-scheduler", ""),
        ];
        Ok(ControlPlane { dir: dir.to_owned(), programs, running: Vec::new() })
    }

    /// Where the authority is. Rudder has written it by the time it listens.
    pub fn pki(&self) -> PathBuf {
        self.dir.join("data/pki")
    }

    /// Starts the programs that do, or those that do not, need a ready API server.
    pub fn start(&mut self, needs_api: bool) -> anyhow::Result<()> {
        for program in self.programs.iter().filter(|program| program.needs_api == needs_api) {
            let mut command = Command::new(&program.binary);
            // The caller's RUDDER_* and ETCD_* variables belong to a real cluster.
            command.args(&program.arguments).current_dir(&self.dir).env_clear().env("TMPDIR", &self.dir);
            command.envs(env::var_os("PATH").map(|path| ("PATH", path)));
            let log = self.dir.join(format!("{}.log", program.name));
            let log = fs::OpenOptions::new().create(true).append(true).open(log)?;
            let process = Process::spawn(command, Some(log));
            self.running.push((program.name, process.with_context(|| format!("start {}", program.binary.display()))?));
        }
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
    // P-256 as in Rudder. With kubeadm's RSA key each token would cost upstream a millisecond more.
    let accounts = rcgen::KeyPair::generate()?;
    fs::write(dir.join("accounts.key"), accounts.serialize_pem())?;
    fs::write(dir.join("accounts.pub"), accounts.public_key_pem())?;
    for name in ["kube-controller-manager", "kube-scheduler"] {
        fs::write(dir.join(format!("{name}.crt")), authority.issue(&format!("system:{name}"), None, &[])?.pem())?;
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": name}}],
            "clusters": [{"name": "bench", "cluster": {
                "server": format!("https://127.0.0.1:{PORT}"),
                "tls-server-name": "localhost",
                "certificate-authority": "data/pki/ca.crt",
            }}],
            "users": [{"name": name, "user": {"client-certificate": format!("{name}.crt"), "client-key": "key.pem"}}],
        });
        fs::write(dir.join(format!("{name}.conf")), config.to_string())?;
    }
    Ok(())
}

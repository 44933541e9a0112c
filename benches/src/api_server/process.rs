//! An API server with a store of its own, both as child processes.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use launch::Process;
use rustls::{ClientConfig, RootCertStore};
use tokio::time::{sleep, timeout};

use super::load::Target;
use crate::node::{self, Cluster, Memory};

const READY_WITHIN: Duration = Duration::from_secs(120);
const STOP_WITHIN: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(5);
const TOKEN: &str = "bench";

/// What all servers show, and what their clients say.
pub struct Credentials {
    dir: PathBuf,
    tls: Arc<ClientConfig>,
}

impl Credentials {
    pub fn make(dir: &Path) -> anyhow::Result<Credentials> {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_string(), "localhost".to_string()])?;
        fs::write(dir.join("server.crt"), made.cert.pem())?;
        fs::write(dir.join("server.key"), made.signing_key.serialize_pem())?;
        let accounts = rcgen::KeyPair::generate()?;
        fs::write(dir.join("accounts.key"), accounts.serialize_pem())?;
        fs::write(dir.join("accounts.pub"), accounts.public_key_pem())?;
        fs::write(dir.join("tokens.csv"), format!("{TOKEN},bench,bench,system:masters\n"))?;
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone())?;
        let mut tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Credentials { dir: dir.to_path_buf(), tls: Arc::new(tls) })
    }

    fn file(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }
}

pub struct ApiServer {
    binary: PathBuf,
    arguments: Vec<String>,
    child: Process,
    store: Cluster,
    port: u16,
    pub started_in: Duration,
}

impl ApiServer {
    /// Takes three ports. `first`: arguments before the flags.
    pub async fn start(
        binary: &Path,
        first: &[&str],
        store: &Path,
        port: u16,
        parent: &Path,
        credentials: &Credentials,
    ) -> anyhow::Result<ApiServer> {
        let store = Cluster::start(store, 1, port + 1, parent).await?;
        let flags = [
            ("etcd-servers", store.endpoints().join(",")),
            ("bind-address", "127.0.0.1".into()),
            // Only written down; a loopback address is none that others could use.
            ("advertise-address", "192.0.2.1".into()),
            ("secure-port", port.to_string()),
            ("tls-cert-file", credentials.file("server.crt")),
            ("tls-private-key-file", credentials.file("server.key")),
            ("token-auth-file", credentials.file("tokens.csv")),
            ("authorization-mode", "Node,RBAC".into()),
            ("service-cluster-ip-range", "10.96.0.0/16".into()),
            ("service-account-issuer", "https://kubernetes.default.svc".into()),
            ("service-account-key-file", credentials.file("accounts.pub")),
            ("service-account-signing-key-file", credentials.file("accounts.key")),
            // Without controllers nobody makes the accounts.
            ("disable-admission-plugins", "ServiceAccount".into()),
        ];
        let flags = flags.iter().map(|(flag, value)| format!("--{flag}={value}"));
        let arguments: Vec<String> = first.iter().map(ToString::to_string).chain(flags).collect();
        let child = spawn(binary, &arguments)?;
        let mut server = ApiServer { binary: binary.into(), arguments, child, store, port, started_in: Duration::ZERO };
        server.ready(credentials).await?;
        Ok(server)
    }

    /// Kills it, and starts it on what the store has by now.
    pub async fn restart(&mut self, credentials: &Credentials) -> anyhow::Result<()> {
        self.child.signal(libc::SIGKILL)?;
        self.child.wait()?;
        self.child = spawn(&self.binary, &self.arguments)?;
        self.ready(credentials).await
    }

    async fn ready(&mut self, credentials: &Credentials) -> anyhow::Result<()> {
        let begin = Instant::now();
        let target = self.target(credentials)?;
        let binary = self.binary.display();
        while !target.is_ready().await {
            if let Some(status) = self.child.try_wait()? {
                bail!("{binary} ended ({status}):\n{}", self.child.log_tail());
            }
            if begin.elapsed() > READY_WITHIN {
                bail!("{binary} is not ready after {READY_WITHIN:?}:\n{}", self.child.log_tail());
            }
            sleep(POLL).await;
        }
        self.started_in = begin.elapsed();
        Ok(())
    }

    pub fn target(&self, credentials: &Credentials) -> anyhow::Result<Target> {
        Target::new(self.port, TOKEN, credentials.tls.clone())
    }

    /// CPU time of the server and of its store.
    pub fn cpu(&self) -> anyhow::Result<(Duration, Duration)> {
        Ok((node::cpu_time(&[self.child.id()])?, node::cpu_time(&self.store.pids())?))
    }

    pub fn memory(&self) -> anyhow::Result<Memory> {
        node::memory(&[self.child.id()])
    }

    /// CPU time that the server takes when nobody asks it.
    pub async fn idle(&self, time: Duration) -> anyhow::Result<Duration> {
        let before = self.cpu()?.0;
        // What it does meanwhile is what is measured.
        sleep(time).await;
        Ok(self.cpu()?.0 - before)
    }

    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.child.signal(libc::SIGTERM)?;
        timeout(STOP_WITHIN, self.child.ended()).await.context("the API server does not end")?;
        self.store.stop().await?;
        Ok(())
    }
}

fn spawn(binary: &Path, arguments: &[String]) -> anyhow::Result<Process> {
    let mut command = Command::new(binary);
    command.args(arguments);
    Process::spawn(command, None).with_context(|| format!("start {}", binary.display()))
}

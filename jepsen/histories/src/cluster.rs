//! The members of one run, and clients for them.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use client::{Client, Credentials, Error, EtcdError, Options};
use futures::FutureExt as _;
use host::backoff::Backoff;
use tokio::time::{Instant, sleep};

use crate::{
    certificates::Certificates,
    history::{Machine, Setup, Signal},
    member::{Member, PATIENCE, Program},
};

/// Of every user.
pub const PASSWORD: &str = "secret";
/// etcd does not answer a request that it has forwarded to a former leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Cluster {
    pub dir: PathBuf,
    pub setup: Setup,
    /// What the next start of a member runs.
    pub program: Program,
    pub etcd: Program,
    pub members: BTreeMap<Machine, Member>,
    pub certificates: Option<Certificates>,
    /// Whether authentication was ever enabled. Clients with a password also work without it.
    pub has_root: bool,
}

impl Cluster {
    pub fn new(dir: &Path, setup: Setup, program: Program, etcd: Program) -> Result<Cluster> {
        let certificates = setup.tls.then(|| Certificates::create(dir)).transpose()?;
        Ok(Cluster { dir: dir.into(), setup, program, etcd, members: BTreeMap::new(), certificates, has_root: false })
    }

    /// Configures one if the machine has none.
    pub fn member(&mut self, machine: Machine) -> &mut Member {
        self.members.entry(machine).or_insert_with(|| Member::new(&self.dir, machine, self.setup))
    }

    pub fn running(&self) -> Vec<Machine> {
        self.members.iter().filter(|(_, member)| member.process.is_some()).map(|(machine, _)| *machine).collect()
    }

    /// Those that run. There always is one between steps.
    pub fn voters(&self) -> Vec<Machine> {
        self.running().into_iter().filter(|machine| !self.members[machine].is_learner).collect()
    }

    pub fn initial_cluster_flag(&self) -> String {
        let members: Vec<_> = self.members.values().map(|one| format!("{}={}", one.name, one.peer_url())).collect();
        format!("--initial-cluster={}", members.join(","))
    }

    /// A member that has no flags yet joins the others.
    pub fn start(&mut self, machine: Machine, flag_once: Option<&str>) -> Result<()> {
        let joining = vec![self.initial_cluster_flag(), "--initial-cluster-state=existing".into()];
        let member = self.members.get_mut(&machine).context("no such member")?;
        member.flags.get_or_insert(joining);
        let tls = self.certificates.iter().flat_map(Certificates::flags);
        member.start(&self.program, tls.chain(flag_once.map(String::from)))
    }

    pub fn start_each(&mut self, machines: impl IntoIterator<Item = Machine>) -> Result<()> {
        machines.into_iter().try_for_each(|machine| self.start(machine, None))
    }

    /// Returns those that ran.
    pub async fn stop_all(&mut self, signal: Signal) -> Result<Vec<Machine>> {
        let running = self.running();
        for member in self.members.values_mut() {
            member.stop(signal).await?;
        }
        Ok(running)
    }

    pub fn keep_only(&mut self, keeps: impl Fn(Machine) -> bool) -> Result<()> {
        self.members.extract_if(.., |machine, _| !keeps(*machine)).try_for_each(|(_, member)| member.destroy())
    }

    /// An administrator's client, with a connection of its own.
    pub fn client(&self, machine: Machine) -> Result<Client> {
        let root = Credentials::Password { user: "root".into(), password: PASSWORD.into() };
        self.client_with(machine, self.has_root.then_some(root))
    }

    pub fn client_with(&self, machine: Machine, credentials: Option<Credentials>) -> Result<Client> {
        let tls = self.certificates.as_ref().map(Certificates::of_client);
        let options = Options { tls, credentials, request_timeout: REQUEST_TIMEOUT, ..Options::default() };
        Ok(Client::with_options([self.members[&machine].client_url()], options)?)
    }

    /// Repeats an attempt through elections and starts. A member's exit or a definite refusal ends it at once.
    pub async fn until<T>(&self, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + PATIENCE;
        let mut backoff = Backoff::new(Duration::from_millis(25), Duration::from_secs(1));
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            for member in self.members.values() {
                if let Some(process) = member.process.as_ref().filter(|one| one.ended().now_or_never().is_some()) {
                    bail!("{} has exited:\n{}", member.name, process.log_tail());
                }
            }
            if Instant::now() > deadline || error.downcast_ref().is_some_and(is_definite) {
                return Err(error);
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Repeats a request until it succeeds, or until the refusal `done` says that an earlier attempt did.
    pub async fn once<T>(&self, done: EtcdError, request: impl AsyncFn() -> client::Result<T>) -> Result<()> {
        self.until(async || match request().await {
            Err(error) if error != Error::Etcd(done) => Err(error.into()),
            _ => Ok(()),
        })
        .await
    }
}

fn is_definite(error: &Error) -> bool {
    use EtcdError::{LearnerNotReady, MemberNotFound, NotLeader, NotSupportedForLearner};
    // A member that is added in the same second as its predecessor gets that one's id, which is "not found".
    let passes = matches!(error, Error::Etcd(LearnerNotReady | MemberNotFound | NotLeader | NotSupportedForLearner));
    !passes && !error.is_transient()
}

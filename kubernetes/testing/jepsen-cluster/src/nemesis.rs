//! The faults, under the names that they have in `pintle-jepsen`. One is made at a time.

use std::{fmt, str::FromStr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use jepsen::{
    clock::{self, Setting},
    network::faults::Kind,
    stall::{Case, Victim},
};
use rand::{Rng as _, rngs::StdRng};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep, sleep_until},
};

use crate::{
    check::leaders::{CONTROLLERS, holder},
    cluster::{Cluster, Needs, SERVERS, WORKER},
    disk, stall,
    witness::Witness,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    Pause,
    /// The machine dies with its containers, and its peers are not told.
    PowerOff,
    /// The machine dies, and comes back with an empty disk.
    ReplaceServer,
    RollingRestart,
    RestartAll,
    /// All servers die at once, and their data directories lose what was not synced.
    PowerCut,
    DiskFull,
    /// `rudder` runs for a tenth of the time.
    SlowCpu,
    /// The wall clock jumps by up to five minutes, and back.
    Clock,
    Network(Kind),
    Stall(Case),
}

const SIMPLE: [Fault; 20] = [
    Fault::Kill,
    Fault::Network(Kind::Leader),
    Fault::Pause,
    Fault::Network(Kind::OneWay),
    Fault::ReplaceServer,
    Fault::PowerOff,
    Fault::Network(Kind::Halves),
    Fault::RollingRestart,
    Fault::Network(Kind::Flapping),
    Fault::Network(Kind::Lossy),
    Fault::RestartAll,
    Fault::Network(Kind::MajorityRing),
    Fault::Network(Kind::Slow),
    Fault::Network(Kind::Reordering),
    Fault::Network(Kind::Duplicating),
    Fault::Network(Kind::Narrow),
    Fault::PowerCut,
    Fault::DiskFull,
    Fault::SlowCpu,
    Fault::Clock,
];

pub fn all() -> Vec<Fault> {
    SIMPLE.into_iter().chain(Case::all().into_iter().map(Fault::Stall)).collect()
}

pub fn needs(faults: &[Fault]) -> Needs {
    Needs {
        disks: faults.contains(&Fault::PowerCut) || faults.contains(&Fault::DiskFull),
        clocks: faults.contains(&Fault::Clock),
        gates: faults.iter().any(|fault| matches!(fault, Fault::Stall(_))),
    }
}

/// A fault that was made.
pub struct Round {
    pub fault: Fault,
    pub description: String,
    pub begin: Instant,
    /// When the nemesis began to take it back.
    pub end: Instant,
    /// What the servers did wrong while it lasted.
    pub anomalies: Vec<&'static str>,
}

impl Fault {
    pub fn name(self) -> String {
        let name = match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::PowerOff => "power-off",
            Self::ReplaceServer => "replace-server",
            Self::RollingRestart => "rolling-restart",
            Self::RestartAll => "restart-all",
            Self::PowerCut => "power-cut",
            Self::DiskFull => "disk-full",
            Self::SlowCpu => "slow-cpu",
            Self::Clock => "clock",
            Self::Network(kind) => kind.name(),
            Self::Stall(case) => return case.to_string(),
        };
        name.to_owned()
    }

    /// Whether two servers stay healthy and connected, so that the cluster must resume while the fault lasts.
    pub fn spares_a_majority(self) -> bool {
        match self {
            Self::RestartAll | Self::PowerCut => false,
            Self::Network(kind) => matches!(kind, Kind::Halves | Kind::Leader | Kind::OneWay),
            Self::Stall(case) => case.victim != Victim::All,
            _ => true,
        }
    }

    /// Makes the fault, lets it last, takes it back, and waits until all machines are ready.
    pub async fn run(self, cluster: &Cluster, witness: &Witness, hold: Duration, random: &mut StdRng) -> Result<Round> {
        let (victim, roles) = self.choose(cluster, witness, random).await?;
        let before = cluster.switch.traffic();
        let logged = cluster.hosts[victim].process().log().len();
        let begin = Instant::now();
        let (mut description, anomalies) = match self {
            Self::Stall(case) => stall::run(case, cluster, victim, hold).await?,
            _ => (self.strike(cluster, victim, random).await?, Vec::new()),
        };
        while self == Self::SlowCpu && begin.elapsed() < hold {
            for (signal, milliseconds) in [(libc::SIGSTOP, 90), (libc::SIGCONT, 10)] {
                cluster.hosts[victim].process().signal(signal);
                sleep(Duration::from_millis(milliseconds)).await;
            }
        }
        sleep_until(begin + hold).await;
        let end = Instant::now();
        if self == Self::DiskFull {
            let log = cluster.hosts[victim].process().log();
            ensure!(log.get(logged..).is_some_and(|log| log.contains("No space left")), "{self} had no effect");
        }
        if let Self::Network(kind) = self {
            let (what, count) = kind.counter(cluster.switch.traffic().since(before));
            ensure!(count > 0, "{self} had no effect");
            description = format!("{description}, {count} {what}");
        }
        self.heal(cluster, victim)?;
        cluster.all_ready().await.with_context(|| format!("after {self} ({description})"))?;
        // The next fault finds leaders and connections that have settled.
        sleep(Duration::from_secs(1)).await;
        Ok(Round { fault: self, description: format!("{description} ({roles})"), begin, end, anomalies })
    }

    /// Mostly a leader, of the store or of the controllers, because its loss takes longest.
    async fn choose(self, cluster: &Cluster, witness: &Witness, random: &mut StdRng) -> Result<(usize, String)> {
        let mut store = cluster.store_leader().await?;
        let controllers = lease_holder(cluster, witness, CONTROLLERS);
        let takes_worker = matches!(self, Self::Kill | Self::Pause | Self::PowerOff);
        let victim = match (random.random_range(0..5), controllers) {
            (0 | 1, Some(controllers)) => controllers,
            (4, _) if self != Self::Network(Kind::Leader) => {
                random.random_range(0..SERVERS + usize::from(takes_worker))
            }
            _ => store,
        };
        let victim = match self {
            Self::Stall(Case { victim: Victim::Follower, .. }) => {
                let victim = controllers.unwrap_or(store);
                if victim == store {
                    store = cluster.move_store_leader(store).await?;
                }
                victim
            }
            Self::Stall(_) => store,
            _ => victim,
        };
        let controllers = controllers.map_or("none", |server| cluster.name(server));
        Ok((victim, format!("store: {}, controllers: {controllers}", cluster.name(store))))
    }

    async fn strike(self, cluster: &Cluster, victim: usize, random: &mut StdRng) -> Result<String> {
        match self {
            Self::Kill => cluster.end(victim, libc::SIGKILL).await?,
            Self::Pause => cluster.hosts[victim].process().signal(libc::SIGSTOP),
            Self::PowerOff | Self::ReplaceServer => cluster.power_off(victim),
            Self::RollingRestart => {
                for machine in 0..=WORKER {
                    cluster.end(machine, libc::SIGTERM).await?;
                    cluster.spawn(machine);
                    cluster.ready(machine).await?;
                }
                return Ok("all".to_owned());
            }
            Self::RestartAll => {
                (0..=WORKER).for_each(|machine| cluster.hosts[machine].process().signal(libc::SIGKILL));
                return Ok("all".to_owned());
            }
            Self::PowerCut => {
                cluster.hosts[..SERVERS].iter().try_for_each(disk::cut_power)?;
                (0..SERVERS).for_each(|server| cluster.power_off(server));
                return Ok("all servers".to_owned());
            }
            Self::DiskFull => block_in_place(|| disk::fill(&cluster.hosts[victim])),
            Self::SlowCpu | Self::Stall(_) => {}
            Self::Clock => {
                let offset_seconds = f64::from(random.random_range(10..300) * if random.random() { 1 } else { -1 });
                cluster.clocks[victim].set(Setting { offset_seconds, rate: 1.0 })?;
                return Ok(format!("{} by {offset_seconds:+} s", cluster.name(victim)));
            }
            Self::Network(kind) => {
                let (description, victims) = kind.strike(&cluster.mesh(SERVERS), victim, random).await;
                if let [victim] = victims[..] {
                    side_with_majority(cluster, victim);
                }
                return Ok(description);
            }
        }
        Ok(cluster.name(victim).to_owned())
    }

    fn heal(self, cluster: &Cluster, victim: usize) -> Result<()> {
        match self {
            Self::Kill => cluster.spawn(victim),
            Self::Pause => cluster.hosts[victim].process().signal(libc::SIGCONT),
            Self::PowerOff => {
                cluster.power_on(victim, false)?;
                cluster.spawn(victim);
            }
            Self::ReplaceServer => {
                cluster.power_on(victim, true)?;
                cluster.join(victim, (victim + 1) % SERVERS, &format!("--replace {}", cluster.name(victim)));
            }
            Self::PowerCut => {
                for server in 0..SERVERS {
                    cluster.power_on(server, false)?;
                    cluster.spawn(server);
                }
            }
            Self::DiskFull => block_in_place(|| disk::free(&cluster.hosts[victim])),
            Self::Clock => cluster.clocks[victim].set(clock::TRUE)?,
            Self::RollingRestart | Self::SlowCpu | Self::Stall(_) => {}
            Self::RestartAll => (0..=WORKER).for_each(|machine| cluster.spawn(machine)),
            Self::Network(_) => cluster.mesh(SERVERS + 1).heal(),
        }
        Ok(())
    }
}

pub fn lease_holder(cluster: &Cluster, witness: &Witness, key: &str) -> Option<usize> {
    let lease = witness.latest(key)?;
    (0..SERVERS).find(|server| holder(&lease) == cluster.name(*server))
}

/// Gives the worker the links to `victim` that the other servers have.
fn side_with_majority(cluster: &Cluster, victim: usize) {
    let [victim, other, worker] =
        [victim, (victim + 1) % SERVERS, WORKER].map(|machine| cluster.hosts[machine].address());
    cluster.switch.set(victim, worker, cluster.switch.link(victim, other));
    cluster.switch.set(worker, victim, cluster.switch.link(other, victim));
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

impl FromStr for Fault {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Self> {
        let found = all().into_iter().find(|fault| fault.name() == name);
        found
            .with_context(|| format!("the faults are {}", Vec::from_iter(all().into_iter().map(Self::name)).join(", ")))
    }
}

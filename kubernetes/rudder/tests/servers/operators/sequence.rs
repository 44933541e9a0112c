//! The steps that follow from a seed. Each leaves a known number of servers, so no step depends on a run.

use std::{fmt, time::Duration};

use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

const SERVERS_MAX: usize = 3;
const KEYS: [&str; 3] = ["authority", "service-account-key --grace 0s", "encryption-key"];
/// The first is ignored, and the second refused.
const SETTINGS: [&str; 4] = [
    "--cluster-domain other.test",
    "--etcd-servers unix:///run/none",
    "--tls-san other.test",
    "--store-arg quota-backend-bytes=1073741824",
];
const HARMLESS_COMMANDS: [&str; 6] = [
    "token --control-plane",
    "rotate encryption-key",
    "adopt --yes",
    "reset --yes",
    "member recover --yes",
    "restore --yes",
];
const SYSTEM_OBJECTS: [&str; 10] = [
    "/api/v1/namespaces/kube-public/configmaps/cluster-info",
    "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication",
    "/api/v1/namespaces/default/services/kubernetes",
    "/api/v1/namespaces/kube-system/services/kube-dns",
    "/api/v1/namespaces/kube-node-lease",
    "/api/v1/nodes/NODE",
    "/apis/storage.k8s.io/v1/storageclasses/local-path",
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/rudder-controllers",
    "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:node",
    "/apis/rbac.authorization.k8s.io/v1/clusterroles/cluster-admin",
];

pub struct Sequence {
    /// How many servers the cluster has before the first step.
    pub servers: usize,
    pub steps: Vec<Step>,
}

/// `server` is an index into the servers of that time, which are in the order of their joins.
#[derive(Clone, Copy)]
pub enum Step {
    Command { command: Command, manner: Manner, server: usize },
    Accident { accident: Accident, server: usize },
    Harmless(Event),
}

/// After one of these, the same servers serve without any cure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Event {
    /// The rollback of the manual, with an hour before the other servers join again.
    SlowRollback,
    /// The data disk is mounted after the first boot, whose settings have a valid token.
    LateMount,
    /// All servers boot at once, and before their router.
    LateNetwork,
    /// A trial restore starts beside the cluster.
    Trial,
    /// This command runs twice on every server at the same moment, and then again. It may be refused.
    Simultaneous(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub enum Command {
    /// With a token of the server.
    Join,
    Leave,
    Remove,
    /// An only server is then restored.
    Reset,
    Recover,
    /// To the moment with this index, or to the newest. Each step adds one.
    Restore {
        moment: Option<usize>,
    },
    Rotate(&'static str),
    Undelete,
    /// A restart with these flags.
    Set(&'static str),
    Upgrade,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Manner {
    Once,
    /// Killed after this time, and run again.
    Interrupted(Duration),
    Repeated,
}

#[derive(Clone, Copy, Debug)]
pub enum Accident {
    /// This directory's disk is not mounted at a start.
    DiskMissing(&'static str),
    StoreLost,
    DiskFull,
    DiskRolledBack,
    DiskCloned,
    /// By this offset, in libfaketime's syntax.
    ClockWrong(&'static str),
    AddressLost,
    /// `NODE` in the path stands for the server's name.
    ObjectDeleted(&'static str),
    BucketFails,
}

impl Sequence {
    /// With `may_upgrade`, every fourth seed gets an upgrade in front of the steps that it has without.
    pub fn generate(seed: u64, may_upgrade: bool) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let first_servers = rng.random_range(1..=SERVERS_MAX);
        let upgrade = Step::Command {
            command: Command::Upgrade,
            manner: manner(rng),
            server: rng.random_range(0..first_servers),
        };
        let mut servers = first_servers;
        let mut steps = Vec::new();
        for index in 0..rng.random_range(3..=4) {
            let server = rng.random_range(0..servers);
            if rng.random_bool(0.55) {
                let (command, left) = command(rng, servers, index);
                steps.push(Step::Command { command, manner: manner(rng), server });
                servers = left;
            } else {
                steps.push(Step::Accident { accident: accident(rng, servers), server });
            }
        }
        let command = Event::Simultaneous(pick(rng, &HARMLESS_COMMANDS));
        let event = pick(rng, &[Event::SlowRollback, Event::LateMount, Event::LateNetwork, Event::Trial, command]);
        // The other steps compare the servers' clock with the test's.
        let place = if event == Event::SlowRollback { steps.len() } else { rng.random_range(0..=steps.len()) };
        steps.insert(place, Step::Harmless(event));
        if may_upgrade && seed.is_multiple_of(4) {
            steps.insert(0, upgrade);
        }
        Self { servers: first_servers, steps }
    }

    pub fn starts_with_upgrade(&self) -> bool {
        matches!(self.steps[0], Step::Command { command: Command::Upgrade, .. })
    }
}

/// A command that is possible with that many servers, and how many it leaves.
fn command(rng: &mut StdRng, servers: usize, index: usize) -> (Command, usize) {
    let moment = rng.random_bool(0.7).then(|| rng.random_range(0..=index));
    let mut possible = vec![
        (Command::Reset, (servers - 1).max(1)),
        (Command::Restore { moment }, 1),
        (Command::Rotate(pick(rng, &KEYS)), servers),
        (Command::Undelete, servers),
        (Command::Set(pick(rng, &SETTINGS)), servers),
    ];
    if servers < SERVERS_MAX {
        possible.extend([(Command::Join, servers + 1); 2]);
    }
    if servers > 1 {
        possible.extend([(Command::Leave, servers - 1), (Command::Remove, servers - 1), (Command::Recover, 1)]);
    }
    pick(rng, &possible)
}

fn manner(rng: &mut StdRng) -> Manner {
    // Commands take from milliseconds to seconds, so each power of two is as likely as the next.
    let delay = Duration::from_millis(rng.random_range(10..20_u64) << rng.random_range(0..7_u32));
    pick(rng, &[Manner::Once, Manner::Interrupted(delay), Manner::Interrupted(delay), Manner::Repeated])
}

fn accident(rng: &mut StdRng, servers: usize) -> Accident {
    let mut possible = vec![
        Accident::DiskMissing(pick(rng, &["/var/lib/rudder", "/var/lib/rudder/store"])),
        Accident::DiskFull,
        Accident::DiskCloned,
        Accident::ClockWrong(pick(rng, &["+400d", "-400d"])),
        Accident::AddressLost,
        Accident::ObjectDeleted(pick(rng, &SYSTEM_OBJECTS)),
        Accident::BucketFails,
    ];
    // Of two servers, each of these is the loss of the majority, which `Command::Recover` has.
    if servers != 2 {
        possible.extend([Accident::StoreLost, Accident::DiskRolledBack]);
    }
    pick(rng, &possible)
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command { command, manner, server } => write!(out, "{command:?} on server {server}, {manner:?}"),
            Self::Accident { accident, server } => write!(out, "{accident:?} on server {server}"),
            Self::Harmless(event) => write!(out, "{event:?}"),
        }
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "a cluster of {}", self.servers)?;
        self.steps.iter().try_for_each(|step| write!(out, "; {step}"))
    }
}

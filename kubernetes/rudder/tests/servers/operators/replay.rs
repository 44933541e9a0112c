//! Runs histories of the model of restores on real servers, and compares the outcome of each step with the model's.
//!
//! It leaves out the worker, interruptions, a damaged target, and commands that do not name the target.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api_client::{Selection, resource::SECRETS};
use parking_lot::Mutex;
use testkit::{Lab, Machine, lan::SHARED};
use tokio::time::{sleep, timeout};

use super::{
    accidents::FAILING_REQUESTS,
    cluster::{DATA, attempt, read, secret, serve_bucket, use_bucket},
    cures::{WRONG_DISK, join_arguments},
    model::{
        Step,
        commands::{Promote, Restore},
        random_history,
        world::{Process, Target, WORKER, World, each},
    },
};
use crate::backups::{backed_up, s3_mock};

/// The events of a random history.
const EVENTS: u8 = 3;
/// Longer than a server takes to look for its successors.
const CHECK_TIME: Duration = Duration::from_secs(7);
/// Longer than a server takes to write its backup and upload it.
const UPLOAD_TIME: Duration = Duration::from_secs(22);
/// How long a server without a majority gets to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The first state and the steps of a random history.
pub fn walk(seed: u64) -> (World, Vec<Step>) {
    random_history(seed, EVENTS, is_replayed)
}

fn is_replayed(step: Step) -> bool {
    match step {
        Step::Restore(restore) => restore.host != WORKER && restore.names_target && restore.interruption.is_none(),
        Step::Recover { host, is_interrupted, .. } => host != WORKER && !is_interrupted,
        Step::Promote(promote) => promote.names_target && !promote.is_interrupted,
        Step::Join { host, .. } => host != WORKER,
        step => step != Step::DamageTarget,
    }
}

pub async fn run(lab: Lab, world: World, steps: &[Step]) {
    let mut replay = Replay::found(&lab, world).await;
    for step in steps {
        let before = replay.world.clone();
        let expected = replay.world.take(*step);
        println!("{step:?}: {}", expected.as_ref().map_or_else(ToString::to_string, |()| "done".into()));
        await_last_uploads(*step, &before).await;
        if let Some((succeeded, printed)) = replay.perform(*step, &before).await {
            assert_eq!(succeeded, expected.is_ok(), "{step:?}: {printed}");
        }
        replay.compare(&before).await;
        replay.save_backups().await;
    }
}

/// A server without a majority still uploads the writes that it has, and a command that watches the bucket would see it
/// grow. The model assumes that a minute passes between two steps, so that this is over.
async fn await_last_uploads(step: Step, world: &World) {
    let is_stranded = |host: usize| world.hosts[host].process != Process::Off && !world.serves(host);
    let may_watch = matches!(step, Step::Restore(_) | Step::Promote(_)) && world.target == Target::Works;
    if may_watch && (0..WORKER).any(is_stranded) {
        // Such a server has no API that could report its uploads.
        sleep(UPLOAD_TIME).await;
    }
}

struct Replay {
    world: World,
    machines: [Machine; WORKER],
    bucket: Arc<Mutex<s3_mock::State>>,
    /// How many of the model's backups have a copy in [`SHARED`].
    saved: usize,
}

impl Replay {
    async fn found(lab: &Lab, world: World) -> Self {
        let mut replay = Self { world, machines: lab.machines(), bucket: serve_bucket().await, saved: 0 };
        replay.machines.iter().for_each(|machine| replay.configure(machine));
        let [first, others @ ..] = &replay.machines;
        first.start("").await;
        for server in &others[..replay.world.serving().count() - 1] {
            server.join_server(first, "").await;
        }
        replay.save_backups().await;
        replay
    }

    fn configure(&self, machine: &Machine) {
        if self.world.target != Target::Missing {
            use_bucket(machine);
        }
    }

    /// Returns whether the step's command has succeeded, and what it has printed, if it has one.
    async fn perform(&self, step: Step, before: &World) -> Option<(bool, String)> {
        let flag = |is_given: bool, flag: &'static str| if is_given { flag } else { "" };
        let command = |host: usize, command: &str| Some(self.machines[host].run(&format!("rudder {command} --yes")));
        match step {
            Step::Start(host) => self.machines[host].spawn(""),
            Step::Join { host, server } => self.machines[host].spawn(&join_arguments(&self.machines[server]).await),
            Step::Stop(host) => self.machines[host].kill().await,
            Step::Copy(_) => {}
            Step::Write(host) => {
                let write = secret(&name(usize::from(before.events)));
                self.machines[host].client().create(&SECRETS, &write).await.unwrap();
            }
            Step::CutOff(host) => self.machines[host].cut_off(),
            Step::Reconnect => self.machines.iter().for_each(|machine| machine.heal()),
            Step::TargetFails => self.bucket.lock().errors = vec![(503, "SlowDown"); FAILING_REQUESTS],
            Step::RepairTarget => self.bucket.lock().errors.clear(),
            Step::DamageTarget => unreachable!("it is not replayed"),
            Step::Unmount(host) => {
                self.change_mount(host, &format!("mount -t tmpfs -o mode=755 {WRONG_DISK} {DATA}")).await
            }
            Step::Mount(host) => self.change_mount(host, &format!("umount -l {DATA}")).await,
            Step::LoseDisk(host) => {
                self.machines[host].wipe();
                self.configure(&self.machines[host]);
            }
            Step::Restore(Restore { host, backup, intent, .. }) => {
                let flags = [flag(intent.replaces, "--replace"), flag(intent.is_forced, "--force")].join(" ");
                return command(host, &format!("restore --from {SHARED}/backup-{backup} {flags}"));
            }
            Step::Recover { host, is_forced, .. } => {
                return command(host, &format!("member recover {}", flag(is_forced, "--force")));
            }
            Step::Promote(Promote { host, is_forced, .. }) => {
                let place = flag(self.world.target == Target::Missing, "--backup-dir /var/lib/rudder/backups");
                return command(host, &format!("backup promote {place} {}", flag(is_forced, "--force")));
            }
            Step::Reset(host) => return command(host, "reset"),
        }
        None
    }

    async fn change_mount(&self, host: usize, script: &str) {
        let machine = &self.machines[host];
        if machine.is_running() {
            machine.kill().await;
        }
        machine.must(script);
    }

    /// The same servers must run and serve as in the model, with the same writes, and a split must be reported.
    async fn compare(&self, before: &World) {
        let world = &self.world;
        for (host, machine) in self.machines.iter().enumerate() {
            if world.hosts[host].process == Process::Off {
                let has_exited = async || if machine.is_running() { Err("it runs") } else { Ok(()) };
                attempt(&format!("rudder exits on {}", machine.name()), has_exited).await;
            } else if world.serves(host) {
                machine.ready().await;
                let writes: BTreeSet<String> = each(world.cluster_of(host).writes).map(name).collect();
                assert_eq!(read(machine).await, writes, "the writes on {}", machine.name());
                self.await_note(host, before).await;
            }
        }
        if world.clusters.len() > 1 && world.hosts.iter().any(|host| host.process != Process::Off) {
            // A server that goes on gives no event.
            sleep(CHECK_TIME).await;
        }
        for (host, machine) in self.machines.iter().enumerate() {
            let is_running = world.hosts[host].process != Process::Off;
            assert_eq!(machine.is_running(), is_running, "whether rudder runs on {}", machine.name());
            if is_running && !world.serves(host) {
                attempt(&format!("{} has no majority", machine.name()), async || refuses_reads(machine).await).await;
            }
        }
        if !world.splits().is_empty() {
            let reports =
                |(host, _): &(usize, usize)| self.machines[*host].run("rudder status").1.contains("two clusters run");
            let is_reported = async || if world.splits().iter().any(reports) { Ok(()) } else { Err("no server does") };
            attempt("the status reports two clusters", is_reported).await;
        }
    }

    /// The model assumes that a minute passes between two steps, in which a server notes that it has a majority.
    async fn await_note(&self, host: usize, before: &World) {
        let noted = |world: &World| world.server(host).and_then(|server| server.served_at);
        if noted(&self.world) > noted(before).max(Some(1)) {
            let machine = &self.machines[host];
            let script = format!("test $(cat {DATA}/last-served) -gt {}", machine.must("date +%s"));
            let is_noted = async || if machine.run(&script).0 { Ok(()) } else { Err("the note is older") };
            attempt(&format!("{} notes its majority", machine.name()), is_noted).await;
        }
    }

    /// Copies the series of a server for each backup that is new in the model, so that a restore gets that moment.
    async fn save_backups(&mut self) {
        for (index, backup) in self.world.backups.iter().enumerate().skip(self.saved) {
            let machine = &self.machines[each(backup.on).next().unwrap()];
            let series = machine.must(&format!("echo {DATA}/backups/$(cat {DATA}/backup-series)"));
            backed_up(machine, &machine.client(), &format!("--from {series}"), 1).await;
            machine.must(&format!("mkdir {SHARED}/backup-{index}; cp -r {series} {SHARED}/backup-{index}"));
        }
        self.saved = self.world.backups.len();
    }
}

/// The name of the Secret that stands for a write.
fn name(write: usize) -> String {
    format!("write-{write}")
}

async fn refuses_reads(machine: &Machine) -> Result<(), &'static str> {
    let list = async { machine.try_client()?.list(&SECRETS, &Selection::all().namespace("default")).await };
    if timeout(REQUEST_TIMEOUT, list).await.is_ok_and(|listed| listed.is_ok()) { Err("it answers") } else { Ok(()) }
}

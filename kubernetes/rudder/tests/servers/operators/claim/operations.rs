//! The commands with the procedures of the manual, the accidents, and what the operator does about a claim that waits.

use std::{mem, time::Duration};

use api_client::{
    DeleteOptions,
    resource::{DEPLOYMENTS, NODES, PERSISTENT_VOLUME_CLAIMS},
};
use rand::{Rng as _, seq::IndexedRandom as _};
use schema::ObjectExt as _;
use testkit::{Machine, lan::SHARED, until};
use tokio::time::sleep;

use self::Operation::*;
use super::{SERVER_FLAGS, TARGET, World};
use crate::{backups::backed_up, volume_backups::VOLUMES};

/// Where the content of a volumes disk is while it is not mounted.
pub const UNMOUNTED: &str = "/var/lib/unmounted";
/// Following one advice may uncover a further one.
const ADVICES_MAX: usize = 3;

/// A number is an index into [`World::nodes`].
#[derive(Clone, Copy, Debug)]
pub enum Operation {
    BackUp,
    Move(Upset),
    Restore(Upset),
    Choose,
    Delete,
    Undelete,
    RollBackToMoment,
    RollBackToSnapshot,
    LoseServer,
    RecoverMember,
    WorkerOff,
    WorkerOn,
    Unmount(usize),
    Mount(usize),
    CopyDisk(usize),
}

/// What happens while a move or restore is under way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Upset {
    Nothing,
    Cancel,
    Kill(usize),
}

impl World {
    pub fn draw(&mut self) -> Operation {
        let node = self.rng.random_range(0..if self.worker.is_running() { 2 } else { 1 });
        let upset = *[Upset::Nothing, Upset::Nothing, Upset::Cancel, Upset::Kill(node)].choose(&mut self.rng).unwrap();
        // Little can go wrong while the claim has only one generation.
        if self.moments.len() == 1 {
            return if self.rng.random() { Move(upset) } else { Restore(upset) };
        }
        let mut possible = vec![RollBackToMoment, RollBackToMoment, RollBackToSnapshot, LoseServer, CopyDisk(node)];
        possible.extend(self.repairs().repeat(2));
        possible.extend(self.worker.is_running().then_some([WorkerOff, RecoverMember]).into_iter().flatten());
        possible.extend((!self.nodes()[node].path(UNMOUNTED).exists()).then_some(Unmount(node)));
        if self.view.has_claim {
            possible.extend([Restore(upset); 3]);
            possible.extend([Choose; 2].into_iter().filter(|_| !self.view.unused().is_empty()));
        }
        if self.view.is_writing {
            possible.extend([BackUp, Delete, Move(upset), Move(upset), Move(upset)]);
        }
        *possible.choose(&mut self.rng).unwrap()
    }

    /// What brings back all that is away, in a possible order.
    pub fn repairs(&self) -> Vec<Operation> {
        let mut repairs = Vec::from_iter((!self.worker.is_running()).then_some(WorkerOn));
        repairs.extend((0..2).filter(|node| self.nodes()[*node].path(UNMOUNTED).exists()).map(Mount));
        repairs.extend((!self.view.has_claim).then_some(Undelete));
        repairs
    }

    pub async fn perform(&mut self, operation: Operation) {
        let other = self.nodes()[usize::from(self.view.node() == self.server.name())].name().to_owned();
        let index = self.rng.random_range(0..self.moments.len());
        match operation {
            BackUp => drop(self.command("volume backup data", Upset::Nothing).await),
            Move(upset) => drop(self.command(&format!("volume move data --to {other}"), upset).await),
            Restore(upset) => {
                let older = self.backup_ids().choose(&mut self.rng).map(|id| format!("--backup {id}"));
                let older = older.filter(|_| self.rng.random()).unwrap_or_default();
                let node = if self.rng.random() { format!("--node {other}") } else { String::new() };
                self.restore_volume(&format!("{older} {node}"), upset).await;
            }
            Choose => self.choose().await,
            Delete => {
                let client = self.server.client();
                client.delete(&DEPLOYMENTS, "default", "writer", &DeleteOptions::default()).await.unwrap();
                client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", "data", &DeleteOptions::default()).await.unwrap();
            }
            Undelete => {
                let (_, printed) = self.command("undelete deploy/writer", Upset::Nothing).await;
                self.writer.is_backup_announced |= printed.to_lowercase().replace("backups", "").contains("backup");
            }
            RollBackToMoment => {
                // The moment may lie within an operation.
                let length = *self.moments.get(index + 1).unwrap_or(&self.moments[index]) - self.moments[index];
                let moment = self.moments[index] + length * self.rng.random_range(-0.5..0.5_f64).max(0.0);
                println!("        to operation {} and {:.1}", index + 1, moment - self.moments[index]);
                self.restore_cluster(&format!("--to {}", schema::time::format_micro(moment))).await;
            }
            RollBackToSnapshot => self.restore_cluster(&format!("--from {SHARED}/snapshot-{index}")).await,
            LoseServer => {
                backed_up(&self.server, &self.server.client(), TARGET, 1).await;
                let lost = self.server.clone();
                reboot(&lost).await;
                self.destroy(&lost, &[VOLUMES, UNMOUNTED]);
                lost.wipe();
                if self.rng.random_bool(0.7) {
                    mem::swap(&mut self.server, &mut self.spare);
                }
                self.restore_cluster("--replace --force").await;
            }
            RecoverMember => {
                // An only server has no majority to lose.
                self.spare.join_server(&self.server, SERVER_FLAGS).await;
                self.spare.wipe();
                self.server.stop().await;
                self.server.must("rudder member recover --yes");
                self.start_restored().await;
            }
            WorkerOff => {
                reboot(&self.worker).await;
                self.await_worker().await;
            }
            WorkerOn => {
                self.worker.restart().await;
                self.await_worker().await;
            }
            Unmount(node) => self.change_disk(node, &format!("mv {VOLUMES} {UNMOUNTED}; mkdir {VOLUMES}")).await,
            Mount(node) => self.change_disk(node, &format!("rm -r {VOLUMES}; mv {UNMOUNTED} {VOLUMES}")).await,
            CopyDisk(node) => {
                self.change_disk(
                    node,
                    &format!("cp -a {VOLUMES} /var/lib/new; rm -r {VOLUMES}; mv /var/lib/new {VOLUMES}"),
                )
                .await;
            }
        }
    }

    /// Does what `volume list` says until the pod writes and the claim is in no doubt.
    pub async fn follow_advice(&mut self) {
        for _ in 0..ADVICES_MAX {
            if !self.view.has_claim || (self.view.is_writing && !self.view.has_advice()) {
                return;
            }
            println!("        the operator follows the advice");
            let row = self.view.row().to_owned();
            let home = self.nodes().iter().position(|node| node.name() == self.view.node());
            let unmounted = home.filter(|node| self.nodes()[*node].path(UNMOUNTED).exists());
            if home.is_some_and(|node| !self.nodes()[node].is_running()) {
                self.perform(WorkerOn).await;
            } else if let Some(node) = unmounted.filter(|_| row.contains("mount ")) {
                self.perform(Mount(node)).await;
            } else if row.contains("diverged") || (row.contains("GENERATION") && self.rng.random()) {
                self.choose().await;
            } else {
                let node = home.map_or(format!("--node {}", self.server.name()), |_| String::new());
                self.restore_volume(&node, Upset::Nothing).await;
            }
            self.check().await;
        }
        if !self.view.is_writing || self.view.has_advice() {
            self.fail("the advice does not help").await;
        }
    }

    /// Returns whether it has succeeded, which it must if nothing is amiss, and what it has printed.
    async fn command(&mut self, arguments: &str, upset: Upset) -> (bool, String) {
        let is_well = self.view.is_writing && !self.view.has_advice() && self.repairs().is_empty();
        let process = self.server.background("command", &format!("exec timeout 120 rudder {arguments}"));
        // The delay is the seed's choice of the phase that is upset.
        let delay = Duration::from_millis(self.rng.random_range(200..5000));
        if upset != Upset::Nothing {
            sleep(delay).await;
        }
        match upset {
            Upset::Nothing => {}
            Upset::Cancel => println!("        {}", self.server.run("timeout 120 rudder volume cancel data").1),
            Upset::Kill(node) => {
                self.nodes()[node].kill().await;
                self.nodes()[node].restart().await;
            }
        }
        let status = process.wait();
        let printed = process.log();
        println!("        rudder {arguments}: {}", printed.trim().replace('\n', "\n          "));
        if status.code() == Some(124) || (!status.success() && is_well && upset == Upset::Nothing) {
            self.fail(&format!("the command has ended with {status}")).await;
        }
        (status.success(), printed)
    }

    async fn restore_volume(&mut self, flags: &str, upset: Upset) {
        let (succeeded, printed) = self.command(&format!("volume restore data --yes {TARGET} {flags}"), upset).await;
        if let Some((_, rest)) = printed.split_once("snapshot ").filter(|_| !printed.contains("was not restored")) {
            self.writer.asked = Some(self.backup(&rest[..8]));
            self.expect_asked(succeeded).await;
        }
    }

    async fn choose(&mut self) {
        let unused = self.view.unused();
        let Some(chosen) = unused.choose(&mut self.rng) else { return self.fail("no generation is listed").await };
        let data = self.read_on(&chosen.node, &chosen.path);
        let arguments = format!("volume choose data {} --node {} --yes", chosen.id, chosen.node);
        if self.command(&arguments, Upset::Nothing).await.0 {
            self.writer.asked = Some(data);
            self.expect_asked(true).await;
        }
    }

    /// After a command that has succeeded, the pod must not find its former data either.
    async fn expect_asked(&mut self, succeeded: bool) {
        self.check_starts().await;
        if let Some(asked) = self.writer.asked.take_if(|_| succeeded) {
            self.writer.current = &asked & &self.writer.acknowledged;
        }
    }

    async fn restore_cluster(&mut self, flags: &str) {
        if self.server.is_running() {
            self.server.stop().await;
        }
        let (succeeded, printed) = self.server.run(&format!("rudder restore --yes {TARGET} {flags}"));
        let shown: Vec<&str> = printed.lines().filter(|line| !succeeded || line.contains("default/data")).collect();
        println!("        {}: rudder restore {flags}: {}", self.server.name(), shown.join("\n"));
        assert!(succeeded, "the restore is refused");
        self.writer.is_backup_announced |= printed.contains("a backup of") || printed.contains("a later one");
        self.start_restored().await;
    }

    /// The spare machine is wiped, so its Node is gone for good.
    async fn start_restored(&self) {
        self.server.start(SERVER_FLAGS).await;
        let deleted = self.server.client().delete(&NODES, "", self.spare.name(), &DeleteOptions::default()).await;
        assert!(deleted.as_ref().err().is_none_or(api_client::Error::is_not_found), "{deleted:?}");
        self.await_worker().await;
    }

    /// Waits until the cluster knows whether the worker runs.
    async fn await_worker(&self) {
        let client = self.server.client();
        let kubelet = format!("/api/v1/nodes/{}/proxy/healthz", self.worker.name());
        until("the worker's Node shows whether it runs", async || {
            let is_ready =
                client.get(&NODES, "", self.worker.name()).await.is_ok_and(|node| node.is_condition_true("Ready"));
            is_ready == self.worker.is_running()
                && (!is_ready || client.request_bytes(http::Method::GET, &kubelet, None).await.is_ok())
        })
        .await;
    }

    async fn change_disk(&mut self, node: usize, script: &str) {
        let machine = self.nodes()[node].clone();
        let was_running = machine.is_running();
        reboot(&machine).await;
        // A mount hides what was written to its mount point.
        if script.contains(&format!("mv {UNMOUNTED}")) {
            self.destroy(&machine, &[VOLUMES]);
        }
        machine.must(&format!("mkdir -p {VOLUMES}; {script}"));
        if was_running {
            machine.restart().await;
        }
    }
}

/// Rudder does not start, so the node is off for the cluster, while the test can read its disk.
async fn reboot(machine: &Machine) {
    if machine.is_running() {
        machine.kill().await;
    }
    // Under cgroup v1, a pod that a backup has frozen cannot be killed.
    machine.run("for state in $(find /sys/fs/cgroup -name freezer.state); do echo THAWED >$state || true; done");
    machine.power_off();
    machine.power_on();
}

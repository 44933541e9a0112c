//! The operator, who does about a refusal only what its message says. A refusal without a cure fails the sequence.

use std::time::Duration;

use api_client::resource::SECRETS;
use testkit::{Machine, until};
use tokio::time::timeout;

use super::{
    cluster::{Cluster, Moment, RESTORE, attempt, secret},
    sequence::Manner,
};

/// The source of the empty file system that hides a disk.
pub const WRONG_DISK: &str = "missing";
/// A cure may uncover a further refusal.
const CURES_MAX: usize = 4;
/// How long a machine that must not serve gets to answer a write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Starts a server with `arguments`, and follows the cures of its refusals until it is ready.
    pub async fn bring_up(&self, machine: &Machine, arguments: &str) {
        let mut arguments = arguments.to_owned();
        for _ in 0..CURES_MAX {
            let Err(refusal) = try_start(machine, &arguments).await else { return };
            self.cure_start(machine, &refusal, &mut arguments).await;
        }
        panic!("{} is still refused after {CURES_MAX} cures", machine.name());
    }

    /// Of the cures that the refusal names, runs the possible one that loses least.
    pub async fn cure_start(&self, machine: &Machine, refusal: &str, arguments: &mut String) {
        let names = |cure: &str| refusal.contains(cure);
        let is_joining = arguments.starts_with("join ");
        let other = self.other_than(machine);
        let names_mount = names("mount its disk") || names("mount the data directory's disk");
        if names_mount && machine.run(&format!("umount $(findmnt -fnro TARGET -S {WRONG_DISK})")).0 {
            println!("        cure: the disk is mounted");
        } else if !is_joining && names("as it was at the last start") {
            println!("        cure: the setting is taken back");
            arguments.clear();
        } else if let Some(other) = other.as_ref().filter(|_| names("`rudder member remove NAME`")) {
            println!("        cure: a removal, and a join");
            *arguments = join_arguments(other).await;
            other.must(&format!("rudder member remove {} --yes", machine.name()));
        } else if let Some(other) = other.as_ref().filter(|_| !is_joining && names("`rudder token --control-plane`")) {
            println!("        cure: a join");
            *arguments = join_arguments(other).await;
        } else if other.is_none() && names("`rudder restore`") {
            println!("        cure: a restore");
            self.operate(machine, RESTORE, None).await.unwrap();
        } else if is_joining && names("`rudder reset`") {
            println!("        cure: a reset");
            self.operate(machine, "rudder reset --yes", None).await.unwrap();
        } else {
            panic!("the refusal on {} names no cure that is possible: {refusal}", machine.name());
        }
    }

    /// Runs a command and the cures of its refusals. Returns what it printed last, as an error if that names no cure.
    /// `moment` is the one that a restore is for, if that is not the newest.
    pub async fn operate(&self, machine: &Machine, command: &str, moment: Option<&Moment>) -> Result<String, String> {
        let (succeeded, printed) = machine.run(command);
        if succeeded {
            return Ok(printed);
        }
        println!("        {}: {command}: {printed}", machine.name());
        let command = if printed.contains("Start it and run `rudder leave`") {
            println!("        cure: a start, and `rudder leave`");
            if try_start(machine, "").await.is_ok() {
                // The removal that the refused command asked for may be committed first.
                println!("        {}", machine.run("rudder leave --yes").1);
                machine.exited().await;
            }
            command.to_owned()
        } else if printed.contains("--from-server") {
            let series = &moment.or(self.moments.last()).unwrap().series;
            println!("        cure: --from-server {series}");
            format!("{command} --from-server {series}")
        } else {
            return Err(printed);
        };
        let (mut succeeded, mut printed) = machine.run(&command);
        if let Some(flag) = printed.lines().find_map(|line| line.strip_prefix("To keep the rotation, add ")) {
            println!("        cure: {flag}");
            let command = format!("{command} {flag}");
            (succeeded, printed) = machine.run(&command);
        }
        if succeeded { Ok(printed) } else { Err(printed) }
    }

    /// Runs a command in a manner. Only a second run may be refused, with one of the causes in `done`.
    pub async fn perform(
        &self,
        machine: &Machine,
        command: &str,
        manner: Manner,
        done: &[&str],
        moment: Option<&Moment>,
    ) {
        if let Manner::Interrupted(delay) = manner {
            interrupt(machine, command, delay);
        } else if let Err(printed) = self.operate(machine, command, moment).await {
            panic!("{command} is refused on {} without a cure: {printed}", machine.name());
        }
        if manner == Manner::Once {
            return;
        }
        // The servers may still be acting on the first run, as with an election or an exit.
        let mut refusal = String::new();
        for _ in 0..CURES_MAX {
            match self.operate(machine, command, moment).await {
                Err(printed) if !done.iter().any(|cause| printed.contains(cause)) => refusal = printed,
                _ => return,
            }
        }
        panic!("{command} cannot be repeated on {}: {refusal}", machine.name());
    }
}

pub fn interrupt(machine: &Machine, command: &str, delay: Duration) {
    let (succeeded, _) = machine.run(&format!("timeout --foreground -s KILL {} {command}", delay.as_secs_f64()));
    if succeeded {
        println!("        it ended before the interruption");
    }
}

/// Waits for a majority, without which there is no token.
pub async fn join_arguments(server: &Machine) -> String {
    attempt("a token is issued", async || {
        let (_, printed) = server.run("rudder token --control-plane");
        let found = printed.lines().find_map(|line| line.trim().strip_prefix("rudder join "));
        found.map(|rest| format!("join {rest}")).ok_or_else(|| printed.clone())
    })
    .await
}

/// The error is the refusal.
pub async fn try_start(machine: &Machine, arguments: &str) -> Result<(), String> {
    machine.spawn(arguments);
    let what = format!("rudder is ready or refused on {}", machine.name());
    until(&what, async || !machine.is_running() || machine.says_ready()).await;
    if machine.is_running() { Ok(()) } else { Err(refusal(machine)) }
}

fn refusal(machine: &Machine) -> String {
    let log = machine.log();
    let refusal = log.lines().skip_while(|line| !line.starts_with("rudder: ")).collect::<Vec<_>>().join("\n");
    println!("        {}: {refusal}", machine.name());
    refusal
}

/// Starts machines that have the cluster's keys and are not its servers. Each must stop, take no write until then, and
/// name a reset among its cures.
pub async fn stay_out(machines: &[Machine]) {
    machines.iter().for_each(|machine| machine.spawn(""));
    attempt("the machines outside of the cluster stop", async || {
        let Some(machine) = machines.iter().find(|machine| machine.is_running()) else { return Ok(()) };
        let write = async { machine.try_client()?.create(&SECRETS, &secret("outside")).await };
        let is_taken = timeout(WRITE_TIMEOUT, write).await.is_ok_and(|answer| answer.is_ok());
        assert!(!is_taken, "{} serves as a second cluster", machine.name());
        Err(format!("{} runs", machine.name()))
    })
    .await;
    for machine in machines {
        assert!(refusal(machine).contains("`rudder reset`"), "{} has stopped without a cure", machine.name());
    }
}

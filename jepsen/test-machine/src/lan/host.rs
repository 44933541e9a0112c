//! One machine of a LAN: its power, its disk, its cable, and commands on it.

use std::{
    ffi::OsStr,
    fs::{self, File},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use parking_lot::Mutex;

use super::{HOSTS_MAX, Process, shell};
use crate::{Cgroups, Machine, Namespaces, bridge, nested_files};

/// Comes first in the `PATH` of each machine, and is on its disk.
const BIN: &str = "/run/machine/bin";

/// A machine with its own network, processes, mounts and cgroups. `/etc`, `/var/lib` and `/var/log` are on its disk, and
/// it sees the rest of the test's files. It runs until it is powered off or the test ends.
pub struct Host {
    number: u8,
    name: String,
    lan: PathBuf,
    running: Mutex<Option<Machine>>,
    pub(super) containerd: Mutex<Option<Process>>,
}

impl Host {
    pub(super) fn new(lan: &Path, number: u8) -> Self {
        Self {
            number,
            name: format!("m{number}"),
            lan: lan.to_owned(),
            running: Mutex::new(None),
            containerd: Mutex::new(None),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 88, 0, self.number)
    }

    pub fn is_on(&self) -> bool {
        self.running.lock().is_some()
    }

    /// Boots from the disk as it is, and starts containerd.
    pub fn power_on(&self) {
        assert!(!self.is_on(), "{} is on", self.name);
        fs::create_dir_all(self.disk().join("bin")).expect("the directory is writable");
        let cgroups = Cgroups::create(&self.name).expect("failed to set up cgroups");
        let address = self.address();
        let log = File::create(self.log("boot")).expect("the directory is writable");
        let machine = Machine::boot(&self.name, cgroups, &nested_files(), |boot| {
            boot.env("ADDRESS", address.to_string()).env("HAS_DISK", "1").current_dir(self.disk()).stderr(log)
        });
        let machine = machine.unwrap_or_else(|error| panic!("{error}: {:?}", fs::read_to_string(self.log("boot"))));
        bridge::connect(&machine, &self.name, self.number).expect("the bridge exists");
        *self.running.lock() = Some(machine);
        self.must(&format!("ip link set eth0 up; ip address add {address}/24 dev eth0; ip route add default dev eth0"));
        self.start_containerd();
    }

    /// Kills all processes. The peers are not told that their connections have ended. Writes that were not synced are kept.
    pub fn power_off(&self) {
        let Some(machine) = self.running.lock().take() else { return };
        shell(&format!("ip link delete {}", self.name));
        machine.kill().expect("the cgroups are empty");
    }

    /// Powers off, replaces the disk by an empty one, and boots. Programs from [`Self::install`] stay.
    pub fn wipe(&self) {
        self.power_off();
        for entry in fs::read_dir(self.disk()).expect("the disk exists").flatten() {
            if entry.file_name() != "bin" {
                fs::remove_dir_all(entry.path()).expect("the disk is not in use");
            }
        }
        self.power_on();
    }

    fn disk(&self) -> PathBuf {
        self.lan.join(&self.name)
    }

    /// Drops the packets from this machine to `other`. The opposite direction still works.
    pub fn block(&self, other: &Self) {
        shell(&format!("nft add element bridge lan blocked {{ {} . {} }}", self.name, other.name));
    }

    /// Drops all packets between this machine and the others. The test still reaches it.
    pub fn cut_off(&self) {
        shell(&format!("nft add element bridge lan blocked {{ {} }}", self.links()));
    }

    /// Ends all network faults from and to this machine.
    pub fn heal(&self) {
        // Deleting an element that is missing fails, so all are added first, in the same transaction.
        let links = self.links();
        shell(&format!(
            "nft 'add element bridge lan blocked {{ {links} }}; delete element bridge lan blocked {{ {links} }}'"
        ));
        if self.is_on() {
            shell(&format!("ip link set {} master br0", self.name));
        }
    }

    fn links(&self) -> String {
        let others = (1..=HOSTS_MAX).filter(|other| *other != self.number);
        others.map(|other| format!("{0} . m{other}, m{other} . {0}", self.name)).collect::<Vec<_>>().join(", ")
    }

    /// The path at which the test can access a file of this machine, until it is powered off.
    pub fn path(&self, absolute: &str) -> PathBuf {
        self.path_if_on(absolute).expect("the machine is on")
    }

    pub(super) fn path_if_on(&self, absolute: &str) -> Option<PathBuf> {
        Some(self.running.lock().as_ref()?.path(absolute))
    }

    /// The machine's network, for threads of the test.
    pub fn network(&self) -> Namespaces {
        self.running.lock().as_ref().expect("the machine is on").network().expect("the machine runs")
    }

    /// Writes a file, and creates the directories above it.
    pub fn write(&self, absolute: &str, content: impl AsRef<[u8]>) {
        let path = self.path(absolute);
        fs::create_dir_all(path.parent().expect("it is a file")).expect("the directory is writable");
        fs::write(path, content).expect("the file is writable");
    }

    /// Makes `program` the command `name` on this machine.
    pub fn install(&self, name: &str, program: &Path) {
        let link = self.disk().join("bin").join(name);
        let new = self.disk().join("bin/.new");
        let program = program.canonicalize().unwrap_or_else(|error| panic!("{}: {error}", program.display()));
        std::os::unix::fs::symlink(program, &new).and_then(|()| fs::rename(new, link)).expect("the disk is writable");
    }

    /// A command that runs on this machine. Its process is `nsenter`, and `program` is the child of that.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let running = self.running.lock();
        let machine = running.as_ref().unwrap_or_else(|| panic!("{} is off", self.name));
        let mut command = machine.command(Path::new("/"), program).expect("the cgroups exist");
        command.stdin(Stdio::null()).env("PATH", format!("{BIN}:{}", std::env::var("PATH").unwrap_or_default()));
        command
    }

    /// Runs a script with `sh -e`, and returns whether it succeeded and what it printed. A command that it leaves in the
    /// background must redirect its output.
    pub fn run(&self, script: &str) -> (bool, String) {
        crate::shell::output(self.command("sh"), script)
    }

    /// Runs a script that must succeed, and returns what it printed.
    #[track_caller]
    pub fn must(&self, script: &str) -> String {
        let (succeeded, printed) = self.run(script);
        assert!(succeeded, "{}: {script}: {printed}", self.name);
        printed
    }

    /// Runs a script that must fail and print `cause`.
    #[track_caller]
    pub fn refused(&self, script: &str, cause: &str) {
        let (succeeded, printed) = self.run(script);
        assert!(
            !succeeded && printed.contains(cause),
            "{}: {script} did not fail with {cause:?}: {printed}",
            self.name
        );
    }

    /// Starts a script in the background. Signals go to its shell, so it should end with `exec`.
    pub fn background(&self, name: &str, script: &str) -> Process {
        Process::start(self.command("sh"), script, self.log(name))
    }

    fn log(&self, name: &str) -> PathBuf {
        self.lan.join(format!("logs/{}-{name}.log", self.name))
    }
}

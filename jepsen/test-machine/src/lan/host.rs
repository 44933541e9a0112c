//! One machine of a LAN: its power, its disk, its cable, and commands on it.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{BufRead as _, BufReader},
    net::Ipv4Addr,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use parking_lot::Mutex;

use super::{HOSTS_MAX, Process, process, shell};
use crate::{BOOT, NAMESPACES, cgroups::Cgroups};

/// Comes first in the `PATH` of each machine, and is on its disk.
const BIN: &str = "/run/machine/bin";
/// PID 1 reaps the orphans of the machine while it waits.
const INIT: &str = "echo booted; while :; do sleep 1000000 & wait; done";

/// A machine with its own network, processes, mounts and cgroups. `/etc`, `/var/lib` and `/var/log` are on its disk, and
/// it sees the rest of the test's files. It runs until it is powered off or the test ends.
pub struct Host {
    number: u8,
    name: String,
    lan: PathBuf,
    running: Mutex<Option<Running>>,
    pub(super) containerd: Mutex<Option<Process>>,
}

struct Running {
    unshare: Child,
    init: u32,
    /// Removed at power-off. Otherwise they go with those of the test machine, in which they are nested.
    cgroups: std::mem::ManuallyDrop<Cgroups>,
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
        let cgroups = Cgroups::named(&self.name).expect("failed to set up cgroups");
        // The test machine's overlays are unmounted, because the kernel limits how deeply overlayfs can be stacked.
        let script = format!("mount --make-rprivate /; umount -l /etc /var/lib\n{BOOT}\nip link delete eth0\n{INIT}");
        let mut command = Command::new("unshare");
        command.args(NAMESPACES).args(["sh", "-c", &script]).stdin(Stdio::null()).stdout(Stdio::piped());
        command
            .env("ADDRESS", self.address().to_string())
            .env("MACHINE_NAME", &self.name)
            .env("MACHINE_DISK", self.disk());
        command.stderr(File::create(self.log("boot")).expect("the directory is writable"));
        cgroups.unshare(&mut command).expect("failed to set up cgroups");
        let mut unshare = command.spawn().expect("util-linux is installed");
        let mut lines = BufReader::new(unshare.stdout.take().expect("the stream is piped")).lines();
        assert!(
            lines.any(|line| line.is_ok_and(|line| line == "booted")),
            "{} did not boot: {:?}",
            self.name,
            fs::read_to_string(self.log("boot"))
        );
        let init = process::child_of(unshare.id()).expect("the machine runs");
        *self.running.lock() = Some(Running { unshare, init, cgroups: std::mem::ManuallyDrop::new(cgroups) });

        // The MAC address is fixed, so that the neighbours' ARP entries stay valid across reboots.
        let name = &self.name;
        let number = self.number;
        let address = self.address();
        shell(&format!(
            "ip link add name {name} type veth peer name eth0 address 02:00:00:00:00:{number:02x} netns {init}
             ip link set {name} master br0 up"
        ));
        self.must(&format!("ip link set eth0 up; ip address add {address}/24 dev eth0; ip route add default dev eth0"));
        self.start_containerd();
    }

    /// Kills all processes. The peers are not told that their connections have ended. Writes that were not synced are kept.
    pub fn power_off(&self) {
        let Some(mut running) = self.running.lock().take() else { return };
        shell(&format!("ip link delete {}", self.name));
        process::signal(running.init, libc::SIGKILL);
        running.unshare.wait().expect("it is a child");
        drop(std::mem::ManuallyDrop::into_inner(running.cgroups));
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

    /// Drops all packets from and to this machine, also those of the test. Its interface stays up.
    pub fn unplug(&self) {
        shell(&format!("ip link set {} nomaster", self.name));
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
        Some(format!("/proc/{}/root{absolute}", self.running.lock().as_ref()?.init).into())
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
        let running = running.as_ref().unwrap_or_else(|| panic!("{} is off", self.name));
        let mut command = Command::new("nsenter");
        command.args([
            "--target",
            &running.init.to_string(),
            "--net",
            "--mount",
            "--uts",
            "--ipc",
            "--pid",
            "--cgroup",
            "--",
        ]);
        command.arg(program).stdin(Stdio::null());
        command.env("PATH", format!("{BIN}:{}", std::env::var("PATH").unwrap_or_default()));
        // The test's proxy cannot be reached from here.
        for variable in ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"] {
            command.env_remove(variable);
        }
        let enter = running.cgroups.enter().expect("the cgroups exist");
        // SAFETY: between fork and exec, the closure only writes to files that are already open.
        unsafe { command.pre_exec(enter) };
        command
    }

    /// Runs a script with `sh -e`, and returns whether it succeeded and what it printed. A command that it leaves in the
    /// background must redirect its output.
    pub fn run(&self, script: &str) -> (bool, String) {
        let output = self.command("sh").arg("-ec").arg(format!("exec 2>&1\n{script}")).output();
        let output = output.expect("util-linux is installed");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned())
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

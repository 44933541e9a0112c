//! A second test machine, at the other end of the first machine's veth pair.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

use crate::{BOOT, NAMESPACES, cgroups::Cgroups};

pub const ADDRESS: &str = "10.88.0.2";
/// Marks the end of a command's output. The exit status follows it.
const END: &str = "end-of-command";

/// A machine whose PID 1 is a shell that reads commands from a pipe. It exits with the first machine.
pub struct Machine {
    process: Child,
    commands: ChildStdin,
    output: BufReader<ChildStdout>,
    /// These cgroups are nested in those of the first machine and are removed with them.
    _cgroups: std::mem::ManuallyDrop<Cgroups>,
}

impl Machine {
    /// Must be called inside [`crate::run`], before any other process is started there.
    pub fn start() -> Self {
        let cgroups = Cgroups::new().expect("failed to set up cgroups");
        let mut command = Command::new("unshare");
        command.args(NAMESPACES).arg("sh").env("ADDRESS", ADDRESS).stdin(Stdio::piped()).stdout(Stdio::piped());
        cgroups.unshare(&mut command).expect("failed to set up cgroups");
        let mut process = command.spawn().expect("util-linux is installed");
        let commands = process.stdin.take().expect("the stream is piped");
        let output = BufReader::new(process.stdout.take().expect("the stream is piped"));
        let mut machine = Self { process, commands, output, _cgroups: std::mem::ManuallyDrop::new(cgroups) };

        // Unmount the first machine's overlays, because the kernel limits how deeply overlayfs can be stacked.
        machine.must(&format!(
            "mount --make-rprivate /; umount -l /etc /var/lib\n{BOOT}\nhostname second; ip link delete eth0"
        ));
        let id = machine.process.id().to_string();
        let moved = Command::new("ip").args(["link", "set", "outside", "netns", &id]).status();
        assert!(moved.expect("iproute2 is installed").success());
        machine.must(&format!(
            "ip link set outside name eth0 up; ip address add {ADDRESS}/24 dev eth0; ip route add default dev eth0"
        ));
        machine
    }

    /// Runs a shell script, and returns whether it succeeded and what it printed. A command that it leaves in the
    /// background must redirect its output.
    pub fn run(&mut self, script: &str) -> (bool, String) {
        writeln!(self.commands, "(set -e\n{script}\n) </dev/null 2>&1; echo \"\n{END} $?\"").expect("the machine runs");
        let mut printed = String::new();
        for line in (&mut self.output).lines() {
            let line = line.expect("the output is UTF-8");
            if let Some(status) = line.strip_prefix(END) {
                return (status == " 0", printed.trim_end().to_owned());
            }
            printed.extend([&line, "\n"]);
        }
        panic!("the second machine has exited: {printed}");
    }

    /// Runs a shell script that must succeed, and returns what it printed.
    pub fn must(&mut self, script: &str) -> String {
        let (succeeded, printed) = self.run(script);
        assert!(succeeded, "{script}: {printed}");
        printed
    }

    /// The path at which the first machine can access a file of this machine.
    pub fn path(&self, absolute: &str) -> PathBuf {
        format!("/proc/{}/root{absolute}", self.process.id()).into()
    }
}

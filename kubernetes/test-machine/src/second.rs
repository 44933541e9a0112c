//! A second machine, at the other end of the first one's cable.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

use crate::{BOOT, NAMESPACES, groups::Groups};

pub const ADDRESS: &str = "10.88.0.2";
/// Ends a command's output, followed by its exit status.
const END: &str = "end-of-command";

/// Its first process is a shell that runs what it is sent. It ends with the first machine.
pub struct Machine {
    process: Child,
    commands: ChildStdin,
    output: BufReader<ChildStdout>,
    /// Removed with the first machine's control groups, which contain them.
    _groups: std::mem::ManuallyDrop<Groups>,
}

impl Machine {
    /// Call it inside [`crate::run`], before anything is started there.
    pub fn start() -> Self {
        let groups = Groups::new().expect("control groups");
        let mut command = Command::new("unshare");
        command.args(NAMESPACES).arg("sh").env("ADDRESS", ADDRESS).stdin(Stdio::piped()).stdout(Stdio::piped());
        let enter = groups.enter().expect("control groups");
        // SAFETY: between fork and exec it writes to open files only.
        let mut process = unsafe { command.pre_exec(enter) }.spawn().expect("util-linux is there");
        let commands = process.stdin.take().expect("it is piped");
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        let mut machine = Self { process, commands, output, _groups: std::mem::ManuallyDrop::new(groups) };

        // The first machine's overlays go, since they cannot be stacked much deeper.
        machine.must(&format!(
            "mount --make-rprivate /; umount -l /etc /var/lib\n{BOOT}\nhostname second; ip link delete eth0"
        ));
        let id = machine.process.id().to_string();
        let moved = Command::new("ip").args(["link", "set", "outside", "netns", &id]).status();
        assert!(moved.expect("iproute2 is there").success());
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
            let line = line.expect("it prints text");
            if let Some(status) = line.strip_prefix(END) {
                return (status == " 0", printed.trim_end().to_owned());
            }
            printed.extend([&line, "\n"]);
        }
        panic!("the second machine has ended: {printed}");
    }

    /// Runs a shell script that must succeed, and returns what it printed.
    pub fn must(&mut self, script: &str) -> String {
        let (succeeded, printed) = self.run(script);
        assert!(succeeded, "{script}: {printed}");
        printed
    }

    /// Where the first machine finds a file of this one.
    pub fn path(&self, absolute: &str) -> PathBuf {
        format!("/proc/{}/root{absolute}", self.process.id()).into()
    }
}

//! Simulated hosts and pods: network namespaces, which have no route out of this process.

use std::{
    ops::Deref,
    process::{Command, Stdio},
};

use test_machine::Namespaces;
use testkit::poll_blocking;

pub struct Host(Namespaces);

impl Deref for Host {
    type Target = Namespaces;

    fn deref(&self) -> &Namespaces {
        &self.0
    }
}

impl Host {
    pub fn new() -> Self {
        Self(Namespaces::network().unwrap())
    }

    /// Creates a host that also has a private `/run` and `/var/lib`.
    pub fn node() -> Self {
        let host = Self(Namespaces::network_and_mounts().unwrap());
        host.sh("mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /var/lib");
        host
    }

    /// Gives another host's network namespace a name on this host, as a container runtime does.
    pub fn name_network(&self, name: &str, of: &Host) {
        self.sh(&format!("nsenter --net={} sh -c 'ip netns attach {name} $$'", of.network_path()));
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub fn sh(&self, script: &str) -> String {
        let (output, success) = self.try_sh(script);
        assert!(success, "{script}\n{output}");
        output
    }

    pub fn try_sh(&self, script: &str) -> (String, bool) {
        self.run(|| {
            let script = format!("exec 2>&1; {script}");
            let output = Command::new("sh").args(["-ec", &script]).stdin(Stdio::null()).output().expect("sh runs");
            (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.success())
        })
    }

    /// Waits until the script succeeds.
    pub fn eventually(&self, script: &str) {
        poll_blocking(|| match self.try_sh(script) {
            (_, true) => Ok(()),
            (output, false) => Err(format!("{script}\n{output}")),
        });
    }

    /// Connects two hosts with a veth pair.
    pub fn connect(&self, own_end: &str, other: &Host, other_end: &str) {
        let create_veth =
            format!("ip link add {own_end} type veth peer name {other_end} netns {}", other.network_path());
        self.sh(&format!("{create_veth}; ip link set {own_end} up"));
        other.sh(&format!("ip link set {other_end} up"));
    }
}

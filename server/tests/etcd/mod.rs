//! The real etcd and its tools, which `script/setup --test` brings.

#![allow(dead_code)] // Each test file uses a part of it.

use std::{path::Path, process::Command};

use launch::{Process, local_url};

use crate::member::{free_ports, get};

/// An etcd as a process of its own.
pub struct Etcd {
    client: u16,
    process: Process,
}

/// A tool that stands beside etcd.
fn tool(name: &str) -> Command {
    Command::new(launch::etcd().with_file_name(name))
}

fn run(name: &str, arguments: &[&str]) -> String {
    let output = tool(name).args(arguments).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let (stdout, stderr) = (text(output.stdout), text(output.stderr));
    assert!(output.status.success(), "{name} {arguments:?}: {stdout}{stderr}");
    stdout
}

/// What etcdctl says when it fails.
pub fn refused(arguments: &[&str]) -> String {
    let output = tool("etcdctl").args(arguments).output().unwrap();
    assert!(!output.status.success(), "etcdctl {arguments:?}");
    String::from_utf8(output.stderr).unwrap()
}

pub fn etcdctl(arguments: &[&str]) -> String {
    // On a machine that is busy with other tests, a hash of a password takes longer than etcdctl waits by itself.
    run("etcdctl", &[&["--dial-timeout=30s", "--command-timeout=30s"], arguments].concat())
}

pub fn etcdutl(arguments: &[&str]) -> String {
    run("etcdutl", arguments)
}

impl Etcd {
    /// Starts a single member in `dir`.
    pub fn start(dir: &Path, arguments: &[&str]) -> Etcd {
        let [client, peer] = free_ports();
        Etcd::start_on(dir, client, peer, arguments)
    }

    /// The same on these ports; the last of several equal flags counts.
    pub fn start_on(dir: &Path, client: u16, peer: u16, arguments: &[&str]) -> Etcd {
        let mut command = launch::member(&launch::etcd(), dir, &local_url(client), &local_url(peer));
        command.args(["--name=n", &format!("--initial-cluster=n={}", local_url(peer))]).args(arguments);
        let etcd = Etcd { client, process: Process::start(command) };
        assert_eq!(get(client, "/health").0, 200);
        etcd
    }

    pub fn client(&self) -> u16 {
        self.client
    }

    /// Ends it in the middle of whatever it does.
    pub fn kill(self) {
        drop(self.process);
    }

    /// Restores a backup into `dir` and starts an etcd there.
    pub fn restore(backup: &Path, dir: &Path) -> Etcd {
        Etcd::restore_with(backup, dir, &[])
    }

    /// The same with more flags for the restore.
    pub fn restore_with(backup: &Path, dir: &Path, flags: &[&str]) -> Etcd {
        let [client, peer] = free_ports();
        let peer_url = local_url(peer);
        let cluster =
            ["--name", "n", "--initial-cluster", &format!("n={peer_url}"), "--data-dir", dir.to_str().unwrap()];
        let advertised = ["--initial-advertise-peer-urls", &peer_url];
        let backup = ["snapshot", "restore", backup.to_str().unwrap()];
        etcdutl(&[&backup[..], &cluster[..], &advertised[..], flags].concat());
        Etcd::start_on(dir, client, peer, &[])
    }

    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.client)
    }
}

//! Members of a cluster, etcd's or Pintle's, as child processes.
//!
//! Which Pintle: `PINTLE_TEST_BIN`, else the one built beside the tests.

#![allow(dead_code, reason = "each test program uses a part of it")]

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use client::{Client, Options};
use launch::{Process, free_port};

const READY_WITHIN: Duration = Duration::from_secs(30);

/// Whose members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    Etcd,
    Pintle,
}

/// Runs each test on each store.
macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod on_etcd { $(#[tokio::test] async fn $name() { super::$name($crate::server::Store::Etcd).await })* }
        mod on_pintle { $(#[tokio::test] async fn $name() { super::$name($crate::server::Store::Pintle).await })* }
    };
}
pub(crate) use on_both;

impl Store {
    pub fn program(self) -> PathBuf {
        match self {
            Store::Etcd => launch::etcd(),
            Store::Pintle => pintle(),
        }
    }
}

fn pintle() -> PathBuf {
    let named = env::var_os("PINTLE_TEST_BIN").map(PathBuf::from);
    let pintle = named.unwrap_or_else(|| {
        let test = env::current_exe().unwrap();
        test.ancestors().nth(2).expect("tests are built in a folder beside the programs").join("pintle")
    });
    assert!(pintle.is_file(), "no pintle at {}: build it with `cargo build --release`", pintle.display());
    pintle
}

pub struct Etcd {
    store: Store,
    /// Flags besides the usual ones; of the data directory, where one is given.
    extra: Vec<String>,
    scheme: &'static str,
    /// What its client needs.
    pub options: Options,
    /// Client and peer port of each member.
    ports: Vec<(u16, u16)>,
    members: Vec<Option<Process>>,
    /// Last: it is removed when the members are gone.
    dir: tempfile::TempDir,
}

impl Etcd {
    /// A cluster of etcd's that is ready to answer.
    pub async fn start(size: usize) -> Etcd {
        Etcd::of(Store::Etcd, size).await
    }

    /// A cluster that is ready to answer.
    pub async fn of(store: Store, size: usize) -> Etcd {
        Etcd::prepare(store, size).run().await
    }

    /// A cluster that is still to be started.
    pub fn prepare(store: Store, size: usize) -> Etcd {
        let ports: Vec<(u16, u16)> = (0..size).map(|_| (free_port(), free_port())).collect();
        let members = ports.iter().map(|_| None).collect();
        let dir = tempfile::tempdir().unwrap();
        Etcd { store, extra: Vec::new(), scheme: "http", options: Options::default(), dir, ports, members }
    }

    pub fn flags(mut self, flags: &[&str]) -> Etcd {
        self.extra.extend(flags.iter().map(|flag| flag.to_string()));
        self
    }

    /// TLS for clients, who need these options.
    pub fn tls(mut self, options: Options) -> Etcd {
        self.scheme = "https";
        self.options = options;
        self
    }

    /// Makes a member's data directory out of a snapshot file.
    pub fn import(&self, index: usize, snapshot: impl AsRef<Path>) {
        let output = Command::new(self.store.program())
            .arg("import")
            .arg(snapshot.as_ref())
            .args(["--name", &format!("m{index}"), "--initial-cluster", &self.initial_cluster()])
            .args(["--initial-advertise-peer-urls", &self.peer_url(index), "--data-dir"])
            .arg(self.data_dir(index))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn initial_cluster(&self) -> String {
        let members = (0..self.ports.len()).map(|index| format!("m{index}={}", self.peer_url(index)));
        members.collect::<Vec<_>>().join(",")
    }

    pub async fn run(mut self) -> Etcd {
        for index in 0..self.ports.len() {
            self.launch(index);
        }
        for index in 0..self.ports.len() {
            self.ready(index).await;
        }
        self
    }

    /// Where a member keeps its data.
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.dir.path().join(format!("m{index}"))
    }

    pub fn urls(&self) -> Vec<String> {
        self.ports.iter().map(|(client, _)| format!("{}://127.0.0.1:{client}", self.scheme)).collect()
    }

    pub fn peer_url(&self, index: usize) -> String {
        format!("http://127.0.0.1:{}", self.ports[index].1)
    }

    pub fn client(&self) -> Client {
        Client::with_options(self.urls(), self.options.clone()).unwrap()
    }

    pub fn launch(&mut self, index: usize) {
        let mut command =
            launch::member(&self.store.program(), &self.data_dir(index), &self.urls()[index], &self.peer_url(index));
        command
            .args(["--name", &format!("m{index}"), "--initial-cluster", &self.initial_cluster()])
            .args(["--heartbeat-interval", "50", "--election-timeout", "500"])
            .args(&self.extra);
        self.members[index] = Some(Process::spawn(command, None).unwrap());
    }

    async fn ready(&mut self, index: usize) {
        let url = self.urls()[index].clone();
        let member = self.members[index].as_ref().expect("the member was launched");
        let is_ready = tokio::time::timeout(READY_WITHIN, member.ready()).await;
        assert_eq!(is_ready, Ok(true), "member {index} does not become ready:\n{}", member.log_tail());
        let options = Options { request_timeout: READY_WITHIN, ..self.options.clone() };
        Client::with_options([&url], options).unwrap().health(&url).await.unwrap();
    }

    pub fn kill(&mut self, index: usize) {
        drop(self.members[index].take().expect("the member is running"));
    }

    /// The member does nothing until it is resumed.
    pub fn pause(&self, index: usize) {
        self.signal(index, "-STOP");
    }

    pub fn resume(&self, index: usize) {
        self.signal(index, "-CONT");
    }

    fn signal(&self, index: usize, signal: &str) {
        let child = self.members[index].as_ref().expect("the member is running");
        assert!(Command::new("kill").args([signal, &child.id().to_string()]).status().unwrap().success());
    }

    pub async fn restart(&mut self, index: usize) {
        self.launch(index);
        self.ready(index).await;
    }
}

//! Servers with the real API server and real repositories. The tests play the nodes.

mod access;
mod damage;
mod exposure;
mod keeping;
mod targets;
mod trials;
mod week;

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use api_client::{Client, body};
use api_types::ApiObject as _;
use apiserver::User;
use bytes::Bytes;
use clap::{Args as _, FromArgMatches as _};
use cluster_config::{
    data_dir::DataDir,
    options::backup::{Options, StorageOptions},
};
use futures::FutureExt as _;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use lifecycle::lineage::Lineage;
use local_volume::{
    state::{Backup, Place, Source, Transfer, Volume, token},
    task::{BackedUp, Consistency, Failure, Outcome},
};
use node_agent::volumes::protocol::{Poll, Report, Route, Task, Tasks};
use restic::{FileKind, Id, Repository, Worker};
use serde_json::json;
use tempfile::TempDir;
use testkit_api::Api;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    endpoint::Endpoint,
    repositories::Repositories,
    server::{CountServers, Server},
    settings::Settings,
    storage::RepositoryFiles,
};

const VOLUME: &str = "pvc-1";

pub fn worker() -> Worker {
    let test = "tests::only_a_target_and_an_interval_make_a_schedule";
    Worker::new("/proc/self/exe", &["--exact", test, "--nocapture"])
}

/// The options with these flags, whatever variables the test was started with.
fn options(flags: &[String]) -> Options {
    let command = Options::augment_args(clap::Command::new("").no_binary_name(true));
    Options::from_arg_matches(&command.mut_args(|flag| flag.env(None)).get_matches_from(flags)).unwrap()
}

#[test]
fn only_a_target_and_an_interval_make_a_schedule() {
    if Worker::is_this_process() {
        restic::worker_main();
    }
    let interval = |flags: &str| {
        let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        Settings::new(&options(&flags)).interval.map(|interval| interval.as_secs())
    };
    assert_eq!(interval("--backup-dir=/b"), Some(3600));
    assert_eq!(interval("--backup-s3=s3://b --backup-volumes-interval=5m"), Some(300));
    for flags in ["", "--backup-dir=/b --backup-volumes-interval=0", "--backup-dir=/b --backup=false"] {
        assert_eq!(interval(flags), None, "{flags}");
    }
}

/// A cluster with [`VOLUME`] on the node `a`.
struct Cluster {
    api: Api,
    dir: TempDir,
}

impl Cluster {
    async fn new() -> Self {
        let cluster = Self { api: Api::on_this_runtime().await, dir: tempfile::tempdir().unwrap() };
        cluster.add_volume(VOLUME, "a");
        cluster
    }

    /// Its node affinity names `b`, as if that node had taken the label of the volume's node.
    fn add_volume(&self, name: &str, node: &str) {
        let hostname = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["b"]});
        let annotations = json!({"pv.kubernetes.io/provisioned-by": "rudder.io/local-path", "rudder.io/node": node, "rudder.io/provisioned-path": format!("/v/{name}")});
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "local": {"path": format!("/v/{name}")},
            "claimRef": {"namespace": "default", "name": format!("of-{name}"), "uid": "1"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [hostname]}]}},
        });
        let metadata = json!({"name": name, "annotations": annotations});
        self.api.put("persistentvolumes", json!({"metadata": metadata, "spec": spec, "status": {"phase": "Bound"}}));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a directory, and returns the flag that makes it the target.
    fn directory(&self, name: &str) -> String {
        fs::create_dir_all(self.path(name)).unwrap();
        format!("--backup-dir={}", self.path(name).display())
    }

    fn passphrase(&self, text: &str) -> String {
        fs::write(self.path(text), text).unwrap();
        format!("--backup-passphrase-file={}", self.path(text).display())
    }

    /// Starts one of `servers`. The same name has the same data directory.
    fn start(&self, name: &str, servers: usize, flags: &[String]) -> Running {
        self.start_as(&Lineage::default(), name, servers, flags)
    }

    fn start_as(&self, lineage: &Lineage, name: &str, servers: usize, flags: &[String]) -> Running {
        self.start_with(lineage, name, servers, options(flags))
    }

    fn start_with(&self, lineage: &Lineage, name: &str, servers: usize, options: Options) -> Running {
        fs::create_dir_all(self.path(name)).unwrap();
        let repositories = Repositories::new(&options, &DataDir::at(&self.path(name)), lineage);
        let count: CountServers = Box::new(move || std::future::ready(Ok(servers)).boxed());
        let server = Server::new(self.api.client(), repositories, Settings::new(&options), Duration::ZERO, count);
        let endpoint = Endpoint::new(server.clone());
        let nodes = Client::over(endpoint.clone().service());
        let following = AbortOnDropHandle::new(tokio::spawn(async move { endpoint.follow_volumes().await }));
        Running { server, flags: options.storage, nodes, _following: following }
    }
}

struct Running {
    server: Arc<Server>,
    flags: StorageOptions,
    nodes: Client,
    _following: AbortOnDropHandle<()>,
}

fn path(task: &Task, kind: FileKind, id: Option<Id>) -> String {
    let volume = task.volume.clone();
    let repository = task.repository.as_ref().unwrap().id.clone();
    Route::Files { volume, repository, kind: kind.name().into(), id: id.map(|id| id.to_string()) }.path()
}

/// A move to the node, or with a snapshot a restore there.
fn transfer(volume: &Volume, node: &str, snapshot: Option<&str>) -> Transfer {
    let repository = volume.backups.repository.clone().unwrap_or_default();
    let backup = snapshot.map(|id| Backup { volume: VOLUME.into(), repository, snapshot: id.into() });
    let to = Place { node: node.into(), hostname: node.into() };
    Transfer::new(volume, 7.into(), backup.map_or(Source::Home, Source::Backup), to)
}

impl Running {
    async fn ask(&self, node: &str, method: Method, path: &str, content: &[u8]) -> (u16, Bytes) {
        let user = User { name: format!("system:node:{node}"), ..User::default() };
        let request = Request::builder().method(method).uri(path).extension(user).body(body(content.to_vec()));
        let response = self.nodes.send(request.unwrap()).await.unwrap();
        // A copy, because the response holds its share of the server's memory.
        (response.status().as_u16(), Bytes::copy_from_slice(&response.collect().await.unwrap().to_bytes()))
    }

    async fn put(&self, node: &str, task: &Task, kind: FileKind, content: &[u8]) -> u16 {
        self.ask(node, Method::PUT, &path(task, kind, Some(Id::of(content))), content).await.0
    }

    async fn poll(&self, node: &str, known: Vec<(String, String)>) -> Vec<Task> {
        let poll = serde_json::to_vec(&Poll { known, generations: true }).unwrap();
        let (code, response) = self.ask(node, Method::POST, &Route::Tasks.path(), &poll).await;
        assert_eq!(code, 200, "{response:?}");
        serde_json::from_slice::<Tasks>(&response).unwrap().tasks
    }

    async fn report(&self, node: &str, task: &Task, outcome: Outcome) {
        let report = Report { volume: task.volume.clone(), request: task.request.clone(), outcome };
        let report = serde_json::to_vec(&report).unwrap();
        assert_eq!(self.ask(node, Method::POST, &Route::Reports.path(), &report).await.0, 200);
    }

    /// The volume's state, once the cache has it too.
    async fn state(&self) -> Volume {
        let object = self.server.current(VOLUME).await.unwrap().unwrap();
        self.server.volumes.reached(object.resource_version()).await;
        Volume::read(&object).unwrap()
    }

    async fn change(&self, change: impl Fn(&mut Volume)) {
        self.server.change(VOLUME, change).await.unwrap().unwrap();
        self.state().await;
    }

    /// Requests a backup, and returns the task that `a` gets, or why it gets none.
    async fn task(&self) -> Result<Task, String> {
        self.change(|volume| volume.request_backup(token(), false, 0)).await;
        let mut changes = self.server.volumes.subscribe();
        let failure = async {
            while self.server.cached(VOLUME).unwrap().backups.request.is_some() {
                changes.recv().await;
            }
            self.server.cached(VOLUME).unwrap().backups.error.unwrap()
        };
        let task = async {
            loop {
                if let Some(task) = self.poll("a", Vec::new()).await.pop() {
                    break task;
                }
            }
        };
        tokio::select! {
            task = task => Ok(task),
            failure = failure => Err(failure),
        }
    }

    async fn repository_id(&self) -> Result<String, String> {
        self.task().await.map(|task| task.repository.unwrap().id)
    }

    /// Makes and reports a copy of a directory with one file.
    async fn back_up(&self, text: &str) -> Id {
        let data = TempDir::new().unwrap();
        fs::write(data.path().join("file"), text).unwrap();
        self.back_up_directory(&data, &[]).await
    }

    async fn back_up_directory(&self, data: &TempDir, tags: &[String]) -> Id {
        let task = self.task().await.unwrap();
        let staging = TempDir::new().unwrap();
        let files = RepositoryFiles::new(&self.server.repositories.target, VOLUME);
        let repository = Repository::new(&worker(), files.storage(), task.repository.clone().unwrap().key);
        let repository = repository.with_parent(task.parent.as_ref().map(|id| id.parse().unwrap()));
        let backup = repository.begin_backup(data.path(), staging.path(), tags).await.unwrap();
        let id = backup.finish(Vec::new()).await.unwrap().id;
        let outcome = Outcome::BackedUp(BackedUp {
            snapshot: id.to_string(),
            time: 0,
            bytes: 0,
            consistency: Consistency::Unused,
            is_separate: false,
            doubt: None,
        });
        self.report("a", &task, outcome).await;
        id
    }
}

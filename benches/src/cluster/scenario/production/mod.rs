//! The servers' CPU for each operation on objects of production size, their peak memory, and what they write to disk.
//!
//! A phase ends when the servers are quiet, so its CPU includes the controllers' reactions. Requests and responses are
//! JSON, as kubectl's and Helm's are.

mod objects;

use std::time::Duration;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hyper::Method;
use rand::Rng as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use self::objects::{APPLICATIONS, PODS_PER_NODE, REPLICAS, SECRETS};
use super::Cluster;
use crate::{
    cluster::{
        client::{JSON, Verb},
        control_plane::Settings,
        slo::{Operation, Slo},
        workload::Creation,
    },
    node,
    report::mib,
    seed,
};

/// The Nodes have no kubelets, and must get no taints for that.
pub const SETTINGS: Settings = Settings {
    api_server: &["disable-admission-plugins=TaintNodesByCondition"],
    controllers: &["controllers=*,-node-lifecycle-controller"],
};
/// The most Deployments whose pods and Jobs fit on the Nodes.
pub const APPS_MAX: u32 = NODES * PODS_PER_NODE / (REPLICAS + JOBS_PER_APP);

const NODES: u32 = 100;
const JOBS_PER_APP: u32 = 4;
const RELEASES_PER_APP: u32 = 5;
/// With fewer lists by label, the idle second at the end of the phase would be a good part of their CPU.
const LISTS: u32 = 1000;
const CONCURRENCY: usize = 6;
/// The servers are quiet in a second in which they use less than this, in percent of a core.
const QUIET_PERCENT: f64 = 12.0;
const QUIET_WITHIN_SECONDS: u32 = 60;
const START_REST: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_secs(2);

const PODS: &str = "/api/v1/namespaces/default/pods";
const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
const REQUEST: Operation = Operation(Slo::Write, "request");

/// A path, and what is done with it.
type Request = (String, Verb);

fn get(path: String) -> Request {
    (path, Verb::GET.accept(JSON))
}

fn post((path, object): Creation) -> Request {
    (path, Verb::json(Method::POST, object).accept(JSON))
}

fn apply((path, object): &(String, String)) -> Request {
    (path.clone(), Verb::patch("application/apply-patch+yaml", object).accept(JSON))
}

impl Cluster {
    /// The cluster must be empty, and have [`SETTINGS`].
    pub async fn production(&self, apps: u32) -> anyhow::Result<()> {
        self.until_found("/api/v1/namespaces/default/serviceaccounts/default").await;
        self.send((0..NODES).map(objects::node).chain([objects::application_definition()]).map(post)).await?;
        self.until_found(APPLICATIONS).await;
        // The servers' start belongs to no phase, and they do not report its end.
        sleep(START_REST).await;
        self.workloads(apps).await?;

        let any_app = |turn: u32| seed::random(turn.into()).random_range(0..apps);
        let by_label = |turn| get(format!("{PODS}?labelSelector=app%3Dapp-{}&limit=500", any_app(turn)));
        self.phase("10 pods by label", self.send((0..LISTS).map(by_label))).await?;
        let table = |_| ("/api/v1/pods".to_owned(), Verb::GET.accept(TABLE));
        self.phase("a table of all pods", self.send((0..10).map(table))).await?;

        let releases = (0..apps * RELEASES_PER_APP).map(|number| objects::release(number, number % apps));
        self.phase("creating a Secret of 100 KB", self.send(releases.map(post))).await?;
        let by_label = |turn| get(format!("{SECRETS}?labelSelector=owner%3Dhelm,name%3Dapp-{}", any_app(turn)));
        self.phase("5 Secrets by label", self.send((0..LISTS).map(by_label))).await?;

        let applications = (0..apps).map(objects::application);
        self.phase("creating a custom resource of 22 KB", self.send(applications.map(post))).await?;
        let patch = |number: u32| {
            let patch = json!({"status": {"reconciledAt": number.to_string()}});
            let verb = Verb::patch("application/merge-patch+json", patch).accept(JSON);
            (format!("{APPLICATIONS}/app-{}", any_app(number)), verb)
        };
        self.phase("a patch of one of its fields", self.send((0..apps * 4).map(patch))).await?;

        let pids = self.servers.borrow().pids();
        self.figure("peak memory, MiB", mib(node::peak_memory(&pids)?));
        self.figure("written to disk, MiB", mib(node::written_bytes(&pids)?));
        Ok(())
    }

    /// The phases that make pods.
    async fn workloads(&self, apps: u32) -> anyhow::Result<()> {
        let resident = || node::memory(&self.servers.borrow().pids()).map(|memory| mib(memory.rss_bytes));
        let empty = resident()?;
        let deployments: Vec<_> = (0..apps).map(objects::deployment).collect();
        let roll_out = async {
            self.send(deployments.iter().map(apply)).await?;
            self.until_scheduled(apps * REPLICAS).await?;
            let report = |(name, number)| {
                (format!("{PODS}/{name}/status"), Verb::json(Method::PATCH, objects::running(number)).accept(JSON))
            };
            self.send(self.pod_names("").await?.into_iter().zip(0..).map(report)).await
        };
        self.phase("a pod of a Deployment, until it is ready", roll_out).await?;
        let again = deployments.iter().cycle().take(3 * deployments.len());
        self.phase("an apply without a change", self.send(again.map(apply))).await?;

        let pods = apps * (REPLICAS + JOBS_PER_APP);
        let jobs = async {
            // The numbers follow those of the Deployments, whose selectors must not match these pods.
            let count = self.send((apps..apps + apps * JOBS_PER_APP).map(objects::job).map(post)).await?;
            self.until_scheduled(pods).await?;
            Ok(count)
        };
        self.phase("a Job with its own template", jobs).await?;
        self.figure("memory for each pod, KiB", (resident()? - empty) * 1024.0 / f64::from(pods));
        Ok(())
    }

    /// `work` returns the number of its operations.
    async fn phase(&self, name: &str, work: impl Future<Output = anyhow::Result<u32>>) -> anyhow::Result<()> {
        let start = self.stopwatch()?;
        let count = work.await.context(name.to_owned())?;
        self.until_quiet().await?;
        self.figure(format!("{name}: CPU, ms"), self.spent(&start)?.cpu() * 1e3 / f64::from(count));
        Ok(())
    }

    async fn until_quiet(&self) -> anyhow::Result<()> {
        for _ in 0..QUIET_WITHIN_SECONDS {
            let start = self.stopwatch()?;
            // What the servers do meanwhile is what is measured.
            sleep(Duration::from_secs(1)).await;
            if self.spent(&start)?.cpu_percent() < QUIET_PERCENT {
                return Ok(());
            }
        }
        eprintln!("          the servers are not quiet after {QUIET_WITHIN_SECONDS} s, so the next figure is too high");
        Ok(())
    }

    /// Returns the number of requests.
    async fn send(&self, requests: impl Iterator<Item = Request>) -> anyhow::Result<u32> {
        let send = async |(path, verb): Request| self.admin().call(REQUEST, verb, &path).await.context(path);
        let responses = stream::iter(requests).map(send).buffer_unordered(CONCURRENCY);
        responses.try_fold(0, async |count, _| Ok(count + 1)).await
    }

    async fn pod_names(&self, query: &str) -> anyhow::Result<Vec<String>> {
        let list = self.admin().call(REQUEST, Verb::GET.accept(METADATA), &format!("{PODS}{query}")).await?;
        let list: Value = serde_json::from_slice(&list)?;
        let items = list["items"].as_array().into_iter().flatten();
        Ok(items.filter_map(|pod| Some(pod["metadata"]["name"].as_str()?.to_owned())).collect())
    }

    async fn until_scheduled(&self, pods: u32) -> anyhow::Result<()> {
        while self.pod_names("").await?.len() < pods as usize
            || !self.pod_names("?fieldSelector=spec.nodeName%3D&limit=1").await?.is_empty()
        {
            // A watch would add the encoding of every change to the CPU that is measured.
            sleep(POLL).await;
        }
        Ok(())
    }
}

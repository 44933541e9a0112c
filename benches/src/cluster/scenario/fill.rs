//! Fills an empty cluster with nodes, Services and Deployments.

use std::{
    cell::Cell,
    collections::HashMap,
    path::Path,
    rc::Rc,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::sleep;

use super::{CONCURRENCY, Cluster, until};
use crate::cluster::{
    kubelet::{Kubelet, pod_path},
    kwok::{self, Kwok},
    ledger::Ledger,
    message::Object,
    reflector::Event,
    workload::{self, NAMESPACE_PREFIX},
};

/// The servers hold back new pods only while real nodes lag, so with kwok the fill keeps at most this many unstarted.
const KWOK_UNSTARTED_MAX: usize = 3000;

impl Cluster {
    /// Afterwards it measures the cluster at rest for `rest`. `kwok` is the directory of that program, if it is to
    /// simulate the nodes.
    pub async fn fill(&self, rest: Duration, kwok: Option<&Path>) -> anyhow::Result<()> {
        // A node's proxy shares the connection and the identity of its kubelet.
        self.create([workload::grant("system:node-proxier", "system:nodes")].into_iter()).await?;
        self.create_namespaces().await?;
        self.start_nodes(kwok).await?;
        let start = self.stopwatch()?;
        self.create(self.size.volume_objects().chain((0..self.size.services).map(|n| self.size.service(n)))).await?;
        self.figure("fill: CPU for Services, ConfigMaps and Secrets, s", self.spent(&start)?.cpu());
        self.start_pods().await?;

        let start = self.stopwatch()?;
        // What the servers do meanwhile is what is measured.
        sleep(rest).await;
        let spent = self.spent(&start)?;
        self.figure("fill: CPU at rest, % of a core", spent.cpu_percent());
        self.figure("fill: CPU of the load at rest, % of a core", spent.own / spent.wall * 100.0);
        self.server_figures("fill, at rest", &spent).await?;
        self.memory_figures("fill")?;
        self.figure("fill: open watches", self.load.reflectors.open_watches() as f64);
        self.figure("fill: nodes marked not ready", self.load.ledger.borrow().lost_nodes as f64);
        Ok(())
    }

    /// Their first objects also show that the controllers have started.
    async fn create_namespaces(&self) -> anyhow::Result<()> {
        let names = || (0..self.size.namespaces).map(|number| self.size.namespace(number));
        self.create(names().map(|name| workload::namespace(&name))).await?;
        for name in names() {
            self.until_found(&format!("/api/v1/namespaces/{name}/serviceaccounts/default")).await;
            self.until_found(&format!("/api/v1/namespaces/{name}/configmaps/kube-root-ca.crt")).await;
        }
        Ok(())
    }

    async fn start_nodes(&self, kwok: Option<&Path>) -> anyhow::Result<()> {
        let start = self.stopwatch()?;
        if let Some(programs) = kwok {
            self.kwok.replace(Some(Kwok::start(programs, self.servers.borrow().dir(), &self.load, self.admin())?));
            self.create((0..self.size.nodes).map(kwok::node)).await?;
        } else {
            let numbers = stream::iter(0..self.size.nodes).map(Ok);
            numbers.try_for_each_concurrent(CONCURRENCY, |number| Kubelet::start(self.load.clone(), number)).await?;
        }
        until(|| self.load.ledger.borrow().usable_nodes == self.size.nodes as usize).await;
        let spent = self.spent(&start)?;
        self.figure("fill: until all nodes are ready, s", spent.wall);
        self.figure("fill: CPU for the nodes, s", spent.cpu());
        Ok(())
    }

    async fn start_pods(&self) -> anyhow::Result<()> {
        let load = self.load.clone();
        let pods = self.size.pods as usize;
        let _unbound = self.load.reflectors.start(self.admin(), ("/api/v1/pods", "spec.nodeName="), 30, move |event| {
            if let Event::Changed(pod) = event {
                load.ledger.borrow_mut().pod_exists(pod_path(pod));
            }
        });
        let start = self.stopwatch()?;
        let began = Instant::now();
        let rate = async |stage: &str, count: fn(&Ledger) -> usize| {
            until(|| count(&self.load.ledger.borrow()) >= pods).await;
            self.figure(format!("fill: pods {stage}/s"), pods as f64 / began.elapsed().as_secs_f64());
        };
        let rates = async {
            rate("created", Ledger::created).await;
            rate("bound", |ledger| ledger.bound).await;
            rate("running", |ledger| ledger.started).await;
            Ok(())
        };
        let deployments = stream::iter(0..self.size.deployments).then(async |number| {
            let offered = number as usize * (pods / self.size.deployments as usize);
            until(|| !self.has_kwok() || offered <= self.started() + KWOK_UNSTARTED_MAX).await;
            self.size.deployment(number)
        });
        tokio::try_join!(self.create_each(deployments), rates)?;

        self.until_sum("/apis/apps/v1/deployments", |object| object.deployment_ready_replicas(), pods).await;
        let slices = "/apis/discovery.k8s.io/v1/endpointslices";
        self.until_sum(slices, |object| object.slice_ready_endpoints(), self.size.endpoints()).await;
        let spent = self.spent(&start)?;
        self.figure("fill: until Deployments and EndpointSlices are complete, s", spent.wall);
        self.figure("fill: CPU for the pods, s", spent.cpu());
        if spent.servers.len() > 1 {
            spent.servers.iter().for_each(|(name, cpu)| self.figure(format!("fill: of it {name}, s"), *cpu));
        }
        self.figure("fill: CPU for a pod, ms", spent.cpu() * 1e3 / pods as f64);
        self.figure("fill: CPU of the load for a pod, ms", spent.own * 1e3 / pods as f64);
        self.server_figures("fill", &spent).await
    }

    /// Waits until `count`, summed over the workload's objects at `path`, reaches `goal`.
    async fn until_sum(&self, path: &str, count: fn(Object<'_>) -> usize, goal: usize) {
        let sum = Rc::new(Cell::new(0));
        let total = sum.clone();
        let mut counts = HashMap::<String, usize>::new();
        let _objects = self.load.reflectors.start(self.admin(), (path, ""), 30, move |event| {
            let (object, new) = match event {
                Event::Changed(object) => (object, count(object)),
                Event::Deleted(object) => (object, 0),
                Event::Listing | Event::Listed => return,
            };
            if object.namespace().starts_with(NAMESPACE_PREFIX) {
                total.set(total.get() + new - counts.insert(object.uid().to_owned(), new).unwrap_or(0));
            }
        });
        until(|| sum.get() >= goal).await;
    }
}

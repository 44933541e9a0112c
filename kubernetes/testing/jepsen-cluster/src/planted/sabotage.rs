//! Bugs that are made by meddling with the running cluster.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use api_client::{
    DeleteOptions, Patch,
    resource::{DEPLOYMENTS, NODES, PODS, SERVICES},
};
use client::{Delete, Get, Put};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{ADMIN_CONF, lan::SHARED};
use tokio::time::sleep;

use super::Bug;
use crate::{
    check::leaders::{CONTROLLERS, SCHEDULER},
    cluster::{self, Cluster, SERVERS, STORE, patiently},
    nemesis::lease_holder,
    witness::Witness,
    workload::{
        NAMESPACE,
        rollouts::{DEPLOYMENT, STATEFUL_SET},
    },
};

const LIMIT: Duration = Duration::from_secs(60);

impl Bug {
    /// Called when the load has begun, before the first fault.
    pub async fn plant(self, cluster: &Arc<Cluster>, witness: &Witness) -> Result<()> {
        match self {
            Self::StoresRolledBack => {
                while_stopped(cluster, &format!("cp -a {STORE} {STORE}.copy")).await?;
                // The clients write what will be lost.
                sleep(Duration::from_secs(3)).await;
                while_stopped(cluster, &format!("rm -r {STORE}; mv {STORE}.copy {STORE}")).await?;
            }
            Self::NodePortsForgotten => forget_node_ports(cluster).await?,
            Self::ServiceResurrected => resurrect_service(cluster).await?,
            Self::PodDeletedEarly => delete_early(cluster).await?,
            Self::SecondControllers => {
                let flags = "--secure-port=0 --controllers=deployment-controller,replicaset-controller";
                let command = format!("controller-manager --kubeconfig {ADMIN_CONF} --leader-elect=false {flags}");
                run_beside_leader(cluster, witness, CONTROLLERS, &command)?;
            }
            Self::SecondScheduler => second_scheduler(cluster, witness).await?,
            Self::RuntimeHangs => cluster.hosts.iter().for_each(|host| host.containerd().signal(libc::SIGSTOP)),
            Self::SlowFailover => drop(tokio::spawn(stall_after_partition(Arc::clone(cluster)))),
            Self::WritesNotStored | Self::StaleReads | Self::WatchGap | Self::WatchRepeats | Self::WatchReordered => {}
        }
        Ok(())
    }
}

async fn while_stopped(cluster: &Cluster, script: &str) -> Result<()> {
    for server in 0..SERVERS {
        cluster.end(server, libc::SIGKILL).await?;
        cluster.hosts[server].must(script);
    }
    (0..SERVERS).for_each(|server| cluster.spawn(server));
    cluster.all_ready().await
}

async fn forget_node_ports(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    let store = cluster::store(0)?;
    for name in ["one", "other"] {
        let service = json!({
            "metadata": {"name": name, "namespace": NAMESPACE},
            "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30_100}]},
        });
        // The workload's clients may have all addresses for a moment.
        patiently(LIMIT, async || {
            store.delete(Delete::key("/registry/ranges/servicenodeports")).await?;
            Ok(client.create(&SERVICES, &service).await?)
        })
        .await?;
    }
    Ok(())
}

async fn resurrect_service(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    let store = cluster::store(0)?;
    let service = |name: &str, address: &str| json!({"metadata": {"name": name, "namespace": NAMESPACE}, "spec": {"clusterIP": address, "ports": [{"port": 80}]}});
    let key = format!("/registry/services/specs/{NAMESPACE}/first");
    // The workload's clients may take the address in between.
    let stored = patiently(LIMIT, async || {
        let first = client.create(&SERVICES, &service("first", "")).await?;
        let stored = store.get(Get::key(key.clone())).await?.kvs.pop().context("the Service is not stored")?;
        client.delete(&SERVICES, NAMESPACE, "first", &DeleteOptions::default()).await?;
        client.create(&SERVICES, &service("second", first.text("/spec/clusterIP"))).await?;
        Ok(stored.value)
    })
    .await?;
    store.put(Put::new(key, stored)).await?;
    Ok(())
}

async fn delete_early(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0)?;
    let name = format!("{STATEFUL_SET}-0");
    let others_run = |node: &str| {
        let others = cluster.hosts.iter().filter(|host| host.name() != node);
        others.flat_map(|host| host.containers()).any(|container| container.pod == name)
    };
    let node = patiently(LIMIT, async || {
        let pod = client.get(&PODS, NAMESPACE, &name).await?;
        ensure!(pod.is_condition_true("Ready") && !pod.is_deleted(), "{name} does not run");
        Ok(pod.text("/spec/nodeName").to_owned())
    })
    .await?;
    let runtime = cluster.hosts.iter().find(|host| host.name() == node).context("no such machine")?.containerd();
    runtime.signal(libc::SIGSTOP);
    client.patch(&NODES, "", &node, &Patch::Merge(json!({"spec": {"unschedulable": true}}))).await?;
    let at_once = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    client.delete(&PODS, NAMESPACE, &name, &at_once).await?;
    patiently(LIMIT, async || others_run(&node).then_some(()).context("the pod has no successor")).await?;
    // Both run for several passes of the census.
    sleep(Duration::from_secs(1)).await;
    runtime.signal(libc::SIGCONT);
    Ok(())
}

/// Runs a component on a server that does not hold `lease`.
fn run_beside_leader(cluster: &Cluster, witness: &Witness, lease: &str, command: &str) -> Result<()> {
    let leader = lease_holder(cluster, witness, lease).context("nobody holds the Lease")?;
    cluster.hosts[(leader + 1) % SERVERS].background("planted", &format!("exec rudder {command}"));
    Ok(())
}

/// The Deployment's pods name the second scheduler, which would otherwise lose most races against the first.
async fn second_scheduler(cluster: &Cluster, witness: &Witness) -> Result<()> {
    let config = json!({
        "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
        "clientConnection": {"kubeconfig": ADMIN_CONF}, "leaderElection": {"leaderElect": false},
        "profiles": [{"schedulerName": "second"}],
    });
    std::fs::write(format!("{SHARED}/scheduler.json"), config.to_string())?;
    run_beside_leader(
        cluster,
        witness,
        SCHEDULER,
        &format!("scheduler --secure-port=0 --config {SHARED}/scheduler.json"),
    )?;
    let patch = Patch::Merge(json!({"spec": {"template": {"spec": {"schedulerName": "second"}}}}));
    cluster.client(0)?.patch(&DEPLOYMENTS, NAMESPACE, DEPLOYMENT, &patch).await?;
    Ok(())
}

/// Freezes all servers for longer than the goals, as soon as the first packet is cut off.
async fn stall_after_partition(cluster: Arc<Cluster>) {
    while cluster.switch.traffic().cut == 0 {
        sleep(Duration::from_millis(50)).await;
    }
    (0..SERVERS).for_each(|server| cluster.hosts[server].process().signal(libc::SIGSTOP));
    sleep(Duration::from_secs(6)).await;
    (0..SERVERS).for_each(|server| cluster.hosts[server].process().signal(libc::SIGCONT));
}

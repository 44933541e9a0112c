//! Work for the controllers and the scheduler that needs no kubelet, so that its latency is theirs alone.
//!
//! The Deployment has no replicas, and its controller acknowledges each new generation. The pod fits on no node, and the
//! scheduler says so in its status.

use api_client::{
    Client, DeleteOptions, Error, Patch,
    resource::{DEPLOYMENTS, PODS},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::image;
use tokio::time::Instant;

use super::{Load, NAMESPACE, within};
use crate::witness::{Change, Witness};

const NAME: &str = "probe";
const DEPLOYMENT_KEY: &str = "/registry/deployments/default/probe";
const POD_KEY: &str = "/registry/pods/default/probe";
const PERIOD_MS: u64 = 600;
const TIMEOUT_MS: u64 = 3000;

fn template() -> Object {
    json!({
        "metadata": {"labels": {"app": NAME}},
        "spec": {"nodeSelector": {"node": "none"}, "containers": [{"name": "main", "image": image::NAME}]},
    })
}

pub async fn create(client: &Client) -> Result<(), Error> {
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": NAME, "namespace": NAMESPACE},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"app": NAME}}, "template": template()},
    });
    client.create(&DEPLOYMENTS, &deployment).await.map(drop)
}

/// The probes through one server. There is new work only when the last is done: more would slow a busy controller down.
pub async fn run(load: Load, server: usize, witness: Witness) {
    let client = &load.server(server).1;
    // The servers take turns.
    load.goes_on_after(PERIOD_MS * server as u64 / load.servers.len() as u64).await;
    while load.goes_on_after(PERIOD_MS).await {
        // A probe that is lost is made up for by the next.
        let _ = tokio::join!(
            within(TIMEOUT_MS, controller(client, &witness)),
            within(TIMEOUT_MS, scheduler(client, &witness))
        );
    }
}

async fn controller(client: &Client, witness: &Witness) -> Result<(), Error> {
    let Some(deployment) = witness.latest(DEPLOYMENT_KEY).and_then(|change| change.object) else { return Ok(()) };
    let generation = deployment.int("/metadata/generation").unwrap_or_default();
    if deployment.int("/status/observedGeneration") == Some(generation) {
        let patch = Patch::Merge(json!({"spec": {"progressDeadlineSeconds": 600 + generation}}));
        client.patch(&DEPLOYMENTS, NAMESPACE, NAME, &patch).await?;
    }
    Ok(())
}

async fn scheduler(client: &Client, witness: &Witness) -> Result<(), Error> {
    if let Some(pod) = witness.latest(POD_KEY).and_then(|change| change.object) {
        if pod.condition("PodScheduled").is_none() {
            return Ok(());
        }
        let options = DeleteOptions { uid: Some(pod.uid().to_owned()), ..DeleteOptions::default() };
        client.delete(&PODS, NAMESPACE, NAME, &options).await?;
    }
    let mut pod = template();
    pod["metadata"] = json!({"name": NAME, "namespace": NAMESPACE});
    client.create(&PODS, &pod).await.map(drop)
}

pub async fn clean_up(client: &Client) -> Result<(), Error> {
    match client.delete(&PODS, NAMESPACE, NAME, &DeleteOptions::default()).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}

/// When the Deployment controller acknowledged a generation.
pub fn controller_actions(changes: &[Change]) -> Vec<Instant> {
    let mut last = None;
    let acknowledges = |change: &&Change| {
        let observed = change.object.as_ref().and_then(|deployment| deployment.int("/status/observedGeneration"));
        std::mem::replace(&mut last, observed) != observed
    };
    changes
        .iter()
        .filter(|change| change.key == DEPLOYMENT_KEY)
        .filter(acknowledges)
        .map(|change| change.seen)
        .collect()
}

/// When the scheduler judged the pod: that is the second write to it.
pub fn scheduler_actions(changes: &[Change]) -> Vec<Instant> {
    let is_judged = |change: &&Change| {
        change.version == 2 && change.object.as_ref().is_some_and(|pod| pod.condition("PodScheduled").is_some())
    };
    changes.iter().filter(|change| change.key == POD_KEY).filter(is_judged).map(|change| change.seen).collect()
}

//! A Deployment and a StatefulSet, each of which gets a new template when it has rolled out the last one.

use std::time::Duration;

use api_client::{
    Client, Error, Patch, Resource,
    resource::{DEPLOYMENTS, STATEFUL_SETS},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::image;
use tokio::time::Instant;

use super::{Load, NAMESPACE, within};

pub const DEPLOYMENT: &str = "web";
pub const STATEFUL_SET: &str = "set";
pub const WORKLOADS: [(&Resource, &str); 2] = [(&DEPLOYMENTS, DEPLOYMENT), (&STATEFUL_SETS, STATEFUL_SET)];
const REPLICAS: i64 = 2;
/// A rollout that takes longer is overtaken by the next.
const OVERTAKEN_AFTER: Duration = Duration::from_secs(15);

pub async fn create(client: &Client) -> Result<(), Error> {
    for (resource, name) in WORKLOADS {
        // `sleep` as PID 1 ignores SIGTERM, so a successor that starts too early finds it still running.
        let mut workload = json!({
            "apiVersion": "apps/v1", "kind": resource.kind, "metadata": {"name": name, "namespace": NAMESPACE},
            "spec": {
                "replicas": REPLICAS,
                "selector": {"matchLabels": {"app": name}},
                "template": {
                    "metadata": {"labels": {"app": name}},
                    "spec": {"terminationGracePeriodSeconds": 2, "containers": [{"name": "main", "image": image::NAME}]},
                },
            },
        });
        if name == STATEFUL_SET {
            workload["spec"]["podManagementPolicy"] = "Parallel".into();
        }
        client.create(resource, &workload).await?;
    }
    Ok(())
}

pub fn is_rolled_out(workload: &Object) -> bool {
    workload.int("/status/observedGeneration") == workload.int("/metadata/generation")
        && ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|count| workload["status"][count] == REPLICAS)
}

pub async fn run(load: Load, resource: &Resource, name: &str) {
    let mut turn = 0;
    let mut rolled = Instant::now();
    while load.goes_on_after(1000).await {
        turn += 1;
        let client = &load.server(turn).1;
        let Ok(workload) = within(1000, client.get(resource, NAMESPACE, name)).await else { continue };
        if is_rolled_out(&workload) || rolled.elapsed() > OVERTAKEN_AFTER {
            // The precondition keeps a request that was held up from starting a rollout after the load has ended.
            let patch = Patch::Merge(json!({
                "metadata": {"resourceVersion": workload.resource_version()},
                "spec": {"template": {"metadata": {"annotations": {"turn": turn.to_string()}}}},
            }));
            if within(1000, client.patch(resource, NAMESPACE, name, &patch)).await.is_ok() {
                rolled = Instant::now();
            }
        }
    }
}

//! The PodGroupWorkloadExists plugin: the Workload and the template that a new PodGroup refers to must exist.
//! It applies only to `v1alpha2`: upstream removed the plugin together with that version.

use schema::ObjectExt;

use super::cluster::Cluster;
use crate::api::{Attributes, Status};

const GROUP: &str = "scheduling.k8s.io";

pub async fn validate(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    if !attributes.is(GROUP, "podgroups") || !attributes.is_create() {
        return Ok(());
    }
    let Some(reference) = attributes.object.pointer("/spec/podGroupTemplateRef/workload") else { return Ok(()) };
    let name = reference.text("/workloadName");
    let template = reference.text("/podGroupTemplateName");
    let cause = match cluster.get(GROUP, "workloads", &attributes.namespace, name).await? {
        None => format!("Workload {name:?} not found"),
        Some(workload) if workload["metadata"]["deletionTimestamp"].is_string() => {
            format!("Workload {name:?} is being deleted")
        }
        Some(workload) if workload.items("/spec/podGroupTemplates").iter().any(|own| own["name"] == template) => {
            return Ok(());
        }
        Some(_) => format!("PodGroupTemplate {template:?} not found in Workload {name:?}"),
    };
    Err(attributes.forbidden(&format!("PodGroup rejected: {cause}")))
}

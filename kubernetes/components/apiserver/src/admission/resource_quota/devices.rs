//! A new ResourceClaim is also charged for the extended resources that the classes of its devices provide.

use std::sync::Arc;

use api_types::{
    Json,
    resource::{DeviceClass, ResourceClaim},
};
use resource_claims::{ExtendedResources, extended_claim_owner};
use schema::{
    Object, ObjectExt,
    quota::{Amounts, Kind},
    time,
};

use crate::{admission::cluster::Cluster, api::Status};

const GROUP: &str = "resource.k8s.io";

pub async fn add_extended_resources(cluster: &Cluster, claim: &Object, usage: &mut Amounts) -> Result<(), Status> {
    let classes = cluster.view.list(GROUP, "deviceclasses", "").await?;
    let classes: Vec<_> = classes.iter().filter_map(|class| DeviceClass::from_json(class).ok()).collect();
    ExtendedResources::new(&classes).add_quota_usage(usage, &charged_to_pod(cluster, claim).await?);
    Ok(())
}

/// The usage of the pod whose extended resources the claim is for. Only a pod's first such claim gets this credit.
async fn charged_to_pod(cluster: &Cluster, claim: &Object) -> Result<Amounts, Status> {
    let owner_of = |claim: &Object| extended_claim_owner(&ResourceClaim::from_json(claim).ok()?).cloned();
    let Some(owner) = owner_of(claim) else { return Ok(Amounts::new()) };
    let mut is_first = true;
    let mut compare = |other: Arc<Object>| is_first &= owner_of(&other).is_none_or(|other| other.uid != owner.uid);
    cluster.view.scan(GROUP, "resourceclaims", claim.namespace(), &mut compare).await?;
    let pod = cluster.get("", "pods", claim.namespace(), &owner.name).await?;
    let pod = pod.filter(|pod| is_first && owner.uid == pod.uid());
    Ok(pod.map(|pod| Kind::Pods.usage(&pod, time::now()).amounts).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{authorization::Authorizer, testing::FakeView};

    #[tokio::test]
    async fn only_the_first_claim_of_a_pod_gets_its_credit() {
        let claim = |name: &str, pod: &str| {
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": pod, "controller": true});
            let annotations = json!({"resource.kubernetes.io/extended-resource-claim": "true"});
            json!({"metadata": {"namespace": "a", "name": name, "annotations": annotations, "ownerReferences": [owner]}})
        };
        let view = FakeView::new();
        view.put("pods", json!({"metadata": {"namespace": "a", "name": "p", "uid": "p"}}));
        view.put("resourceclaims.resource.k8s.io", claim("other", "q"));
        let cluster = Cluster::new(view.clone(), Arc::new(Authorizer::new(view.clone())), Default::default());
        assert!(!charged_to_pod(&cluster, &claim("first", "p")).await.unwrap().is_empty());
        view.put("resourceclaims.resource.k8s.io", claim("first", "p"));
        assert!(charged_to_pod(&cluster, &claim("second", "p")).await.unwrap().is_empty());
    }
}

//! The audiences for which a pod's volumes request service account tokens. NodeRestriction limits a node to these.

use api_types::{
    ApiObject, BuiltIn, Json, Str,
    core::{PersistentVolume, PersistentVolumeClaim, Pod, Volume},
    storage::CSIDriver,
};

use super::cluster::Cluster;
use crate::api::{pod_references, qualified, typed};

/// Why the audiences of a volume are unknown.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("{kind} {name:?} not found")]
    NotFound { kind: String, name: String },
    #[error("{0}")]
    Unreadable(String),
}

/// The CSI driver of a pod's volume or of a PersistentVolume's spec. In-tree cloud types are served by CSI drivers too.
macro_rules! driver_of {
    ($source:expr) => {{
        let migrated = [
            ($source.aws_elastic_block_store.is_some(), "ebs.csi.aws.com"),
            ($source.azure_disk.is_some(), "disk.csi.azure.com"),
            ($source.azure_file.is_some(), "file.csi.azure.com"),
            ($source.cinder.is_some(), "cinder.csi.openstack.org"),
            ($source.gce_persistent_disk.is_some(), "pd.csi.storage.gke.io"),
            ($source.portworx_volume.is_some(), "pxd.portworx.com"),
            ($source.vsphere_volume.is_some(), "csi.vsphere.vmware.com"),
        ];
        let migrated = migrated.into_iter().find_map(|(is_set, driver)| is_set.then(|| Str::from(driver)));
        $source.csi.as_ref().map(|csi| csi.driver.clone()).or(migrated)
    }};
}

/// Whether a volume of the pod, or its CSI driver, requests tokens for this audience. Volumes that cannot be looked up
/// are an error only if no other one does.
pub async fn is_referenced(cluster: &Cluster, pod: &Pod, audience: &str) -> Result<bool, Vec<LookupError>> {
    let mut tokens = pod_references::projections(&pod.spec).filter_map(|it| it.service_account_token.as_ref());
    if tokens.any(|token| token.audience == audience) {
        return Ok(true);
    }
    let mut errors = Vec::new();
    for volume in &pod.spec.volumes {
        match driver_requests(cluster, pod, volume, audience).await {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() { Ok(false) } else { Err(errors) }
}

async fn driver_requests(cluster: &Cluster, pod: &Pod, volume: &Volume, audience: &str) -> Result<bool, LookupError> {
    let Some(name) = driver_name(cluster, pod, volume).await? else { return Ok(false) };
    let driver: CSIDriver = get(cluster, "", &name, &["/spec/tokenRequests"]).await?;
    Ok(driver.spec.token_requests.iter().any(|request| request.audience == audience))
}

async fn driver_name(cluster: &Cluster, pod: &Pod, volume: &Volume) -> Result<Option<Str>, LookupError> {
    let Some(claim) = pod_references::claim(pod.name(), volume) else { return Ok(driver_of!(volume)) };
    let claim: PersistentVolumeClaim = get(cluster, pod.namespace(), &claim, &["/spec/volumeName"]).await?;
    let bound: PersistentVolume = get(cluster, "", &claim.spec.volume_name, &["/spec"]).await?;
    Ok(driver_of!(bound.spec))
}

/// Reads some fields of an object.
async fn get<T: BuiltIn + Json + Default>(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
    pointers: &[&str],
) -> Result<T, LookupError> {
    let not_found =
        || LookupError::NotFound { kind: qualified(T::GROUP, &T::KIND.to_lowercase()), name: name.to_owned() };
    // An unbound claim names no volume.
    if name.is_empty() {
        return Err(not_found());
    }
    let found = cluster.get(T::GROUP, T::PLURAL, namespace, name).await;
    let found = found.map_err(|status| LookupError::Unreadable(status.message))?.ok_or_else(not_found)?;
    typed::fields(&found, pointers).map_err(|error| LookupError::Unreadable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use crate::{
        admission::{cluster::Cluster, node_restriction},
        api::{Attributes, User},
        authorization::Authorizer,
        testing::FakeView,
    };

    /// Why the node of a pod with these volumes gets no token, if it has this RBAC rule. Empty if it gets one.
    async fn refusal(volumes: Value, audience: &str, rule: Value) -> String {
        let view = FakeView::new();
        let metadata = |name: &str| json!({"namespace": "a", "name": name, "uid": "1"});
        view.put("pods", json!({"metadata": metadata("web"), "spec": {"nodeName": "n", "volumes": volumes}}));
        view.put("persistentvolumeclaims", json!({"metadata": metadata("web-own"), "spec": {"volumeName": "v"}}));
        view.put("persistentvolumeclaims", json!({"metadata": metadata("unbound")}));
        view.put("persistentvolumes", json!({"metadata": {"name": "v"}, "spec": {"azureFile": {}}}));
        let spec = json!({"tokenRequests": [{"audience": "azure"}]});
        view.put("csidrivers.storage.k8s.io", json!({"metadata": {"name": "file.csi.azure.com"}, "spec": spec}));
        view.put("clusterroles.rbac.authorization.k8s.io", json!({"metadata": {"name": "r"}, "rules": [rule]}));
        let binding = json!({
            "metadata": {"name": "r"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
            "subjects": [{"kind": "Group", "name": "system:nodes"}],
        });
        view.put("clusterrolebindings.rbac.authorization.k8s.io", binding);
        let authorizer = Arc::new(Authorizer::new(view.clone()));
        let cluster = Cluster::new(view, authorizer.clone(), Default::default());
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "1"});
        let request =
            json!({"metadata": metadata("default"), "spec": {"audiences": [audience], "boundObjectRef": bound}});
        let node =
            User { name: "system:node:n".to_owned(), groups: vec!["system:nodes".to_owned()], ..User::default() };
        let attributes = Attributes {
            user: Arc::new(node),
            subresource: "token".to_owned(),
            ..Attributes::creating("serviceaccounts", request)
        };
        let result = node_restriction::check(&cluster, &authorizer, &attributes).await;
        result.err().map(|status| status.message).unwrap_or_default()
    }

    #[tokio::test]
    async fn any_volume_may_reference_the_audience_through_its_driver() {
        let missing = json!({"name": "missing", "csi": {"driver": "d"}});
        for volume in [json!({"name": "own", "ephemeral": {}}), json!({"name": "inline", "azureFile": {}})] {
            assert_eq!(refusal(json!([missing, volume]), "azure", json!({})).await, "");
            let refused = refusal(json!([volume]), "other", json!({})).await;
            assert!(refused.contains(r#"audience "other" not found in pod spec volume"#), "{refused}");
        }
    }

    #[tokio::test]
    async fn a_missing_object_is_named_even_if_the_node_is_authorized() {
        let all = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]});
        for (volume, why) in [
            (json!({"csi": {"driver": "d"}}), r#"csidriver.storage.k8s.io "d" not found"#),
            (json!({"persistentVolumeClaim": {"claimName": "c"}}), r#"persistentvolumeclaim "c" not found"#),
            (json!({"persistentVolumeClaim": {"claimName": "unbound"}}), r#"persistentvolume "" not found"#),
        ] {
            let refused = refusal(json!([volume]), "x", all.clone()).await;
            assert!(refused.ends_with(&format!(r#"error validating audience "x": {why}"#)), "{refused}");
        }
    }

    #[tokio::test]
    async fn the_default_audience_is_authorized_as_a_resource_and_not_as_a_path() {
        let resource = json!({"verbs": ["*"], "apiGroups": [""], "resources": [""]});
        assert_eq!(refusal(json!([]), "", resource).await, "");
        let refused = refusal(json!([]), "", json!({"verbs": ["*"], "nonResourceURLs": ["*"]})).await;
        assert!(refused.contains("is not authorized"), "{refused}");
    }
}

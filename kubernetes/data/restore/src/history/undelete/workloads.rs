//! Which claims the pods of a workload mount.

use schema::{Object, ObjectExt as _};

use super::plan::kind;

/// Whether a built-in workload's pods mount this claim of its namespace.
pub fn uses(workload: &Object, claim: &str) -> bool {
    let volumes = workload.items(match kind(workload) {
        "Pod" => "/spec/volumes",
        "CronJob" => "/spec/jobTemplate/spec/template/spec/volumes",
        "" => return false,
        _ => "/spec/template/spec/volumes",
    });
    // A StatefulSet names its claims `TEMPLATE-SET-ORDINAL`. All ordinals count, since it may be scaled up again.
    let is_from = |template: &Object| {
        let ordinal = claim.strip_prefix(&format!("{}-{}-", template.name(), workload.name()));
        ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    };
    volumes.iter().any(|volume| volume.text("/persistentVolumeClaim/claimName") == claim)
        || workload.items("/spec/volumeClaimTemplates").iter().any(is_from)
}

/// Whether creating the object may start a pod with this claim, or make its controller create an empty claim of that
/// name. Nothing says what an operator does for a custom resource, so that may need any claim of its namespace.
pub fn may_need(object: &Object, namespace: &str, claim: &str) -> bool {
    if kind(object).is_empty() {
        return ["", namespace].contains(&object.namespace());
    }
    object.namespace() == namespace && uses(object, claim)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_workload_needs_the_claims_of_its_volumes_and_templates() {
        let pod = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}, {"emptyDir": {}}]});
        let template = json!({"template": {"spec": pod}});
        let templates = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
        let claims = ["data", "data-db-0", "data-db-12", "data-db-replica-0", "other"];
        for (api_version, kind, spec, needed) in [
            ("v1", "Pod", pod.clone(), &claims[..1]),
            ("apps/v1", "Deployment", template.clone(), &claims[..1]),
            ("batch/v1", "CronJob", json!({"jobTemplate": {"spec": template}}), &claims[..1]),
            ("apps/v1", "StatefulSet", templates, &claims[1..3]),
            ("example.com/v1", "Database", json!({}), &claims[..]),
            ("v1", "Service", json!({}), &[]),
        ] {
            let metadata = json!({"namespace": "shop", "name": "db"});
            let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec});
            let found: Vec<&str> = claims.into_iter().filter(|claim| may_need(&object, "shop", claim)).collect();
            assert_eq!(found, needed, "{kind}");
            assert!(!may_need(&object, "other", "data"), "{kind}");
        }
    }
}

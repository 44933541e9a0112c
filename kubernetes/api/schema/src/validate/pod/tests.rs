//! Pod updates that are accepted although a similar new pod or status is not.

use serde_json::{Value, json};

use crate::resource;
use crate::validate::Change;

/// Whether validation reports an error whose field ends with `field`.
fn is_refused(subresource: &str, new: &Value, old: Option<&Value>, field: &str) -> bool {
    let change = Change { resource: resource("", "v1", "pods").unwrap(), subresource, new, old };
    change.validate().iter().any(|cause| cause.field.ends_with(field))
}

#[test]
fn sys_admin_without_privilege_escalation_is_accepted_only_in_an_update() {
    let pod = |escalation: Value| {
        let context = json!({"allowPrivilegeEscalation": escalation, "capabilities": {"add": ["CAP_SYS_ADMIN"]}});
        json!({"spec": {"containers": [{"name": "a", "securityContext": context}]}})
    };
    let new = pod(false.into());
    assert!(is_refused("", &new, None, "securityContext"));
    assert!(is_refused("", &new, Some(&pod(true.into())), "securityContext"));
    assert!(!is_refused("", &new, Some(&pod(Value::Null)), "securityContext"));
    assert!(!is_refused("", &new, Some(&new), "securityContext"));
}

#[test]
fn a_reported_uid_may_have_32_bits() {
    for (uid, expected) in [(-1_i64, true), (2_319_000_000, false), (4_294_967_295, false), (4_294_967_296, true)] {
        let pod = json!({"status": {"containerStatuses": [{"name": "a", "user": {"linux": {"uid": uid}}}]}});
        assert_eq!(is_refused("status", &pod, Some(&pod), "linux.uid"), expected, "{uid}");
    }
}

#[test]
fn device_health_may_name_the_containers_request_for_an_extended_resource() {
    for (container, expected) in [("a", false), ("b", true)] {
        let mapping = json!({"containerName": container, "requestName": "r", "resourceName": "example.com/gpu"});
        let pod = json!({
            "spec": {"containers": [{"name": "a"}, {"name": "b"}]},
            "status": {
                "extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": [mapping]},
                "containerStatuses": [{"name": "a", "allocatedResourcesStatus": [{"name": "claim:c/r"}]}],
            },
        });
        assert_eq!(is_refused("status", &pod, Some(&pod), "allocatedResourcesStatus[0].name"), expected);
    }
}

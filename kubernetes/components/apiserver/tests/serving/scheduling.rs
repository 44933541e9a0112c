//! The objects that steer the scheduler: DeviceTaintRules, CSIDrivers, and the versions of PodGroup and Workload.

use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{Server, named};

const RULES: &str = "/apis/resource.k8s.io/v1/devicetaintrules";
const TABLE: (&str, &str) = ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io");

async fn first_row(server: &Server, path: &str) -> Vec<Value> {
    let table: Value = serde_json::from_slice(&server.bytes(path, TABLE).await).unwrap();
    table.items("/rows/0/cells")[..4].to_vec()
}

async fn with_gangs(versions: &[&str]) -> Server {
    Server::start(|config| {
        config.features.push(("GenericWorkload".to_owned(), true));
        config.versions.extend(versions.iter().map(|version| (format!("scheduling.k8s.io/{version}"), true)));
    })
    .await
}

fn collection(version: &str, plural: &str) -> String {
    format!("/apis/scheduling.k8s.io/{version}/namespaces/default/{plural}")
}

#[tokio::test]
async fn a_taint_rule_keeps_its_empty_selector_and_is_dated_by_its_effect() {
    let server = Server::start(|_| {}).await;
    let added = "2020-01-01T00:00:00Z";
    let spec = json!({"deviceSelector": {}, "taint": {"key": "k", "effect": "None", "timeAdded": added}});
    assert_eq!(server.create(RULES, &json!({"metadata": {"name": "r"}, "spec": spec})).await["spec"], spec);

    let change = async |taint: Value| server.merge(&format!("{RULES}/r"), &json!({"spec": {"taint": taint}})).await.1;
    assert_eq!(change(json!({"value": "v"})).await.text("/spec/taint/timeAdded"), added);
    let evicting = change(json!({"effect": "NoExecute"})).await;
    assert!(evicting.text("/spec/taint/timeAdded") > added);
    assert_eq!(evicting["metadata"]["generation"], 3);
    assert_eq!(change(json!({"effect": "NoSchedule", "timeAdded": added})).await.text("/spec/taint/timeAdded"), added);
    assert_eq!(first_row(&server, RULES).await, ["r", "k", "v", "NoSchedule"]);
}

#[tokio::test]
async fn a_csi_driver_does_not_prevent_scheduling_by_default() {
    let server = Server::start(|_| {}).await;
    let driver = server.create("/apis/storage.k8s.io/v1/csidrivers", &named("a.example.com")).await;
    assert_eq!(driver["spec"]["preventPodSchedulingIfMissing"], false);
}

#[tokio::test]
async fn a_pod_group_is_shared_by_its_versions() {
    let server = with_gangs(&["v1beta1"]).await;
    let beta = collection("v1beta1", "podgroups");
    let alpha = format!("{}/g", collection("v1alpha2", "podgroups"));
    let class = json!({"metadata": {"name": "high"}, "value": 7});
    server.create("/apis/scheduling.k8s.io/v1/priorityclasses", &class).await;
    let spec = json!({
        "workloadRef": {"workloadName": "w", "templateName": "t"},
        "schedulingPolicy": {"gang": {"minCount": 2}},
        "priorityClassName": "high",
    });
    let created = server.create(&beta, &json!({"metadata": {"name": "g"}, "spec": spec})).await;
    assert_eq!(created["spec"]["disruptionMode"], json!({"single": {}}));
    let expected = json!({
        "podGroupTemplateRef": {"workload": {"workloadName": "w", "podGroupTemplateName": "t"}},
        "schedulingPolicy": {"gang": {"minCount": 2}},
        "disruptionMode": "Pod",
        "priorityClassName": "high",
        "priority": 7,
    });
    assert_eq!(server.get(&alpha).await.1["spec"], expected);

    let since = "2026-01-01T00:00:00Z";
    let condition = json!({"type": "PodGroupScheduled", "status": "True", "reason": "R", "lastTransitionTime": since});
    let status = json!({"status": {"conditions": [condition]}});
    let (code, unchanged) = server.merge(&alpha, &status).await;
    assert_eq!((code, unchanged.items("/status/conditions").len()), (200, 0));
    server.merge(&format!("{alpha}/status"), &status).await;
    let resize = json!({"spec": {"schedulingPolicy": {"gang": {"minCount": 3}}}});
    let resized = server.merge(&format!("{beta}/g"), &resize).await.1;
    assert_eq!(resized.text("/status/conditions/0/type"), "PodGroupInitiallyScheduled", "{resized}");
    assert_eq!(first_row(&server, &beta).await, ["g", "Gang", "w", "Scheduled"]);
    assert_eq!(server.get(&collection("v1alpha3", "podgroups")).await.0, 404);
}

#[tokio::test]
async fn a_pod_group_from_v1alpha2_can_be_resized_in_a_later_version() {
    let server = with_gangs(&["v1beta1"]).await;
    let gang =
        |count: i32| json!({"metadata": {"name": "g"}, "spec": {"schedulingPolicy": {"gang": {"minCount": count}}}});
    server.create(&collection("v1alpha2", "podgroups"), &gang(3)).await;
    let path = format!("{}/g", collection("v1beta1", "podgroups"));

    let refused = server.merge(&path, &json!({"spec": {"disruptionMode": {"single": null, "all": {}}}})).await.1;
    assert!(refused.text("/message").contains("field is immutable"), "{refused}");
    let resized = server.merge(&path, &gang(2)).await.1;
    assert_eq!(resized["spec"]["schedulingPolicy"]["gang"]["minCount"], 2, "{resized}");
    assert_eq!(resized["spec"]["disruptionMode"], json!({"single": {}}));
}

#[tokio::test]
async fn the_later_versions_of_gangs_are_validated() {
    let server = with_gangs(&["v1alpha2", "v1alpha3"]).await;
    let groups = collection("v1alpha3", "podgroups");
    let workloads = collection("v1alpha3", "workloads");
    let object = |spec: &Value| json!({"metadata": {"name": "a"}, "spec": spec});
    let gang = |count: i32| json!({"name": "t", "schedulingPolicy": {"gang": {"minCount": count}}});
    let templates = |templates: &[Value]| json!({"podGroupTemplates": templates});
    let basic = json!({"basic": {}});
    for (path, spec, message) in [
        (&groups, json!({}), "spec.schedulingPolicy: Invalid value: \"\": must specify one of: `basic`, `gang`"),
        (&groups, gang(0), "spec.schedulingPolicy.gang.minCount: Required value"),
        (&groups, json!({"schedulingPolicy": basic, "workloadRef": {}}), "spec.workloadRef.templateName: Required"),
        (&groups, json!({"disruptionMode": {"single": {}, "all": {}}}), "exactly one of: `single`, `all`"),
        (&groups, json!({"schedulingPolicy": basic, "priority": 1}), "must match the priority computed (0)"),
        (&workloads, json!({}), "must specify one of: `podGroupTemplates`"),
        (&workloads, templates(&[gang(1), gang(2)]), "spec.podGroupTemplates[1]: Duplicate value"),
        (&workloads, templates(&[gang(-1)]), "minCount: Invalid value: -1: must be greater than or equal to 1"),
    ] {
        let response = server.post(path, &object(&spec)).await.1;
        assert!(response.text("/message").contains(message), "{response}");
    }

    // What only `v1alpha2` accepts does not block the updates in another version.
    server.create(&collection("v1alpha2", "podgroups"), &object(&gang(0))).await;
    assert_eq!(server.merge(&format!("{groups}/a"), &json!({"metadata": {"labels": {"a": "b"}}})).await.0, 200);
    server.create(&workloads, &object(&templates(&[gang(1)]))).await;
    assert_eq!(server.merge(&format!("{workloads}/a"), &object(&templates(&[gang(2)]))).await.0, 200);
    for (path, spec, message) in [
        (&groups, json!({"priority": 1}), "spec.priority: Invalid value: null: field is immutable"),
        (&groups, json!({"schedulingPolicy": {"gang": null, "basic": {}}}), "field cannot be cleared once set"),
        (&workloads, templates(&[gang(1), json!({"name": "u"})]), "[1]: Forbidden: item may not be added"),
        (&workloads, templates(&[]), "item may not be removed"),
    ] {
        let response = server.merge(&format!("{path}/a"), &object(&spec)).await.1;
        assert!(response.text("/message").contains(message), "{response}");
    }
}

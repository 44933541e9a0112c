use serde_json::{Value, json};

use super::*;
use crate::builtin;

/// Runs applies and updates against the Deployment type.
struct Cluster {
    schema: TypeRef,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster { schema: builtin("apps/v1.Deployment").unwrap() }
    }

    fn write<'a>(&'a self, manager: &'a str, now: &'a str) -> Write<'a> {
        Write {
            schema: &self.schema,
            api_version: "apps/v1",
            kind: "Deployment",
            subresource: "",
            manager,
            resets: &["status"],
            now,
            convert: &|_, _| None,
        }
    }

    fn create(&self, manager: &str, mut object: Value) -> Value {
        record(&self.write(manager, "2026-01-01T00:00:00Z"), None, &mut object);
        object["metadata"]["uid"] = "1".into();
        object
    }

    fn apply(&self, manager: &str, live: Option<&Value>, config: &Value, force: bool) -> Result<Value, ApplyError> {
        let mut object = apply(&self.write(manager, "2026-01-02T00:00:00Z"), live, config, force)?;
        object["metadata"]["uid"] = "1".into();
        Ok(object)
    }
}

fn deployment(spec: Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})
}

fn fields<'a>(object: &'a Value, manager: &str) -> &'a Value {
    object
        .items("/metadata/managedFields")
        .iter()
        .find(|entry| entry["manager"] == manager)
        .map_or(&Value::Null, |entry| &entry["fieldsV1"])
}

#[test]
fn a_create_owns_what_it_sets() {
    let mut object = deployment(json!({
        "replicas": 1, "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}]}]}},
    }));
    object["metadata"]["labels"] = json!({"x": "y"});
    object["status"] = json!({"replicas": 3});
    let object = Cluster::new().create("kubectl-create", object);
    assert_eq!(
        object["metadata"]["managedFields"],
        json!([{
            "manager": "kubectl-create", "operation": "Update", "apiVersion": "apps/v1",
            "time": "2026-01-01T00:00:00Z", "fieldsType": "FieldsV1",
            "fieldsV1": {
                "f:metadata": {"f:labels": {".": {}, "f:x": {}}},
                "f:spec": {
                    "f:replicas": {}, "f:selector": {},
                    "f:template": {
                        "f:metadata": {"f:labels": {".": {}, "f:a": {}}},
                        "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": {
                            ".": {}, "f:image": {}, "f:name": {}, "f:resources": {},
                            "f:ports": {".": {}, "k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}}},
                        }}},
                    },
                },
            },
        }])
    );
}

#[test]
fn an_update_takes_ownership_of_changed_fields() {
    let cluster = Cluster::new();
    let live = cluster.create("a", deployment(json!({"replicas": 1, "paused": true})));
    let mut new = live.clone();
    record(&cluster.write("b", "2026-01-02T00:00:00Z"), Some(&live), &mut new);
    assert_eq!(new, live);
    new["spec"]["replicas"] = 2.into();
    record(&cluster.write("b", "2026-01-02T00:00:00Z"), Some(&live), &mut new);
    assert_eq!(fields(&new, "a"), &json!({"f:spec": {"f:paused": {}}}));
    assert_eq!(fields(&new, "b"), &json!({"f:spec": {"f:replicas": {}}}));
    let mut reset = new.clone();
    reset["metadata"]["managedFields"] = json!([{}]);
    record(&cluster.write("b", "2026-01-03T00:00:00Z"), Some(&new), &mut reset);
    assert_eq!(reset["metadata"].get("managedFields"), None);
}

#[test]
fn apply_conflicts_forces_and_prunes() {
    let cluster = Cluster::new();
    let first = deployment(
        json!({"replicas": 1, "minReadySeconds": 5, "template": {"spec": {"containers": [{"name": "c", "image": "i"}, {"name": "d"}]}}}),
    );
    let live = cluster.apply("a", None, &first, false).unwrap();
    assert_eq!(live["spec"], first["spec"]);
    assert_eq!(live["metadata"]["managedFields"][0]["operation"], "Apply");
    assert_eq!(
        fields(&live, "a")["f:spec"]["f:template"]["f:spec"]["f:containers"]["k:{\"name\":\"c\"}"],
        json!({".": {}, "f:image": {}, "f:name": {}})
    );
    let other = deployment(json!({"replicas": 2}));
    let error = cluster.apply("b", Some(&live), &other, false).unwrap_err();
    assert_eq!(error.to_string(), "Apply failed with 1 conflict: conflict with \"a\": .spec.replicas");
    let ApplyError::Conflicts(conflicts) = error else { panic!("{error}") };
    assert_eq!(conflicts[0].cause().message, "conflict with \"a\"");
    let forced = cluster.apply("b", Some(&live), &other, true).unwrap();
    assert_eq!(forced["spec"]["replicas"], 2);
    assert_eq!(fields(&forced, "a")["f:spec"].get("f:replicas"), None);
    let less = deployment(json!({"template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}}));
    let live = cluster.apply("a", Some(&forced), &less, false).unwrap();
    assert_eq!(
        live["spec"],
        json!({"replicas": 2, "template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}})
    );
}

#[test]
fn pruning_keeps_an_item_whose_key_has_changed_since_its_manager_applied_it() {
    let cluster = Cluster::new();
    let with_container = |name: &str| deployment(json!({"template": {"spec": {"containers": [{"name": name}]}}}));
    let mut live = cluster.apply("a", None, &with_container("sent"), false).unwrap();
    // As a default or a mutating webhook does.
    live["spec"] = with_container("stored")["spec"].take();
    let live = cluster.apply("b", Some(&live), &with_container("other"), false).unwrap();
    assert_eq!(live.items("/spec/template/spec/containers").len(), 2);
    let nothing = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}});
    let live = cluster.apply("b", Some(&live), &nothing, false).unwrap();
    assert_eq!(live["spec"], with_container("stored")["spec"]);
}

#[test]
fn several_conflicts_are_listed_by_owner() {
    let cluster = Cluster::new();
    let live = cluster.create("a", deployment(json!({"replicas": 1, "minReadySeconds": 5})));
    let error =
        cluster.apply("b", Some(&live), &deployment(json!({"replicas": 2, "minReadySeconds": 6})), false).unwrap_err();
    assert_eq!(
        error.to_string(),
        "Apply failed with 2 conflicts: conflicts with \"a\" using apps/v1:\n- .spec.minReadySeconds\n- .spec.replicas"
    );
}

#[test]
fn the_first_apply_of_an_untracked_object_records_what_was_there() {
    let cluster = Cluster::new();
    let mut live = deployment(json!({"replicas": 1, "paused": true}));
    live["metadata"]["uid"] = "1".into();
    let mut new = live.clone();
    new["spec"]["paused"] = false.into();
    record(&cluster.write("a", "2026-01-01T00:00:00Z"), Some(&live), &mut new);
    assert_eq!(new["metadata"].get("managedFields"), None);
    let applied = cluster.apply("b", Some(&live), &deployment(json!({"replicas": 1})), false).unwrap();
    assert_eq!(fields(&applied, "before-first-apply"), &json!({"f:spec": {"f:paused": {}, "f:replicas": {}}}));
    assert_eq!(fields(&applied, "b"), &json!({"f:spec": {"f:replicas": {}}}));
}

#[test]
fn kubectl_may_change_what_it_applied_on_the_client_side() {
    let cluster = Cluster::new();
    let last = deployment(json!({"replicas": 1}));
    let mut object = last.clone();
    object["metadata"]["annotations"] = json!({LAST_APPLIED: last.to_string()});
    let live = cluster.create("kubectl-client-side-apply", object);
    let config = deployment(json!({"replicas": 2}));
    assert!(cluster.apply("other", Some(&live), &config, false).is_err());
    let applied = cluster.apply("kubectl", Some(&live), &config, false).unwrap();
    assert_eq!(applied["spec"]["replicas"], 2);
    assert_eq!(applied.annotation(LAST_APPLIED), Some((config.to_string() + "\n").as_str()));
}

#[test]
fn applying_the_same_again_changes_nothing() {
    let cluster = Cluster::new();
    let config =
        deployment(json!({"replicas": 1, "template": {"spec": {"containers": [{"name": "b"}, {"name": "a"}]}}}));
    let live = cluster.apply("a", None, &config, false).unwrap();
    let again = apply(&cluster.write("a", "2027-01-01T00:00:00Z"), Some(&live), &config, false).unwrap();
    assert_eq!(again, live);
}

#[test]
fn timestamp_only_changes_are_reverted() {
    let cluster = Cluster::new();
    let live = cluster.create("a", deployment(json!({"replicas": 1})));
    let mut new = live.clone();
    new["metadata"]["managedFields"][0]["time"] = "2027-01-01T00:00:00Z".into();
    keep_times(&live, &mut new);
    assert_eq!(new, live);
    new["metadata"]["managedFields"][0]["time"] = "2027-01-01T00:00:00Z".into();
    new["spec"]["replicas"] = 2.into();
    let changed = new.clone();
    keep_times(&live, &mut new);
    assert_eq!(new, changed);
}

#[test]
fn the_oldest_update_managers_are_merged() {
    let cluster = Cluster::new();
    let mut live = cluster.create("m0", deployment(json!({"replicas": 0})));
    for at in 1..12 {
        let mut new = live.clone();
        new["metadata"]["labels"][format!("l{at}")] = "x".into();
        let manager = format!("m{at}");
        let now = format!("2026-02-{at:02}T00:00:00Z");
        record(&cluster.write(&manager, &now), Some(&live), &mut new);
        live = new;
    }
    let managers: Vec<&str> =
        live.items("/metadata/managedFields").iter().map(|entry| entry.text("/manager")).collect();
    assert_eq!(managers.len(), 10);
    assert_eq!(managers[0], "ancient-changes");
    assert!(fields(&live, "ancient-changes")["f:metadata"]["f:labels"].get("f:l2").is_some());
}

#[test]
fn schema_violations_are_rejected() {
    let cluster = Cluster::new();
    let text = |object: Value| cluster.apply("a", None, &object, false).unwrap_err().to_string();
    assert_eq!(
        text(deployment(json!({"color": 1}))),
        "failed to create typed patch object (/web; apps/v1, Kind=Deployment): .spec.color: field not declared in schema"
    );
    assert_eq!(
        text(deployment(json!({"replicas": "1"}))),
        "failed to create typed patch object (/web; apps/v1, Kind=Deployment): .spec.replicas: expected numeric (int or float), got string"
    );
    assert_eq!(text(json!({"apiVersion": "v1", "kind": "Pod"})), "invalid object type: /v1, Kind=Pod");
    let mut object = deployment(json!({}));
    object["metadata"]["managedFields"] = json!([]);
    assert_eq!(text(object), "metadata.managedFields must be nil");
}

#[test]
fn pruning_removes_nothing_if_no_field_is_omitted() {
    let pod = |spec: Value| deployment(json!({"template": {"spec": spec}}));
    let env = json!([{"name": "A", "value": "1"}, {"name": "<B>"}]);
    let added = json!({"name": "c", "env": env, "resources": {"limits": {"cpu": "1"}}, "args": ["a"]});
    let cluster = Cluster::new();
    let write = cluster.write("a", "2026-01-03T00:00:00Z");
    for container in [
        json!({"name": "c"}),
        json!({"name": "c", "resources": {}}),
        json!({"name": "c", "env": null}),
        json!({"name": "c", "env": [{"name": "A"}]}),
        added.clone(),
    ] {
        let config = pod(json!({"containers": [container]}));
        let applied = cluster.apply("a", None, &config, false).unwrap();
        let managers = Managers::read(&applied["metadata"]["managedFields"]).unwrap();
        let last = managers.entries().next().unwrap();
        // The other fields have no owner, as if a webhook had added them.
        let live = pod(json!({"containers": [added, {"name": "sidecar"}]}));
        let fields = field_set::fields_of(write.topology(), &config);
        assert_eq!(prune::prune(&write, live.clone(), &Managers::default(), &fields, last), live, "{config}");
    }
}

#[test]
fn a_list_key_is_written_as_go_writes_it() {
    let names = ["a-b_c./9", "", "<a>", "a\"b", "é"];
    let config = deployment(json!({"template": {"spec": {"containers": names.map(|name| json!({"name": name}))}}}));
    let applied = Cluster::new().apply("a", None, &config, false).unwrap();
    let owned = &fields(&applied, "a")["f:spec"]["f:template"]["f:spec"]["f:containers"];
    for name in names {
        assert!(owned.get(format!("k:{}", go_json(&json!({"name": name})))).is_some(), "{name:?} in {owned}");
    }
}

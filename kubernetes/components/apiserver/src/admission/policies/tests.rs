use schema::ObjectExt;
use serde_json::{Value, json};

use super::*;
use crate::{authorization::Authorizer, testing::FakeView};

async fn admit(objects: Vec<(&str, Object)>, replicas: i64) -> Result<Attributes, Status> {
    let memory = FakeView::new();
    memory.put("namespaces", json!({"metadata": {"name": "a", "labels": {"team": "x"}}}));
    for (resource, object) in objects {
        memory.put(resource, object);
    }
    let authorizer = Arc::new(Authorizer::new(memory.clone()));
    let cluster = Cluster::new(memory.clone(), authorizer, Default::default());
    let engine = Engine::new(&*memory);
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "a", "name": "web"},
        "spec": {"replicas": replicas}});
    let mut attributes = Attributes::creating("deployments.apps", object);
    engine.mutate(&cluster, &mut PolicyReinvocation::default(), &mut attributes).await?;
    engine.validate(&cluster, &mut attributes).await?;
    Ok(attributes)
}

fn policy(kind: &str, spec: Value) -> (String, Object) {
    let mut spec = spec;
    spec["matchConstraints"] = json!({"resourceRules": [
        {"operations": ["*"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]}]});
    (format!("{kind}admissionpolicies.{GROUP}"), json!({"metadata": {"name": "p"}, "spec": spec}))
}

fn binding(kind: &str, spec: Value) -> (String, Object) {
    let mut spec = spec;
    spec["policyName"] = "p".into();
    (format!("{kind}admissionpolicybindings.{GROUP}"), json!({"metadata": {"name": "b"}, "spec": spec}))
}

fn objects(all: &[(String, Object)]) -> Vec<(&str, Object)> {
    all.iter().map(|(resource, object)| (resource.as_str(), object.clone())).collect()
}

#[tokio::test]
async fn a_policy_denies_according_to_its_parameters() {
    let validations = json!([{"expression": "object.spec.replicas <= int(params.data.most)", "message": "too many"}]);
    let all = [
        policy(
            "validating",
            json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}, "validations": validations}),
        ),
        binding("validating", json!({"validationActions": ["Deny"], "paramRef": {"name": "limits"}})),
        ("configmaps".to_owned(), json!({"metadata": {"namespace": "a", "name": "limits"}, "data": {"most": "3"}})),
    ];
    assert!(admit(objects(&all), 3).await.is_ok());
    let rejected = admit(objects(&all), 4).await.unwrap_err();
    assert_eq!(
        (rejected.code, rejected.message.as_str()),
        (
            422,
            "deployments.apps \"web\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: too many"
        )
    );
}

#[tokio::test]
async fn a_selector_chooses_the_parameters() {
    let validations = json!([{"expression": "object.spec.replicas <= int(params.data.most)"}]);
    let limit = |most: &str, team: &str| {
        let metadata = json!({"namespace": "a", "name": most, "labels": {"team": team}});
        ("configmaps".to_owned(), json!({"metadata": metadata, "data": {"most": most}}))
    };
    let reference = json!({"selector": {"matchLabels": {"team": "x"}}});
    let all = [
        policy(
            "validating",
            json!({"paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}, "validations": validations}),
        ),
        binding("validating", json!({"validationActions": ["Deny"], "paramRef": reference})),
        limit("1", "y"),
        limit("3", "x"),
    ];
    assert!(admit(objects(&all), 3).await.is_ok());
    assert_eq!(admit(objects(&all), 4).await.unwrap_err().code, 422);
}

#[tokio::test]
async fn large_parameters_are_read_one_at_a_time_and_all_evaluated() {
    let validations = json!([{"expression": "object.spec.replicas <= int(params.data.most)"}]);
    let kind = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    let mut all = vec![
        policy("validating", json!({"paramKind": kind, "validations": validations})),
        binding("validating", json!({"validationActions": ["Deny"], "paramRef": {"selector": {}}})),
    ];
    for (name, most) in [("a", "9"), ("b", "9"), ("c", "3")] {
        let data = json!({"most": most, "padding": "x".repeat(300_000)});
        all.push(("configmaps".to_owned(), json!({"metadata": {"namespace": "a", "name": name}, "data": data})));
    }
    assert!(admit(objects(&all), 3).await.is_ok());
    assert_eq!(admit(objects(&all), 4).await.unwrap_err().code, 422);

    let view = FakeView::new();
    view.put("namespaces", json!({"metadata": {"name": "a"}}));
    for (resource, object) in all {
        view.put(&resource, object);
    }
    let cluster = Cluster::new(view.clone(), Arc::new(Authorizer::new(view.clone())), Default::default());
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "a", "name": "web"}});
    let attributes = Attributes::creating("deployments.apps", object);
    let engine = Engine::new(&*view);
    let (invocations, _) = engine.validating.invocations(&cluster, &Source::default(), &attributes).await.unwrap();
    let are_kept = invocations.iter().map(|invocation| matches!(invocation.params, Param::Kept(_)));
    assert_eq!(are_kept.collect::<Vec<bool>>(), [true, false, false]);
    view.remove("configmaps", "a", "c");
    assert!(invocations[2].load_params(&cluster).await.unwrap_err().is_conflict());
}

#[tokio::test]
async fn a_failed_authorizer_check_warns_with_the_warn_action() {
    let expression = "authorizer.group('').resource('secrets').namespace('a').check('get').allowed()";
    let all = [
        policy("validating", json!({"validations": [{"expression": expression}]})),
        binding("validating", json!({"validationActions": ["Warn"]})),
    ];
    let attributes = admit(objects(&all), 1).await.unwrap();
    assert!(attributes.warnings[0].ends_with(&format!("failed expression: {expression}")), "{:?}", attributes.warnings);
}

#[tokio::test]
async fn a_service_account_of_the_authorizer_has_only_its_own_groups() {
    let role = json!({"metadata": {"name": "r"}, "rules": [{"nonResourceURLs": ["/a"], "verbs": ["get"]}]});
    let expression = "authorizer.serviceAccount('a', 'b').path('/a').check('get').allowed()";
    for (group, is_allowed) in [("system:serviceaccounts:a", true), ("system:authenticated", false)] {
        let grant = json!({"metadata": {"name": "r"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
            "subjects": [{"kind": "Group", "name": group}]});
        let all = [
            ("clusterroles.rbac.authorization.k8s.io".to_owned(), role.clone()),
            ("clusterrolebindings.rbac.authorization.k8s.io".to_owned(), grant),
            policy("validating", json!({"validations": [{"expression": expression}]})),
            binding("validating", json!({"validationActions": ["Deny"]})),
        ];
        assert_eq!(admit(objects(&all), 1).await.is_ok(), is_allowed, "{group}");
    }
}

#[tokio::test]
async fn a_policy_changes_the_object() {
    let expression =
        "Object{metadata: Object.metadata{labels: Object.metadata.labels{team: namespaceObject.metadata.labels.team}}}";
    let mutations = json!([{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}]);
    let all = [policy("mutating", json!({ "mutations": mutations })), binding("mutating", json!({}))];
    let attributes = admit(objects(&all), 1).await.unwrap();
    assert_eq!(attributes.object.label("team"), Some("x"));
}

#[tokio::test]
async fn the_audit_action_records_the_first_fifty_failures() {
    let validations = vec![json!({"expression": "false"}); 51];
    let all = [
        policy("validating", json!({"validations": validations})),
        binding("validating", json!({"validationActions": ["Audit"]})),
    ];
    let annotations = admit(objects(&all), 1).await.unwrap().annotations;
    let failures = &annotations["validation.policy.admission.k8s.io/validation_failure"];
    let failures: Vec<serde_json::Value> = serde_json::from_str(failures).unwrap();
    let indexes: Vec<_> = failures.iter().map(|failure| failure["expressionIndex"].as_i64().unwrap()).collect();
    assert_eq!(indexes, Vec::from_iter(0..50));
}

#[tokio::test]
async fn the_failure_policy_applies_to_an_error_in_matching() {
    let invalid = json!({"matchExpressions": [{"key": "a", "operator": "Near"}]});
    for kind in ["mutating", "validating"] {
        for (broken, field) in ["matchConstraints", "matchResources"].into_iter().enumerate() {
            for on_failure in ["Ignore", "Fail"] {
                let mut all = [policy(kind, json!({"failurePolicy": on_failure})), binding(kind, json!({}))];
                all[broken].1["spec"][field]["objectSelector"] = invalid.clone();
                assert_eq!(admit(objects(&all), 1).await.is_ok(), on_failure == "Ignore", "{kind} {field}");
            }
        }
    }
}

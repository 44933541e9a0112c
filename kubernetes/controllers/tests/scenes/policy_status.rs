use api_client::Resource;
use schema::{ObjectExt, openapi};
use serde_json::{Value, json};

use crate::{api::status, stage::play};

#[test]
fn policies_are_type_checked_against_built_in_and_custom_kinds() {
    let spec = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
    let version =
        json!({"name": "v1", "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    let names = json!({"plural": "crontabs", "kind": "CronTab"});
    let definition = json!({"spec": {"group": "a.test", "names": names, "scope": "Namespaced", "versions": [version]}});
    let deployments = schema::resource("apps", "v1", "deployments").unwrap();
    let list = |version, plural, kind| json!({"groupVersion": version, "resources": [{"name": plural, "kind": kind}]});
    let documents = json!({
        "/apis/apps/v1": list("apps/v1", "deployments", "Deployment"),
        "/apis/a.test/v1": list("a.test/v1", "crontabs", "CronTab"),
        "/openapi/v3/apis/apps/v1": openapi::of_version("apps", "v1", &[deployments]),
        "/openapi/v3/apis/a.test/v1": openapi::of_custom(&definition, "v1"),
    });
    let policies = Resource {
        group: "admissionregistration.k8s.io".into(),
        version: "v1".into(),
        plural: "validatingadmissionpolicies".into(),
        kind: "ValidatingAdmissionPolicy".into(),
        namespaced: false,
    };
    play(&["validatingadmissionpolicy-status-controller"], async |stage| {
        let documents = documents.clone();
        stage.api.intercept(move |_, path, _| match documents.get(path) {
            Some(document) => Some((200, document.clone())),
            None => (!path.contains("admissionregistration")).then(|| status(404, "NotFound", "no such path")),
        });
        let create = |name: &str, group: &str, plural: &str, validations: Value| {
            let spec = json!({
                "matchConstraints": {
                    "resourceRules": [{"apiGroups": [group], "apiVersions": ["v1"], "resources": [plural]}],
                },
                "paramKind": {"apiVersion": "a.test/v1", "kind": "CronTab"},
                "variables": [{"name": "n", "expression": "object.spec.replicas"}],
                "validations": validations,
            });
            stage.api.create(&policies, json!({"metadata": {"name": name}, "spec": spec}));
        };
        let right = "variables.n < params.spec.replicas && object.metadata.labels['a'] == params.metadata.name && \
                     object.spec.strategy.rollingUpdate.maxSurge == 1 && (oldObject == null || \
                     oldObject.spec.template.spec.containers.all(c, quantity(c.resources.limits.cpu).isInteger()))";
        let wrong = json!([
            {"expression": "variables.n > '1'", "messageExpression": "'got ' + object.spec.replicas"},
            {"expression": "object.spec.maxRetries < 10"},
        ]);
        create("right", "apps", "deployments", json!([{"expression": right}]));
        create("built-in", "apps", "deployments", wrong.clone());
        create("custom", "a.test", "crontabs", wrong.clone());
        create("wildcard", "*", "deployments", wrong.clone());
        create("unserved", "b.test", "things", wrong);
        stage.wait(5).await;

        for name in ["right", "wildcard", "unserved"] {
            let checked = json!({"observedGeneration": 1, "typeChecking": {}});
            assert_eq!(stage.get(&policies, name)["status"], checked, "{name}");
        }
        for (name, kind) in [("built-in", "apps/v1, Kind=Deployment: "), ("custom", "a.test/v1, Kind=CronTab: ")] {
            let policy = stage.get(&policies, name);
            let warnings = policy.items("/status/typeChecking/expressionWarnings");
            let expected = [
                ("spec.validations[0].expression", "found no matching overload for '_>_' applied to '(int, string)'"),
                ("spec.validations[0].messageExpression", "for '_+_' applied to '(string, int)'"),
                ("spec.validations[1].expression", "undefined field 'maxRetries'"),
            ];
            assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
            for (warning, (field, text)) in warnings.iter().zip(expected) {
                assert_eq!(warning["fieldRef"], field);
                assert!(
                    warning.text("/warning").starts_with(kind) && warning.text("/warning").contains(text),
                    "{warning}"
                );
            }
        }
    });
}

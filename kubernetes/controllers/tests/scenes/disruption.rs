use api_client::resource::{POD_DISRUPTION_BUDGETS, PODS, REPLICA_SETS};
use serde_json::{Value, json};

use crate::stage::play;

const CONTROLLERS: &[&str] = &["replicaset-controller", "disruption-controller"];

fn budget(spec: Value) -> Value {
    json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "b"}, "spec": spec})
}

#[test]
fn a_budget_reports_the_allowed_disruptions() {
    play(CONTROLLERS, async |stage| {
        stage.api.create(
            &REPLICA_SETS,
            json!({
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "x"},
                "spec": {
                    "replicas": 3,
                    "selector": {"matchLabels": {"app": "x"}},
                    "template": {
                        "metadata": {"labels": {"app": "x"}},
                        "spec": {"containers": [{"name": "c", "image": "a"}]},
                    },
                },
            }),
        );
        stage.api.create(
            &POD_DISRUPTION_BUDGETS,
            budget(json!({"maxUnavailable": "50%", "selector": {"matchLabels": {"app": "x"}}})),
        );
        stage.wait(20).await;
        let numbers = |status: &Value| {
            ["expectedPods", "desiredHealthy", "currentHealthy", "disruptionsAllowed"]
                .map(|field| status[field].clone())
        };
        let status = stage.get(&POD_DISRUPTION_BUDGETS, "b")["status"].clone();
        assert_eq!(numbers(&status), [3, 1, 3, 2].map(Value::from));
        assert_eq!(status["conditions"][0]["reason"], "SufficientPods");

        // A pod that was evicted but never deleted counts as healthy again after two minutes.
        let pod = stage.api.list(&PODS)[0]["metadata"]["name"].as_str().unwrap().to_owned();
        let time = schema::time::format(crate::stage::now());
        stage.api.change(&POD_DISRUPTION_BUDGETS, "b", |budget| budget["status"]["disruptedPods"] = json!({pod: time}));
        stage.wait(20).await;
        assert_eq!(stage.get(&POD_DISRUPTION_BUDGETS, "b")["status"]["disruptionsAllowed"], 1);
        stage.wait(120).await;
        assert_eq!(stage.get(&POD_DISRUPTION_BUDGETS, "b")["status"]["disruptionsAllowed"], 2);
    });
}

use api_client::resource::{DEPLOYMENTS, HORIZONTAL_POD_AUTOSCALERS};
use schema::ObjectExt;
use serde_json::json;

use crate::stage::play;

const CONTROLLERS: &[&str] =
    &["deployment-controller", "replicaset-controller", "horizontal-pod-autoscaler-controller"];

#[test]
fn replicas_follow_the_load() {
    play(CONTROLLERS, async |stage| {
        let container = json!({"name": "c", "image": "a", "resources": {"requests": {"cpu": "100m"}}});
        stage.api.create(
            &DEPLOYMENTS,
            json!({
                "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
                "spec": {
                    "replicas": 2,
                    "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}},
                    "selector": {"matchLabels": {"app": "web"}},
                    "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}},
                },
            }),
        );
        stage.wait(10).await;
        stage.api.set_load("cpu", Some("150m"));
        stage.api.create(
            &HORIZONTAL_POD_AUTOSCALERS,
            json!({
                "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"},
                "spec": {
                    "minReplicas": 1,
                    "maxReplicas": 5,
                    "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
                    "metrics": [{
                        "type": "Resource",
                        "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 75}},
                    }],
                },
            }),
        );
        stage.wait(10).await;
        assert_eq!(stage.get(&DEPLOYMENTS, "web")["spec"]["replicas"], 4);
        let status = stage.get(&HORIZONTAL_POD_AUTOSCALERS, "web")["status"].clone();
        assert_eq!(
            status["currentMetrics"][0]["resource"]["current"],
            json!({"averageUtilization": 150, "averageValue": "150m"})
        );

        // Without metrics nothing changes. With little load, the highest recommendation of five minutes applies.
        stage.api.set_load("cpu", None);
        stage.wait(40).await;
        let autoscaler = stage.get(&HORIZONTAL_POD_AUTOSCALERS, "web");
        assert_eq!(autoscaler.condition("ScalingActive").unwrap()["reason"], "FailedGetResourceMetric");
        stage.api.set_load("cpu", Some("15m"));
        stage.wait(400).await;
        assert_eq!(stage.get(&DEPLOYMENTS, "web")["spec"]["replicas"], 1);
    });
}

#[test]
fn two_autoscalers_of_the_same_pods_both_stop() {
    play(&["horizontal-pod-autoscaler-controller"], async |stage| {
        let labels = json!({"app": "web"});
        let container = json!({"name": "c", "image": "a", "resources": {"requests": {"cpu": "100m"}}});
        let pod = json!({"metadata": {"name": "p", "labels": labels}, "spec": {"containers": [container]}});
        stage.api.create(&api_client::resource::PODS, pod);
        for name in ["a", "b"] {
            let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}});
            stage.api.create(&DEPLOYMENTS, json!({"metadata": {"name": name}, "spec": spec}));
            let target = json!({"type": "Utilization", "averageUtilization": 50});
            let spec = json!({
                "maxReplicas": 2,
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
                "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
            });
            stage.api.create(&HORIZONTAL_POD_AUTOSCALERS, json!({"metadata": {"name": name}, "spec": spec}));
        }
        stage.wait(40).await;
        stage.api.set_load("cpu", Some("100m"));
        stage.wait(40).await;
        for name in ["a", "b"] {
            let autoscaler = stage.get(&HORIZONTAL_POD_AUTOSCALERS, name);
            assert_eq!(autoscaler.condition("ScalingActive").unwrap()["reason"], "AmbiguousSelector");
            assert_eq!(stage.get(&DEPLOYMENTS, name)["spec"]["replicas"], 1);
        }
        stage.api.delete(&HORIZONTAL_POD_AUTOSCALERS, "b", &json!(null));
        stage.api.set_load("cpu", Some("50m"));
        stage.wait(40).await;
        assert!(stage.get(&HORIZONTAL_POD_AUTOSCALERS, "a").is_condition_true("ScalingActive"));
    });
}

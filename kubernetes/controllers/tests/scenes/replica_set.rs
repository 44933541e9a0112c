use api_client::resource::{PODS, REPLICA_SETS, REPLICATION_CONTROLLERS};
use schema::ObjectExt;
use serde_json::json;

use crate::stage::play;

const CONTROLLERS: &[&str] = &["replicaset-controller", "replicationcontroller-controller"];

#[test]
fn a_replica_set_adopts_releases_and_scales_down() {
    play(CONTROLLERS, async |stage| {
        let spec = json!({"containers": [{"name": "c", "image": "a"}]});
        let metadata = json!({"name": "lone", "labels": {"app": "x"}});
        let lone = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        stage.api.create(&PODS, lone);
        stage.api.create(
            &REPLICA_SETS,
            json!({
                "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "x"},
                "spec": {
                    "replicas": 3,
                    "selector": {"matchLabels": {"app": "x"}},
                    "template": {"metadata": {"labels": {"app": "x"}}, "spec": spec},
                },
            }),
        );
        stage.wait(20).await;
        let set = stage.get(&REPLICA_SETS, "x");
        let full = json!({
            "replicas": 3, "fullyLabeledReplicas": 3, "readyReplicas": 3, "availableReplicas": 3,
            "terminatingReplicas": 0, "observedGeneration": 1,
        });
        assert_eq!(set["status"], full);
        assert_eq!(stage.get(&PODS, "lone").controller().unwrap()["uid"], set["metadata"]["uid"]);
        assert_eq!(stage.api.list(&PODS).len(), 3);

        stage.api.change(&PODS, "lone", |pod| pod["metadata"]["labels"]["app"] = "y".into());
        stage.wait(20).await;
        assert!(stage.get(&PODS, "lone").controller().is_none());
        assert_eq!(stage.api.list(&PODS).len(), 4);

        stage.api.change(&REPLICA_SETS, "x", |set| set["spec"]["replicas"] = 0.into());
        stage.wait(20).await;
        assert_eq!(stage.api.list(&PODS).len(), 1);
        let empty = json!({"replicas": 0, "terminatingReplicas": 0, "observedGeneration": 1});
        assert_eq!(stage.get(&REPLICA_SETS, "x")["status"], empty);
    });
}

#[test]
fn a_replication_controller_keeps_its_pods() {
    play(CONTROLLERS, async |stage| {
        stage.api.create(
            &REPLICATION_CONTROLLERS,
            json!({
                "apiVersion": "v1", "kind": "ReplicationController", "metadata": {"name": "mysql"},
                "spec": {
                    "replicas": 2,
                    "minReadySeconds": 30,
                    "selector": {"app": "blog"},
                    "template": {
                        "metadata": {"labels": {"app": "blog"}},
                        "spec": {"containers": [{"name": "c", "image": "a"}]},
                    },
                },
            }),
        );
        stage.wait(20).await;
        assert_eq!(stage.get(&REPLICATION_CONTROLLERS, "mysql").int("/status/readyReplicas"), Some(2));
        assert_eq!(stage.get(&REPLICATION_CONTROLLERS, "mysql").int("/status/availableReplicas"), None);
        stage.wait(20).await;
        assert_eq!(stage.get(&REPLICATION_CONTROLLERS, "mysql").int("/status/availableReplicas"), Some(2));
        let gone = stage.api.list(&PODS)[0].clone();
        stage.api.delete(&PODS, gone.name(), &json!({}));
        stage.wait(40).await;
        let pods = stage.api.list(&PODS);
        assert!(pods.len() == 2 && pods.iter().all(|pod| pod.uid() != gone.uid()));
    });
}

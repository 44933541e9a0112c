use api_client::resource::{DEPLOYMENTS, PODS, REPLICA_SETS};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::stage::{Stage, play};

const CONTROLLERS: &[&str] = &["deployment-controller", "replicaset-controller"];

fn deployment(replicas: i64, spec: Value) -> Value {
    let mut deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {
            "replicas": replicas,
            "revisionHistoryLimit": 1,
            "progressDeadlineSeconds": 600,
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}},
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "1"}]}},
        },
    });
    for (field, value) in spec.as_object().unwrap() {
        deployment["spec"][field] = value.clone();
    }
    deployment
}

fn set_image(stage: &Stage, image: &str) {
    stage.api.change(&DEPLOYMENTS, "web", |web| {
        web["spec"]["template"]["spec"]["containers"][0]["image"] = image.into();
        web["metadata"]["generation"] = (web.int("/metadata/generation").unwrap() + 1).into();
    });
}

fn change(stage: &Stage, field: &str, value: Value) {
    stage.api.change(&DEPLOYMENTS, "web", |web| {
        web["spec"][field] = value;
        web["metadata"]["generation"] = (web.int("/metadata/generation").unwrap() + 1).into();
    });
}

/// Image and size of each ReplicaSet, by revision.
fn revisions(stage: &Stage) -> Vec<(i64, String, i64)> {
    let revision = |set: &Object| set.annotation("deployment.kubernetes.io/revision").unwrap().parse().unwrap();
    let image = |set: &Object| set.text("/spec/template/spec/containers/0/image").to_owned();
    let sets = stage.api.list(&REPLICA_SETS);
    let mut sets: Vec<_> =
        sets.iter().map(|set| (revision(set), image(set), set.int("/spec/replicas").unwrap())).collect();
    sets.sort();
    sets
}

fn progress(stage: &Stage) -> (String, String) {
    let web = stage.get(&DEPLOYMENTS, "web");
    let condition = web.condition("Progressing").expect("a condition");
    (condition.text("/status").to_owned(), condition.text("/reason").to_owned())
}

#[test]
fn a_deployment_rolls_out_and_back() {
    play(CONTROLLERS, async |stage| {
        stage.api.create(&DEPLOYMENTS, deployment(3, json!({})));
        stage.wait(30).await;
        let web = stage.get(&DEPLOYMENTS, "web");
        assert_eq!(web.annotation("deployment.kubernetes.io/revision"), Some("1"));
        assert_eq!(web["status"]["availableReplicas"], 3);
        assert_eq!(web["status"]["observedGeneration"], 1);
        assert_eq!(progress(stage), ("True".into(), "NewReplicaSetAvailable".into()));
        assert!(web.is_condition_true("Available"));

        set_image(stage, "2");
        for _ in 0..30 {
            stage.wait(1).await;
            let ready =
                stage.api.list(&PODS).iter().filter(|pod| pod.is_condition_true("Ready") && !pod.is_deleted()).count();
            assert!(ready >= 3, "a pod was missing");
        }
        assert_eq!(revisions(stage), [(1, "1".into(), 0), (2, "2".into(), 3)]);

        // After a rollback as by `kubectl rollout undo`, the old ReplicaSet is reused.
        set_image(stage, "1");
        stage.wait(30).await;
        assert_eq!(revisions(stage), [(2, "2".into(), 0), (3, "1".into(), 3)]);
        let sets = stage.api.list(&REPLICA_SETS);
        assert!(sets.iter().any(|set| set.annotation("deployment.kubernetes.io/revision-history") == Some("1")));

        // Only one old revision is kept.
        set_image(stage, "3");
        stage.wait(30).await;
        assert_eq!(revisions(stage), [(3, "1".into(), 0), (4, "3".into(), 3)]);
        assert_eq!(progress(stage), ("True".into(), "NewReplicaSetAvailable".into()));
    });
}

#[test]
fn a_paused_rollout_keeps_its_proportions() {
    play(CONTROLLERS, async |stage| {
        stage.api.create(&DEPLOYMENTS, deployment(4, json!({})));
        stage.wait(20).await;
        stage.api.change(&DEPLOYMENTS, "web", |web| {
            web["spec"]["template"]["metadata"]["annotations"] = json!({"fake/ready": "false"});
        });
        stage.wait(20).await;
        let sizes = |stage: &Stage| revisions(stage).into_iter().map(|(_, _, size)| size).collect::<Vec<_>>();
        assert_eq!(sizes(stage), [3, 2]);
        change(stage, "paused", true.into());
        stage.wait(5).await;
        assert_eq!(progress(stage), ("Unknown".into(), "DeploymentPaused".into()));
        change(stage, "replicas", 8.into());
        stage.wait(20).await;
        assert_eq!(sizes(stage), [6, 4]);
        change(stage, "paused", false.into());
        stage.wait(5).await;
        assert_eq!(progress(stage), ("Unknown".into(), "DeploymentResumed".into()));
    });
}

#[test]
fn a_stuck_rollout_exceeds_its_deadline() {
    play(CONTROLLERS, async |stage| {
        stage.api.create(&DEPLOYMENTS, deployment(4, json!({"progressDeadlineSeconds": 60})));
        stage.wait(20).await;
        let ready = |stage: &Stage, ready: &str| {
            stage.api.change(&DEPLOYMENTS, "web", |web| {
                web["spec"]["template"]["metadata"]["annotations"] = json!({"fake/ready": ready});
            });
        };
        ready(stage, "false");
        stage.wait(40).await;
        assert_eq!(progress(stage), ("True".into(), "ReplicaSetUpdated".into()));
        stage.wait(40).await;
        assert_eq!(progress(stage), ("False".into(), "ProgressDeadlineExceeded".into()));
        ready(stage, "true");
        stage.wait(60).await;
        assert_eq!(progress(stage), ("True".into(), "NewReplicaSetAvailable".into()));
    });
}

#[test]
fn recreating_waits_for_the_last_old_pod() {
    play(CONTROLLERS, async |stage| {
        let spec = json!({
            "strategy": {"type": "Recreate"},
            "template": {
                "metadata": {"labels": {"app": "web"}, "annotations": {"fake/stay": "yes"}},
                "spec": {"containers": [{"name": "c", "image": "1"}]},
            },
        });
        stage.api.create(&DEPLOYMENTS, deployment(2, spec));
        stage.wait(20).await;
        set_image(stage, "2");
        for _ in 0..40 {
            stage.wait(1).await;
            let pods = stage.api.list(&PODS);
            let has = |image: &str| pods.iter().any(|pod| pod.text("/spec/containers/0/image") == image);
            assert!(!(has("1") && has("2")), "old and new pods at once");
        }
        assert_eq!(revisions(stage), [(1, "1".into(), 0), (2, "2".into(), 2)]);
        assert_eq!(stage.get(&DEPLOYMENTS, "web")["status"]["availableReplicas"], 2);
    });
}

#[test]
fn an_old_revision_that_cannot_be_deleted_blocks_nothing() {
    play(CONTROLLERS, async |stage| {
        stage.api.refuse(|method, path, _| method == http::Method::DELETE && path.contains("/replicasets/"));
        stage.api.create(&DEPLOYMENTS, deployment(1, json!({"revisionHistoryLimit": 0})));
        stage.wait(10).await;
        set_image(stage, "2");
        stage.wait(30).await;
        change(stage, "paused", true.into());
        change(stage, "replicas", 3.into());
        stage.wait(20).await;
        assert_eq!(stage.get(&DEPLOYMENTS, "web")["status"]["availableReplicas"], 3);
        assert_eq!(stage.api.list(&REPLICA_SETS).len(), 2);
    });
}

//! The local-path provisioner: when a directory is removed, and when it must stay.

use api_client::resource::{EVENTS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, STORAGE_CLASSES};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::{
    stage::{Stage, play},
    volumes::{CONTROLLERS, claim},
};

const NAME: &str = "pvc-01234567-89ab-cdef-0123-456789abcdef";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

fn add_node(stage: &Stage) {
    stage.api.create(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
}

/// A released volume as an older version provisioned it, without the finalizer.
fn released(name: &str, path: &str) -> Object {
    let annotations = json!({"rudder.io/node": "n1", "pv.kubernetes.io/provisioned-by": "rudder.io/local-path"});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name, "annotations": annotations},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "hostPath": {"path": path}, "persistentVolumeReclaimPolicy": "Delete",
            "claimRef": {"namespace": "default", "name": "gone", "uid": "1"},
        },
    })
}

/// Returns the remover, which runs until the scene ends it.
async fn start_removal(stage: &mut Stage) -> Object {
    add_node(stage);
    stage.api.create(&PERSISTENT_VOLUMES, released(NAME, &format!("/volumes/{NAME}")));
    stage.wait(5).await;
    stage.api.list(&PODS).remove(0)
}

/// Returns the name of the volume that the claim `data` is bound to.
async fn provision(stage: &mut Stage) -> String {
    add_node(stage);
    stage.api.create(&STORAGE_CLASSES, controllers::local_path_class());
    let mut claim = claim("data", json!("local-path"));
    claim["metadata"]["annotations"][SELECTED_NODE] = "n1".into();
    stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim);
    stage.wait(5).await;
    stage.get(&PERSISTENT_VOLUME_CLAIMS, "data").text("/spec/volumeName").to_owned()
}

async fn finish_removal(stage: &mut Stage) {
    let pod = stage.api.list(&PODS).remove(0);
    stage.api.change(&PODS, pod.name(), |pod| pod["status"]["phase"] = "Succeeded".into());
    stage.wait(5).await;
    assert!(stage.api.list(&PERSISTENT_VOLUMES).is_empty() && stage.api.list(&PODS).is_empty());
}

fn retain(stage: &Stage, name: &str) {
    stage.api.change(&PERSISTENT_VOLUMES, name, |volume| {
        volume["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
    });
}

#[test]
fn data_that_cannot_be_removed_is_retried_after_a_minute() {
    play(CONTROLLERS, async |stage| {
        let first = start_removal(stage).await;
        assert_eq!(first["spec"]["priorityClassName"], "system-cluster-critical");
        stage.api.change(&PODS, first.name(), |pod| pod["status"] = json!({"phase": "Failed", "message": "busy"}));
        stage.wait(30).await;
        assert_eq!(stage.api.list(&PODS)[0].uid(), first.uid());
        assert!(stage.get(&PERSISTENT_VOLUMES, NAME).text("/status/message").ends_with("on node n1: busy"));
        stage.wait(60).await;
        assert_ne!(stage.api.list(&PODS)[0].uid(), first.uid());
        finish_removal(stage).await;
    });
}

#[test]
fn a_removal_can_be_cancelled() {
    let rescues: [fn(&Stage); 3] = [
        |stage| retain(stage, NAME),
        |stage| stage.api.change(&PERSISTENT_VOLUMES, NAME, |volume| volume["spec"]["claimRef"] = Value::Null),
        |stage| {
            let spec = json!({"local": {"path": format!("/volumes/{NAME}/db")}});
            stage.api.create(&PERSISTENT_VOLUMES, json!({"metadata": {"name": "rescue"}, "spec": spec}));
        },
    ];
    for rescue in rescues {
        play(CONTROLLERS, async |stage| {
            start_removal(stage).await;
            rescue(stage);
            stage.wait(100).await;
            assert!(stage.api.list(&PODS).is_empty());
            assert!(!stage.get(&PERSISTENT_VOLUMES, NAME).is_deleted());
        });
    }
}

#[test]
fn a_new_claim_waits_until_the_remover_has_stopped() {
    play(CONTROLLERS, async |stage| {
        let pod = start_removal(stage).await;
        // This simulates a kubelet that is slow to stop the remover.
        stage.api.change(&PODS, pod.name(), |pod| pod["metadata"]["finalizers"] = json!(["example.com/slow"]));
        stage.api.change(&PERSISTENT_VOLUMES, NAME, |volume| volume["spec"]["claimRef"] = Value::Null);
        let mut claim = claim("data", json!(""));
        claim["spec"]["volumeName"] = NAME.into();
        stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim);
        stage.wait(10).await;
        assert_eq!(stage.get(&PERSISTENT_VOLUME_CLAIMS, "data")["status"]["phase"], "Pending");
        stage.api.change(&PODS, pod.name(), |pod| pod["metadata"]["finalizers"] = json!([]));
        stage.wait(10).await;
        assert_eq!(stage.get(&PERSISTENT_VOLUME_CLAIMS, "data")["status"]["phase"], "Bound");
    });
}

#[test]
fn a_pending_remover_is_deleted_by_force_only_if_its_node_is_down() {
    for ready in ["True", "Unknown"] {
        play(CONTROLLERS, async |stage| {
            let pod = start_removal(stage).await;
            stage.api.change(&NODES, "n1", |node| {
                node["status"]["conditions"] = json!([{"type": "Ready", "status": ready}]);
            });
            stage.wait(5).await;
            stage.api.change(&PODS, pod.name(), |pod| {
                pod["metadata"]["annotations"]["fake/stay"] = "true".into();
                pod["status"] = json!({"phase": "Pending"});
            });
            // The kubelet reports Running after a second; until then the controller sees a Pending pod.
            stage.api.change(&PERSISTENT_VOLUMES, NAME, |volume| volume["spec"]["claimRef"] = Value::Null);
            stage.wait(5).await;
            let is_available = |stage: &Stage| stage.get(&PERSISTENT_VOLUMES, NAME)["status"]["phase"] == "Available";
            let is_down = ready != "True";
            assert_eq!((stage.api.list(&PODS).is_empty(), is_available(stage)), (is_down, is_down));
            stage.wait(20).await;
            assert!(is_available(stage));
            for event in stage.api.list(&EVENTS).iter().filter(|event| event["reason"] == "VolumeDeleteCancelled") {
                assert!(event.text("/message").ends_with("files may be missing"), "{event}");
            }
        });
    }
}

#[test]
fn retain_counts_before_the_cache_shows_it() {
    play(CONTROLLERS, async |stage| {
        let name = provision(stage).await;
        stage.api.delete(&NODES, "n1", &Value::Null);
        stage.api.delete(&PERSISTENT_VOLUME_CLAIMS, "data", &Value::Null);
        stage.wait(10).await;
        stage.api.set_lagging(&PERSISTENT_VOLUMES, true);
        retain(stage, &name);
        add_node(stage);
        stage.wait(10).await;
        assert!(stage.api.list(&PODS).is_empty());
        stage.api.set_lagging(&PERSISTENT_VOLUMES, false);
        stage.wait(10).await;
        assert!(stage.api.list(&PODS).is_empty());
    });
}

#[test]
fn a_volume_that_is_deleted_before_its_claim_loses_its_directory_too() {
    play(CONTROLLERS, async |stage| {
        let name = provision(stage).await;
        stage.api.delete(&PERSISTENT_VOLUMES, &name, &Value::Null);
        stage.wait(10).await;
        assert!(stage.api.list(&PODS).is_empty());
        stage.api.delete(&PERSISTENT_VOLUME_CLAIMS, "data", &Value::Null);
        stage.wait(10).await;
        finish_removal(stage).await;
    });
}

#[test]
fn a_volume_waits_for_its_node_until_the_user_gives_it_up() {
    for comes_back in [true, false] {
        play(CONTROLLERS, async |stage| {
            let name = provision(stage).await;
            stage.api.delete(&NODES, "n1", &Value::Null);
            stage.api.delete(&PERSISTENT_VOLUME_CLAIMS, "data", &Value::Null);
            stage.wait(600).await;
            assert!(stage.get(&PERSISTENT_VOLUMES, &name).text("/status/message").starts_with("waiting for node n1"));
            if comes_back {
                add_node(stage);
                stage.wait(5).await;
                finish_removal(stage).await;
            } else {
                stage.api.delete(&PERSISTENT_VOLUMES, &name, &Value::Null);
                stage.wait(5).await;
                assert!(stage.api.list(&PERSISTENT_VOLUMES).is_empty());
            }
        });
    }
}

#[test]
fn a_directory_that_was_not_provisioned_is_never_removed() {
    let mut moved = released(NAME, &format!("/backup/{NAME}"));
    moved["metadata"]["annotations"]["rudder.io/provisioned-path"] = format!("/volumes/{NAME}").into();
    for volume in [
        released("photos", "/srv/photos"),
        released("pvc-photos", "/srv/pvc-photos"),
        released(NAME, "/srv/photos"),
        moved,
    ] {
        play(CONTROLLERS, async |stage| {
            add_node(stage);
            stage.api.create(&PERSISTENT_VOLUMES, volume.clone());
            stage.wait(10).await;
            assert!(stage.api.list(&PODS).is_empty());
            assert_eq!(stage.get(&PERSISTENT_VOLUMES, volume.name())["status"]["phase"], "Failed");
        });
    }
}

#[test]
fn a_claim_whose_node_is_gone_returns_to_the_scheduler() {
    play(CONTROLLERS, async |stage| {
        stage.api.create(&STORAGE_CLASSES, controllers::local_path_class());
        let mut claim = claim("data", json!("local-path"));
        claim["metadata"]["annotations"][SELECTED_NODE] = "gone".into();
        stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim);
        stage.wait(5).await;
        assert_eq!(stage.get(&PERSISTENT_VOLUME_CLAIMS, "data").annotation(SELECTED_NODE), None);
    });
}

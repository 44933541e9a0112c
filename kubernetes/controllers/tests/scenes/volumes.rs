use api_client::resource::{
    NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, STORAGE_CLASSES, VOLUME_ATTRIBUTES_CLASSES,
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::stage::{Stage, play};

pub const CONTROLLERS: &[&str] = &[
    "persistentvolume-binder-controller",
    "persistentvolumeclaim-protection-controller",
    "persistentvolume-protection-controller",
];

pub fn claim(name: &str, class: Value) -> Object {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": class,
            "resources": {"requests": {"storage": "1Gi"}},
        },
    })
}

#[test]
fn a_claim_binds_a_matching_volume_and_releases_it() {
    play(CONTROLLERS, async |stage| {
        for (name, size) in [("large", "9Gi"), ("small", "2Gi")] {
            stage.api.create(
                &PERSISTENT_VOLUMES,
                json!({
                    "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
                    "spec": {
                        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": size}, "storageClassName": "manual",
                        "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": "/x"},
                    },
                }),
            );
        }
        stage.wait(5).await;
        stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim("data", json!("manual")));
        stage.wait(5).await;
        let claim = stage.get(&PERSISTENT_VOLUME_CLAIMS, "data");
        assert_eq!((&claim["spec"]["volumeName"], &claim["status"]["phase"]), (&json!("small"), &json!("Bound")));
        assert_eq!(claim["status"]["capacity"], json!({"storage": "2Gi"}));
        let volume = stage.get(&PERSISTENT_VOLUMES, "small");
        assert_eq!(
            (&volume["spec"]["claimRef"]["name"], &volume["status"]["phase"]),
            (&json!("data"), &json!("Bound"))
        );

        stage.api.delete(&PERSISTENT_VOLUME_CLAIMS, "data", &Value::Null);
        stage.wait(10).await;
        assert!(stage.api.list(&PERSISTENT_VOLUME_CLAIMS).is_empty());
        assert_eq!(stage.get(&PERSISTENT_VOLUMES, "small")["status"]["phase"], "Released");
        assert_eq!(stage.get(&PERSISTENT_VOLUMES, "large")["status"]["phase"], "Available");
    });
}

#[test]
fn a_local_volume_is_provisioned_on_the_selected_node() {
    play(CONTROLLERS, async |stage| {
        let mut class = controllers::local_path_class();
        class["reclaimPolicy"] = "Retain".into();
        stage.api.create(&STORAGE_CLASSES, class);
        stage.api.create(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
        stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim("data", Value::Null));
        stage.wait(5).await;
        let waiting = stage.get(&PERSISTENT_VOLUME_CLAIMS, "data");
        assert_eq!(waiting["spec"]["storageClassName"], "local-path");
        assert_eq!(waiting["status"]["phase"], "Pending");

        stage.api.change(&PERSISTENT_VOLUME_CLAIMS, "data", |claim| {
            claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"] = "n1".into();
        });
        stage.wait(5).await;
        let claim = stage.get(&PERSISTENT_VOLUME_CLAIMS, "data");
        assert_eq!(claim["status"]["phase"], "Bound");
        let volume = stage.get(&PERSISTENT_VOLUMES, claim.text("/spec/volumeName"));
        assert_eq!(volume.text("/spec/hostPath/path"), format!("/var/lib/rudder/volumes/{}", volume.name()));

        // The claim is protected while a pod uses it.
        let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]);
        let spec = json!({"nodeName": "n1", "volumes": volumes, "containers": [{"name": "c", "image": "a"}]});
        stage.api.create(&PODS, json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec}));
        stage.wait(5).await;
        stage.api.delete(&PERSISTENT_VOLUME_CLAIMS, "data", &Value::Null);
        stage.wait(5).await;
        assert!(stage.get(&PERSISTENT_VOLUME_CLAIMS, "data").is_deleted());
        stage.api.delete(&PODS, "p", &Value::Null);
        stage.wait(5).await;
        assert!(stage.api.list(&PERSISTENT_VOLUME_CLAIMS).is_empty());
        assert_eq!(stage.api.list(&PERSISTENT_VOLUMES)[0]["status"]["phase"], "Released");
    });
}

fn has_event(stage: &Stage, reason: &str) -> bool {
    stage.api.list(&api_client::resource::EVENTS).iter().any(|event| event["reason"] == reason)
}

#[test]
fn a_stopped_pod_does_not_protect_its_ephemeral_claim() {
    play(CONTROLLERS, async |stage| {
        let spec =
            json!({"nodeName": "n1", "volumes": [{"name": "v", "ephemeral": {}}], "containers": [{"name": "c"}]});
        let metadata = json!({"name": "p", "finalizers": ["foregroundDeletion"]});
        stage.api.create(&PODS, json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
        let mut claim = claim("p-v", json!(""));
        claim["metadata"]["ownerReferences"] = json!([PODS.owner_reference(&stage.get(&PODS, "p"), true)]);
        stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim);
        stage.wait(5).await;
        stage.api.delete(&PERSISTENT_VOLUME_CLAIMS, "p-v", &Value::Null);
        stage.wait(5).await;
        assert!(stage.get(&PERSISTENT_VOLUME_CLAIMS, "p-v").is_deleted());
        stage.api.delete(&PODS, "p", &Value::Null);
        stage.wait(5).await;
        assert!(stage.api.list(&PERSISTENT_VOLUME_CLAIMS).is_empty());
    });
}

#[test]
fn an_attributes_class_is_protected_while_it_is_referenced() {
    play(&["volumeattributesclass-protection-controller", "persistentvolume-binder-controller"], async |stage| {
        for name in ["fast", "unused"] {
            stage.api.create(&VOLUME_ATTRIBUTES_CLASSES, json!({"metadata": {"name": name}}));
        }
        let mut claim = claim("data", json!(""));
        claim["spec"]["volumeAttributesClassName"] = "fast".into();
        stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim);
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "volumeAttributesClassName": "fast",
        });
        stage.api.create(&PERSISTENT_VOLUMES, json!({"metadata": {"name": "v"}, "spec": spec}));
        stage.wait(5).await;
        assert_eq!(stage.get(&PERSISTENT_VOLUME_CLAIMS, "data")["status"]["currentVolumeAttributesClassName"], "fast");
        for name in ["fast", "unused"] {
            stage.api.delete(&VOLUME_ATTRIBUTES_CLASSES, name, &Value::Null);
        }
        for (resource, name) in [(PERSISTENT_VOLUME_CLAIMS, "data"), (PERSISTENT_VOLUMES, "v")] {
            stage.wait(5).await;
            let left = stage.api.list(&VOLUME_ATTRIBUTES_CLASSES);
            assert_eq!(left.iter().map(|class| class.name()).collect::<Vec<_>>(), ["fast"]);
            stage.api.delete(&resource, name, &Value::Null);
        }
        stage.wait(5).await;
        assert!(stage.api.list(&VOLUME_ATTRIBUTES_CLASSES).is_empty());
    });
}

#[test]
fn an_unsupported_reclaim_policy_fails_the_volume() {
    play(CONTROLLERS, async |stage| {
        let cases = [
            ("a", "Recycle", "nfs", "Failed"),
            ("b", "Delete", "hostPath", "Failed"),
            ("c", "Delete", "csi", "Released"),
        ];
        for (name, policy, source, _) in cases {
            let claim = json!({"namespace": "default", "name": "gone", "uid": "1"});
            let spec = json!({source: {}, "persistentVolumeReclaimPolicy": policy, "claimRef": claim});
            stage.api.create(&PERSISTENT_VOLUMES, json!({"metadata": {"name": name}, "spec": spec}));
        }
        stage.wait(5).await;
        for (name, _, _, phase) in cases {
            let volume = stage.get(&PERSISTENT_VOLUMES, name);
            assert_eq!(volume["status"]["phase"], phase);
            assert_eq!(volume.text("/status/message").contains("the data is kept"), phase == "Failed");
        }
    });
}

#[test]
fn a_claim_is_expanded_or_gets_a_warning() {
    let is_told = std::cell::Cell::new(false);
    play(&["persistentvolume-expander-controller"], async |stage| {
        for (name, provisioner) in [("shared", "example.com/nfs"), ("local", "rudder.io/local-path")] {
            let mut claim = claim(name, json!("any"));
            claim["spec"]["volumeName"] = name.into();
            claim["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Mi"}});
            stage.api.create(&PERSISTENT_VOLUME_CLAIMS, claim);
            let claim = json!({"uid": stage.get(&PERSISTENT_VOLUME_CLAIMS, name).uid()});
            let metadata = json!({"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": provisioner}});
            let spec = json!({"claimRef": claim, "capacity": {"storage": "1Mi"}});
            stage.api.create(&PERSISTENT_VOLUMES, json!({"metadata": metadata, "spec": spec}));
        }
        stage.wait(5).await;
        for (name, size) in [("shared", "1Mi"), ("local", "1Gi")] {
            assert_eq!(stage.get(&PERSISTENT_VOLUME_CLAIMS, name)["status"]["capacity"]["storage"], size);
            assert_eq!(stage.get(&PERSISTENT_VOLUMES, name)["spec"]["capacity"]["storage"], size);
        }
        // Only the run without a controller restart records events.
        is_told.set(is_told.get() || has_event(stage, "ExternalExpanding"));
    });
    assert!(is_told.get());
}

//! A rolling upgrade, one machine at a time, the growth of the upgraded cluster to three servers, and the way back.

pub mod skew;
#[cfg(feature = "embedded-store")]
pub mod volumes;

use std::{env, path::PathBuf};

use api_client::{Client, Patch, Resource, Selection};
use api_types::{
    apps::StatefulSet,
    autoscaling::HorizontalPodAutoscaler,
    certificates::ClusterTrustBundle,
    core::{ConfigMap, PodTemplate, Secret, Service},
    rbac::ClusterRole,
    resource::DeviceTaintRule,
    storage::StorageClass,
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, until};

use crate::{
    PROGRAM,
    clock::{self, an_hour_passes},
    guide::Guide,
    traffic::load::{self, Load},
};

/// Names the `rudder` of the release to start from.
pub const PREVIOUS_VARIABLE: &str = "RUDDER_TEST_PREVIOUS";
/// Names the `rudder` to upgrade to.
const NEXT_VARIABLE: &str = "RUDDER_TEST_NEXT";

fn program(variable: &str) -> PathBuf {
    env::var_os(variable).map_or_else(|| PathBuf::from(PROGRAM), PathBuf::from)
}

pub async fn a_cluster_is_upgraded_and_grows_with_its_pods_running(lab: Lab) {
    let [first, worker, second, third] = lab.machines();
    let previous = program(PREVIOUS_VARIABLE);
    let next = program(NEXT_VARIABLE);
    clock::install(&second, &next);
    clock::install(&third, &next);
    // A new cluster of this build shows what an upgraded one must have.
    second.start("").await;
    let expected = built_in_objects(&second.client()).await;
    second.wipe();

    first.set_program(&previous);
    worker.set_program(&previous);
    first.start("").await;
    worker.join_worker(&first, "").await;
    let client = first.client();
    let secret = json!({"metadata": {"name": "old", "namespace": "default"}, "data": {"key": "dmFsdWU="}});
    let secret = client.create(&Resource::of::<Secret>(), &secret).await.unwrap();
    load::serve(&client, &worker).await;
    let loads = [Load::start_without_dns(&client, &first).await, Load::start_without_dns(&client, &worker).await];
    let containers = [first.containers(), worker.containers()];
    let nothing_was_disturbed = async |when: &str| {
        for load in &loads {
            load.goes_on(when).await;
        }
        assert_eq!([first.containers(), worker.containers()], containers, "{when}");
    };

    for machine in [&first, &worker] {
        clock::install(machine, &next);
        machine.restart().await;
        nothing_was_disturbed(&format!("after the upgrade of {}", machine.name())).await;
    }
    worker.must("grep -q 'BEGIN EC PRIVATE KEY' /var/lib/rudder/pki/kubelet-client-current.pem");
    let found = built_in_objects(&first.client()).await;
    let missing: Vec<&String> = expected.iter().filter(|entry| !found.contains(entry)).collect();
    assert!(missing.is_empty(), "{missing:#?}");

    second.join_server(&first, "").await;
    third.join_server(&first, "").await;
    nothing_was_disturbed("after the cluster has grown").await;
    let has_the_secret = async || {
        assert_eq!(third.client().get(&Resource::of::<Secret>(), "default", "old").await.unwrap(), secret);
        assert!(first.must("rudder history secret/old").contains(secret.text("/metadata/resourceVersion")));
    };
    has_the_secret().await;
    resolves_names(&loads[1], &worker).await;

    let mut guide = Guide::open("undo-upgrade.md", &[]);
    guide.package = Some(previous);
    guide.step(1, &first).await;
    guide.step(2, &worker).await;
    an_hour_passes().await;
    for server in [&first, &second, &third] {
        guide.step(3, server).await;
        nothing_was_disturbed(&format!("after the downgrade of {}", server.name())).await;
    }
    guide.step(4, &first).await;
    has_the_secret().await;
}

pub async fn old_servers_keep_what_an_upgraded_one_has_stored(lab: Lab) {
    let [first, second, third, worker] = lab.machines();
    let previous = program(PREVIOUS_VARIABLE);
    let next = program(NEXT_VARIABLE);
    let machines = [&first, &second, &third, &worker];
    for machine in machines {
        machine.set_program(&previous);
    }
    first.start("").await;
    second.join_server(&first, "").await;
    third.join_server(&first, "").await;
    worker.join_worker(&first, "").await;
    let client = first.client();
    load::serve(&client, &worker).await;
    let loads = [Load::start(&client, &first).await, Load::start(&client, &worker).await];
    let containers = machines.map(|machine| machine.containers());
    let install = async |machine: &Machine, program: &PathBuf| {
        machine.set_program(program);
        machine.restart().await;
        let when = format!("after {} has got {}", machine.name(), program.display());
        for load in &loads {
            load.goes_on(&when).await;
        }
        assert_eq!(machines.map(|machine| machine.containers()), containers, "{when}");
    };

    install(&first, &next).await;
    let stored = create_objects_of_the_newest_api(&first.client()).await;
    let are_unchanged = async |when: &str| {
        for (resource, object, path) in &stored {
            let found = first.client().get(resource, object.namespace(), object.name()).await.unwrap();
            assert_eq!(found.pointer(path), object.pointer(path), "{} {when}", object["kind"]);
        }
    };
    let label = Patch::Merge(json!({"metadata": {"labels": {"edited": "yes"}}}));
    // The cluster-scoped ones are of new resources, which an old server does not serve.
    for (resource, object, _) in stored.iter().filter(|(_, object, _)| !object.namespace().is_empty()) {
        second.client().patch(resource, object.namespace(), object.name(), &label).await.unwrap();
    }
    are_unchanged("after an edit through an old server").await;
    for machine in [&second, &third, &worker] {
        install(machine, &next).await;
    }
    are_unchanged("after the upgrade").await;

    for machine in [&worker, &third, &second, &first] {
        install(machine, &previous).await;
    }
    install(&first, &next).await;
    are_unchanged("after the way back").await;
}

/// Creates objects whose kinds or fields Kubernetes 1.37 has turned on. Returns each with the path of what is new in it.
async fn create_objects_of_the_newest_api(client: &Client) -> Vec<(Resource, Object, &'static str)> {
    let root = client.get(&Resource::of::<ConfigMap>(), "default", "kube-root-ca.crt").await.unwrap();
    let metadata = json!({"name": "new", "namespace": "default"});
    let labels = json!({"app": "new"});
    let containers = json!([{"name": "c", "image": "i"}]);
    let bundle = json!({"metadata": {"name": "new"}, "spec": {"trustBundle": root["data"]["ca.crt"]}});
    let taint = json!({"key": "example.com/repair", "effect": "NoSchedule"});
    let rule =
        json!({"metadata": {"name": "new"}, "spec": {"deviceSelector": {"driver": "example.com"}, "taint": taint}});
    let sources = json!([
        {"clusterTrustBundle": {"name": "new", "path": "ca.pem"}},
        {"podCertificate": {"signerName": "example.com/pods", "keyType": "ED25519", "credentialBundlePath": "own.pem"}},
    ]);
    let volumes = json!([{"name": "tls", "projected": {"sources": sources}}]);
    let template = json!({"metadata": metadata, "template": {"spec": {"containers": containers, "volumes": volumes}}});
    let set = json!({"metadata": metadata, "spec": {
        "replicas": 0, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 3}},
    }});
    let autoscaler = json!({"metadata": metadata, "spec": {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "new"},
        "minReplicas": 0, "maxReplicas": 2,
        "metrics": [{"type": "External", "external": {"metric": {"name": "jobs"}, "target": {"type": "Value", "value": "1"}}}],
    }});
    let wanted = [
        (Resource::of::<ClusterTrustBundle>(), bundle, "/spec/trustBundle"),
        (Resource::of::<DeviceTaintRule>(), rule, "/spec/taint"),
        (Resource::of::<PodTemplate>(), template, "/template/spec/volumes/0/projected/sources"),
        (Resource::of::<StatefulSet>(), set, "/spec/updateStrategy/rollingUpdate/maxUnavailable"),
        (Resource::of::<HorizontalPodAutoscaler>(), autoscaler, "/spec/minReplicas"),
    ];
    let mut stored = Vec::new();
    for (resource, object, path) in wanted {
        let created = client.create(&resource, &object).await.unwrap();
        assert!(created.pointer(path).is_some(), "{created}");
        stored.push((resource, created, path));
    }
    stored
}

async fn resolves_names(load: &Load, node: &Machine) {
    let lookup = "nslookup -type=a web.default.svc.cluster.local";
    until(&format!("a pod on {} resolves names", node.name()), async || load.run(lookup).0).await;
}

/// One line for each add-on object, and for each permission of each ClusterRole.
async fn built_in_objects(client: &Client) -> Vec<String> {
    let list = async |resource: Resource| client.list(&resource, &Selection::all()).await.unwrap().items;
    let mut lines = Vec::new();
    for object in [list(Resource::of::<Service>()).await, list(Resource::of::<StorageClass>()).await].concat() {
        lines.push(object.name().to_owned());
    }
    for role in list(Resource::of::<ClusterRole>()).await {
        for rule in role.items("/rules") {
            let groups = rule.items("/apiGroups");
            let urls = rule.items("/nonResourceURLs");
            let resources = |group: &Object| -> Vec<String> {
                rule.items("/resources").iter().map(|resource| format!("{group} {resource}")).collect()
            };
            for target in groups.iter().flat_map(resources).chain(urls.iter().map(Object::to_string)) {
                lines.extend(rule.items("/verbs").iter().map(|verb| format!("{} {verb} {target}", role.name())));
            }
        }
    }
    lines
}

//! A rolling upgrade, one machine at a time, the growth of the upgraded cluster to three servers, and the way back.

use std::{env, path::PathBuf};

use api_client::{Client, Resource, Selection};
use api_types::{
    core::{Secret, Service},
    rbac::ClusterRole,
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

pub async fn a_cluster_is_upgraded_and_grows_with_its_pods_running(lab: Lab) {
    let [first, worker, second, third] = lab.machines();
    let program = |variable: &str| env::var_os(variable).map_or_else(|| PathBuf::from(PROGRAM), PathBuf::from);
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
    // The DNS of the first release stops with its process.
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

//! The data directory and the backups that each earlier release wrote still open.
//!
//! `COMMIT.tar.gz` is what [`record`] left of a cluster of that release. Its keys are test keys, which protect nothing.

mod record;

use std::{collections::BTreeMap, env, fs, path::Path};

use api_client::resource::{CONFIG_MAPS, PODS};
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, until, workloads::pod};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/servers/releases");
/// Names the archive to write first. `script/release record` sets it.
const RECORD_VARIABLE: &str = "RUDDER_TEST_RECORD";
const NODE: &str = "recorded";
/// In the archive beside the data directory: the objects as that release served them, by their paths in the API.
const OBJECTS: &str = "objects.json";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const VOLUME_DATA: &str = "written before the upgrade";
const PASSWORD: &str = "open sesame";

pub async fn data_and_backups_of_earlier_releases_open(lab: Lab) {
    // The machine that records has another name and address than this one.
    let server = lab.machine();
    if let Ok(name) = env::var(RECORD_VARIABLE) {
        record::record(&lab.machine(), &format!("{DIRECTORY}/{name}.tar.gz")).await;
    }
    let files = fs::read_dir(DIRECTORY).unwrap().map(|entry| entry.unwrap().path());
    let archives: Vec<_> = files.filter(|path| path.extension().is_some_and(|extension| extension == "gz")).collect();
    assert!(!archives.is_empty(), "{DIRECTORY} has no archive");
    for archive in archives {
        unpack(&server, &archive);
        server.must("cp -a /var/lib/recorded/rudder/. /var/lib/rudder");
        server.must("test ! -e /var/lib/rudder/machine.json || rudder adopt --yes");
        server.start("").await;
        has_everything(&server).await;
        server.wipe();

        unpack(&server, &archive);
        server.must("rudder backup verify --from /var/lib/recorded/rudder/backups");
        server.must("rudder restore --from /var/lib/recorded/rudder/backups");
        // The contents of volumes are not in a backup.
        server.must("cp -a /var/lib/recorded/rudder/volumes /var/lib/rudder");
        server.start(&format!("--node-name {NODE}")).await;
        has_everything(&server).await;
        server.wipe();
    }
}

fn unpack(server: &Machine, archive: &Path) {
    server.must(&format!("mkdir /var/lib/recorded; tar -C /var/lib/recorded -xzf '{}'", archive.display()));
}

async fn has_everything(server: &Machine) {
    let client = server.client();
    let recorded = fs::read(server.path(&format!("/var/lib/recorded/{OBJECTS}"))).unwrap();
    let recorded: BTreeMap<String, Object> = serde_json::from_slice(&recorded).unwrap();
    assert!(recorded.len() > 10, "{recorded:#?}");
    for (path, expected) in &recorded {
        let found = client.ask(Method::GET, path, None).await.unwrap_or_else(|error| panic!("{path}: {error}"));
        assert!(includes(&found, expected), "{path} was {expected:#}\nand is {found:#}");
    }
    assert!(client.get(&CONFIG_MAPS, "default", "deleted").await.is_err_and(|error| error.is_not_found()));
    server.must("cmp /var/lib/recorded/rudder/pki/ca.key /var/lib/rudder/pki/ca.key");

    let invalid =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "new"}, "spec": {"size": -1}});
    let refusal = client.ask(Method::POST, WIDGETS, Some(&invalid)).await.unwrap_err();
    assert!(refusal.to_string().contains("the size is negative"), "{refusal}");

    client.create(&PODS, &pod_with_volumes("reader")).await.unwrap();
    wait_for_pod(server, "reader").await;
    let read = server.exec("reader", "cat /claim/file /secret/password");
    assert_eq!(read, (true, format!("{VOLUME_DATA}\n{PASSWORD}")));
}

/// Whether `found` has every field of `expected`. A later release may add defaults and annotations.
fn includes(found: &Object, expected: &Object) -> bool {
    match (found, expected) {
        (Object::Object(found), Object::Object(expected)) => {
            expected.iter().all(|(key, expected)| found.get(key).is_some_and(|found| includes(found, expected)))
        }
        (Object::Array(found), Object::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(one, other)| includes(one, other))
        }
        _ => found == expected,
    }
}

fn pod_with_volumes(name: &str) -> Object {
    let mut pod = pod(name, "exec sleep 1000");
    pod["spec"]["volumes"] = json!([
        {"name": "claim", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "secret", "secret": {"secretName": "login"}},
    ]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "claim", "mountPath": "/claim"}, {"name": "secret", "mountPath": "/secret"}]);
    pod
}

async fn wait_for_pod(server: &Machine, name: &str) {
    let client = server.client();
    until(&format!("the pod {name} is Ready"), async || {
        client.get(&PODS, "default", name).await.is_ok_and(|pod| pod.is_condition_true("Ready"))
    })
    .await;
}

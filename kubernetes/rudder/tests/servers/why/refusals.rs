//! What Rudder's components refuse or keep retrying is reported, until it is cured.

use api_client::{
    Client, DeleteOptions, Patch,
    resource::{CONFIG_MAPS, DEPLOYMENTS, INGRESSES, NODES, PODS},
};
use serde_json::json;
use testkit::{Machine, image, until, workloads::pod};

use super::expect;

const IMPORTED: &str = "localhost:5000/imported:latest";
const MANIFEST: &str = "/etc/rudder/manifests/shop.yaml";

pub fn import_an_image(server: &Machine) {
    server.write("/run/app.tar", image::busybox_archive(&[IMPORTED]).unwrap());
    server.refused("true | rudder image import -", "it is empty");
    server.refused("head -c 5000 /run/app.tar | rudder image import -", "is not imported");
    assert!(server.must("gzip -1 </run/app.tar | rudder image import -").contains(IMPORTED));
    assert!(server.must("rudder image import /run/app.tar").contains(IMPORTED));
}

pub async fn each_goes_with_its_cure(server: &Machine, client: &Client) {
    expect(server, "rudder why pod/imported", 1, &["The node has the image", "imagePullPolicy: IfNotPresent"]).await;
    let mut cured = pod("cured", "sleep 9999");
    cured["spec"]["containers"][0]["image"] = IMPORTED.into();
    cured["spec"]["containers"][0]["imagePullPolicy"] = "IfNotPresent".into();
    client.create(&PODS, &cured).await.unwrap();

    let rule = json!({"host": "b.test", "http": {"paths": [
        {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}},
    ]}});
    for (resource, namespace, name, patch) in [
        (INGRESSES, "default", "alias", json!({"spec": {"rules": [rule]}})),
        (CONFIG_MAPS, "kube-system", "rudder-dns", json!({"data": {"hosts": "192.0.2.1 nas"}})),
        (DEPLOYMENTS, "default", "parked", json!({"spec": {"replicas": 1}})),
    ] {
        client.patch(&resource, namespace, name, &Patch::Merge(patch)).await.unwrap();
    }

    let map = "{apiVersion: v1, kind: ConfigMap, metadata: {name: shop}, dta: {}}";
    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: shop}, stringData: {a: [s3cr3t-value]}}";
    server.write(MANIFEST, format!("{map}\n---\n{secret}"));
    server.write("/var/lib/rudder/images/broken.tar", "not an archive");
    for (name, spec) in [("greedy", json!({"podCIDR": "10.244.0.0/16"})), ("late", json!({}))] {
        client.create(&NODES, &json!({"metadata": {"name": name}, "spec": spec})).await.unwrap();
    }
    let parts = ["shop.yaml:1: ConfigMap", ".dta", "shop.yaml:3: Secret", "late gets no pod range", "broken.tar"];
    expect(server, "rudder status", 4, &parts).await;
    server.write(MANIFEST, map.replace("dta", "data"));
    server.must("rm /var/lib/rudder/images/broken.tar");
    client.delete(&NODES, "", "greedy", &DeleteOptions::default()).await.unwrap();
    until("status has none of them", async || {
        let printed = expect(server, "rudder status", 3, &["in the cluster's objects"]).await;
        parts.iter().all(|part| !printed.contains(part))
    })
    .await;
    client.delete(&NODES, "", "late", &DeleteOptions::default()).await.unwrap();

    for object in ["pod/cured", "ing/alias", "-n kube-system cm/rudder-dns", "httproute/parked"] {
        let printed = expect(server, &format!("rudder why {object}"), 0, &["no problem found"]).await;
        assert!(!printed.contains("Invalid"), "{printed}");
    }
}

//! Rotation and reset with `--etcd-servers`.

use testkit::{Lab, until};

use super::{assert_readable, create_secret};

const KEYS: &str = "cd /var/lib/rudder/pki; cat ca.key encryption.json | sha256sum";

pub async fn keys_of_an_external_store_reach_only_its_servers_and_outlive_a_reset(lab: Lab) {
    let [a, b] = lab.machines();
    let url = format!("http://{}:2379", a.address());
    a.install("etcd", &launch::etcd());
    let flags = format!("--data-dir /run/etcd --listen-client-urls {url} --advertise-client-urls {url}");
    let store = a.background("etcd", &format!("exec etcd {flags}"));
    until("the store is ready", async || store.log().contains("ready to serve")).await;
    let external = format!("--etcd-servers {url}");
    a.start(&external).await;
    create_secret(&a.client(), "first").await.unwrap();

    // A start needs no write, not even with a changed record.
    let etcd = client::Client::with_options(vec![url.clone()], client::Options::default()).unwrap();
    let member = etcd.status(&url).await.unwrap().header.unwrap().member_id;
    let alarm = async |action: &str| {
        let body = serde_json::json!({"action": action, "memberID": member.to_string(), "alarm": "NOSPACE"});
        let gateway = api_client::Client::connect(&url, &api_client::Trust::default(), None).unwrap();
        gateway.ask(http::Method::POST, "/v3/maintenance/alarm", Some(&body)).await.unwrap();
    };
    a.stop().await;
    alarm("ACTIVATE").await;
    a.spawn(&format!("{external} --tls-san full.test"));
    until("the server answers from the full store", async || {
        assert!(a.is_running(), "{}", a.log());
        a.client().get(&api_client::resource::NODES, "", a.name()).await.is_ok()
    })
    .await;
    assert!(a.log().contains("the store is full"));
    assert_readable(&a.client(), "first").await;
    alarm("DEACTIVATE").await;
    a.ready().await;

    // A server joins in the middle of a rotation.
    a.must("rudder rotate authority --keep-old");
    b.join_server(&a, &external).await;
    b.must("rudder rotate authority");
    assert_eq!(a.must(KEYS), b.must(KEYS));
    assert_readable(&b.client(), "first").await;

    // A removed server is not waited for and gets no new key, although its Node still exists.
    b.stop().await;
    a.must("rudder member remove m2; rudder rotate encryption-key");
    b.refused(&format!("timeout 100 rudder {external}"), "removed from the cluster");
    assert_ne!(a.must(KEYS), b.must(KEYS));

    // A machine of another cluster keeps its own keys, even under the name of a server.
    b.must("cd /var/lib/rudder; rm server.json sealing.key; rudder replace-authority --yes");
    b.must("cd /var/lib/rudder; rm authority-replaced pki/rotation.json");
    let foreign = b.must(KEYS);
    b.refused(&format!("timeout 100 rudder {external} --node-name m1"), "another certificate authority");
    assert_eq!(b.must(KEYS), foreign);

    a.stop().await;
    a.must("mkdir -p /var/lib/rudder/store/lost+found");
    assert!(a.must("rudder reset --yes").contains("kept /var/lib/rudder/pki/encryption.json"));
    a.must("rm -r /var/lib/rudder/store; rudder reset --yes");
    a.refused(&format!("timeout 100 rudder {external}"), "rudder replace-authority");
    a.must("rudder replace-authority --yes");
    a.start(&external).await;
    assert_readable(&a.client(), "first").await;
}

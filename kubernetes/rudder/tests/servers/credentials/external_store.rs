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

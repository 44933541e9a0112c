//! A server starts under conditions that only a running cluster could repair, or that pass.

use std::fs;

use api_client::{DeleteOptions, resource::CONFIG_MAPS};
use http::Method;
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Lab, eventually, until};

use crate::doctor::SHIFTED;

const CONFIG: &str = "
cluster-domain: own.test
disable: [metrics]
apiserver-arg: {encryption-provider-config: /etc/rudder/encryption.yaml}
";
const ENCRYPTION: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets, configmaps]
  providers: [{aescbc: {keys: [{name: one, secret: MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=}]}}]
";
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

pub async fn a_server_starts_without_cluster_info_free_space_or_a_right_clock(lab: Lab) {
    let server = lab.machine();
    server.must("mount -t tmpfs -o size=500m,mode=755 tmpfs /var/lib/rudder");
    server.write("/etc/rudder/config.yaml", CONFIG);
    server.write("/etc/rudder/encryption.yaml", ENCRYPTION);
    server.spawn_with(r#"sh -c 'umask 077; exec "$@"' sh"#, "");
    server.ready().await;
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    assert!(status.contains("Umask:\t0022"), "{status}");
    until("the server has its reserve and its copy of the list", async || {
        server.run("cd /var/lib/rudder; test -s disk-reserve; test -s disabled-parts").0
    })
    .await;

    // The settings are the cluster's from now on. This start has to decrypt them.
    server.stop().await;
    server.write("/etc/rudder/config.yaml", CONFIG.lines().last().unwrap());
    let authority = server.must("cat /var/lib/rudder/pki/ca.crt");
    server.spawn_with(&format!("{SHIFTED}=+6y"), "");
    until("admin.conf has the renewed authority", async || {
        assert!(server.is_running());
        let config = fs::read_to_string(server.path(testkit::ADMIN_CONF)).unwrap();
        let trusted = ::credentials::kubeconfig::authority(&::credentials::kubeconfig::parse(&config).unwrap());
        trusted.unwrap().trim() != authority
    })
    .await;
    assert!(!server.log().contains("using the settings of the last start"));

    // This admin.conf has to work with the right clock too.
    let client = server.client();
    let cluster_info = async || client.get(&CONFIG_MAPS, "kube-public", "cluster-info").await.ok();
    let first = cluster_info().await.unwrap();

    // A webhook without a server keeps cluster-info from being created again.
    let webhook = json!({"metadata": {"name": "dead"}, "webhooks": [{
        "name": "dead.example.org", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"url": "https://127.0.0.1:1"},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-public"}},
    }], "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"});
    client.ask(Method::POST, WEBHOOKS, Some(&webhook)).await.unwrap();
    let trial = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "trial"}});
    until("the webhook is in effect", async || {
        let created = client.ask(Method::POST, "/api/v1/namespaces/kube-public/configmaps?dryRun=All", Some(&trial));
        created.await.is_err_and(|error| error.to_string().contains("dead.example.org"))
    })
    .await;
    client.delete(&CONFIG_MAPS, "kube-public", "cluster-info", &DeleteOptions::default()).await.unwrap();

    server.stop().await;
    server
        .must("cd /var/lib/rudder; mount -o remount,size=$(df -k --output=used . | tail -1 | xargs)k /var/lib/rudder");
    server.refused("dd if=/dev/zero of=/var/lib/rudder/filler bs=64k count=1", "No space left");
    server.spawn("");
    until("the server has started without cluster-info", async || {
        assert!(server.is_running());
        server.log().contains("cluster-info is not available") || server.says_ready()
    })
    .await;
    until("the webhook is deleted", async || {
        client.ask(Method::DELETE, &format!("{WEBHOOKS}/dead"), None).await.is_ok()
    })
    .await;
    let restored = eventually("cluster-info is back", async || cluster_info().await).await;
    assert_ne!(restored.text("/metadata/uid"), first.text("/metadata/uid"));
    assert_eq!(restored["data"]["disabled"], "metrics");
    assert!(restored.text("/data/rudder").contains("own.test"), "{restored}");
}

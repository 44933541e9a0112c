//! Verdicts that rest on real connections, the survey, and credential plugins.

use api_client::{
    Client, DeleteOptions, Patch, Resource,
    resource::{CONFIG_MAPS, SECRETS},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Machine, until};

use super::{ADMIN_CONF, expect};

pub async fn verdicts_rest_on_connections(server: &Machine) {
    expect(server, "rudder why svc/web", 0, &["Checked:", "whether the programs listen"]).await;
    expect(server, "rudder why -n kube-system svc/kube-dns", 0, &["a DNS query"]).await;
    expect(server, "rudder why secret/opaque", 0, &["no condition says whether it works"]).await;
    let refused = ["a real connection has failed", "PortClosed:", "listens on 127.0.0.1"];
    expect(server, "rudder why --from shop/client --to shy", 1, &refused).await;
    expect(server, "rudder why --from shop/client --to shy --no-connect", 0, &["Not tried: whether"]).await;
    // The program listens on a port that its pod does not declare.
    expect(server, "rudder why svc/undeclared", 0, &["Hint, TargetPort:"]).await;
    expect(server, "rudder why --from shop/client --to undeclared", 0, &["client reaches"]).await;

    // Pods that are silent even to their own node say nothing about the network between nodes.
    server.must("nft 'table ip cut { chain output { type filter hook output priority 0; tcp dport 1 drop; }; }'");
    expect(server, "rudder why node/m1", 0, &["Not tried: the pod network (a pod does not refuse port 1"]).await;
    server.must("nft delete table ip cut");
}

pub async fn guesses_are_hints(server: &Machine, client: &Client) {
    for (arguments, code, parts) in [
        ("deploy/retrying", 0, ["Hint, LogErrors: Pod retrying-", "Connection refused"]),
        ("sts/ring", 0, ["Hint, NoDNSName: Pod ring-0 > Service peers", "is called ring"]),
        ("job/meshed", 0, ["Hint, ContainerLeftRunning: Pod meshed-", "while proxy runs"]),
        ("--from on-host --to web.default:80", 1, ["NoClusterDNS:", "ClusterFirstWithHostNet"]),
        ("svc/other-key", 1, ["matches no pod", "Pods there have: [app=ring]"]),
    ] {
        expect(server, &format!("rudder why -n quiet {arguments}"), code, &parts).await;
    }
    expect(server, "rudder why svc/parked", 0, &["Hint, ScaledToZero:"]).await;
    expect(server, "rudder why svc/manual", 0, &["Hint, NoEndpoints:"]).await;
    expect(server, "rudder why ds/nowhere", 0, &["Hint, NoNodes:", "gpu=yes"]).await;
    expect(server, "rudder why cj/nightly", 0, &["Hint, Suspended:"]).await;
    expect(server, "rudder why pvc/unused", 0, &["Hint, ClaimWaitsForPod:"]).await;
    client.patch(&SECRETS, "default", "opaque", &Patch::Merge(json!({"stringData": {"user": "b"}}))).await.unwrap();
    expect(server, "rudder why pod/once", 0, &["Hint, StaleConfig: Pod once > Secret opaque"]).await;
}

/// The pod `once` ends with its first connection. Surveys have run before.
pub async fn only_a_named_url_is_requested(server: &Machine) {
    for object in ["ing/once", "svc/once", "pod/once"] {
        expect(server, &format!("rudder why {object}"), 0, &[]).await;
    }
    for (arguments, code, part) in [
        ("ing/served --url http://a.test/?s3cr3t-value", 0, "GET http://a.test/ (200 OK)"),
        ("ing/served --url http://a.test/absent", 1, "is answered with 404"),
        ("ing/served --url https://a.test/?s3cr3t-value", 1, "RequestFailed:"),
        ("pod/once", 0, "it is ready"),
        ("ing/once --url http://once.test/cron/run", 1, "ErrorResponse:"),
        ("pod/once", 0, "Succeeded"),
    ] {
        expect(server, &format!("rudder why {arguments}"), code, &[part]).await;
    }
}

pub async fn the_survey_groups_by_root_cause(server: &Machine) {
    let parts = ["\"MissingStorageClass\"", "\"CrashLoop\"", "not-an-address", "The license has expired."];
    let survey: Object = serde_json::from_str(&expect(server, "rudder why -o json", 1, &parts).await).unwrap();
    let affecting = |kind: &str, name: &str| -> Vec<&str> {
        let is_meant = |object: &Object| object.text("/kind") == kind && object.text("/name") == name;
        let causes = survey.items("/causes").iter().filter(|cause| cause.items("/affected").iter().any(is_meant));
        causes.map(|cause| cause.text("/reason")).collect()
    };
    assert_eq!(affecting("Deployment", "crowd"), ["Unschedulable"], "{survey}");
    assert!(affecting("Service", "parked").is_empty(), "{survey}");
    assert_eq!(affecting("StatefulSet", "db"), ["MissingStorageClass"], "{survey}");
    assert_eq!(survey.items("/causes/0/affected").len(), 31, "29 more pods, a ReplicaSet, a Deployment: {survey}");

    expect(server, "rudder why -n shop", 0, &["The namespace shop: no problem found.", "Checked: 1 pod"]).await;
    let pods =
        expect(server, "rudder why pods", 1, &["The namespace default has", "among its pods", "OOMKilled"]).await;
    assert!(!pods.contains("Service ") && !pods.contains("quiet/"), "{pods}");
    expect(server, "rudder why deploy -A", 1, &["The cluster has", "QuotaExceeded:", "CrashLoop:"]).await;
    expect(server, "rudder why no --no-connect", 1, &["The cluster has 1 problem among its nodes", "Node lost"]).await;
    expect(server, "rudder why -n absent", 2, &["Namespace absent does not exist"]).await;
    expect(server, "rudder why ns/limited", 1, &["QuotaExceeded:", "Deployment limited/over"]).await;
    // The node `lost` is the only warning: broken workloads do not change the result.
    let status = expect(server, "rudder status -o json", 3, &["\"problems\""]).await;
    let status: Object = serde_json::from_str(&status).unwrap();
    assert!(status.int("/workloads/total") > Some(3) && status.items("/workloads/problems").len() == 3, "{status}");
    assert!(status.items("/findings").iter().all(|it| !it.text("/message").contains("default/")), "{status}");
    expect(server, "rudder status", 3, &["problems in the cluster's objects"]).await;
}

pub async fn a_dead_webhook_is_found(server: &Machine, client: &Client) {
    let resource = Resource {
        group: "admissionregistration.k8s.io".into(),
        version: "v1".into(),
        plural: "validatingwebhookconfigurations".into(),
        kind: "ValidatingWebhookConfiguration".into(),
        namespaced: false,
    };
    let webhook = |name: &str, client_config: Object| {
        let rule =
            json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
        let webhook = json!({
            "name": format!("{name}.example.test"), "clientConfig": client_config, "rules": [rule],
            "sideEffects": "None", "admissionReviewVersions": ["v1"],
        });
        let version = resource.api_version();
        let metadata = json!({"name": name});
        json!({"apiVersion": version, "kind": resource.kind, "metadata": metadata, "webhooks": [webhook]})
    };
    let service = json!({"service": {"namespace": "shop", "name": "gone"}});
    client.create(&resource, &webhook("dead", service)).await.unwrap();
    expect(server, "rudder why validatingwebhookconfiguration/dead", 1, &["WebhookDown:", "MissingService:"]).await;
    client.delete(&resource, "", "dead", &DeleteOptions::default()).await.unwrap();
    let map = json!({"metadata": {"namespace": "default", "generateName": "after-"}});
    until("writes work again", async || client.create(&CONFIG_MAPS, &map).await.is_ok()).await;
}

/// `/run/viewer.conf` must have a token.
pub async fn a_credential_plugin_is_run_only_from_a_chosen_kubeconfig(server: &Machine) {
    let version = "client.authentication.k8s.io/v1";
    let mut config: Object = serde_json::from_slice(&std::fs::read(server.path("/run/viewer.conf")).unwrap()).unwrap();
    let credential = json!({"apiVersion": version, "kind": "ExecCredential", "status": config["users"][0]["user"]});
    let env = json!([{"name": "CREDENTIAL", "value": credential.to_string()}]);
    let args = json!(["-c", "echo \"$KUBERNETES_EXEC_INFO\" >/run/plugin-ran; echo \"$CREDENTIAL\""]);
    config["users"][0]["user"] = json!({"exec": {"apiVersion": version, "command": "sh", "args": args, "env": env}});
    server.write("/run/plugin.conf", config.to_string());

    let name = ADMIN_CONF.rsplit('/').next().unwrap();
    server.must(&format!(
        "mkdir -p /run/other/.kube; cp /run/plugin.conf /run/other/{name}; \
         cp /run/plugin.conf /run/other/.kube/config; chown 65534 /run/other/.kube/config"
    ));
    expect(server, "rudder why --data-dir /run/other pod/gated", 2, &["pass it with --kubeconfig"]).await;
    server.must(
        "mkdir /run/theirs; cp /run/plugin.conf /run/theirs/config; cp /bin/sh /run/theirs/sh; \
         chown 65534 /run/theirs; ln -s theirs/config /run/link.conf",
    );
    let mut foreign = config.clone();
    foreign["users"][0]["user"]["exec"]["command"] = "theirs/sh".into();
    server.write("/run/foreign.conf", foreign.to_string());
    for command in [
        "HOME=/run/other rudder why",
        "KUBECONFIG=/run/other/.kube/config rudder why",
        "rudder why --kubeconfig /run/theirs/config",
        "rudder why --kubeconfig /run/link.conf",
        "rudder why --kubeconfig /run/foreign.conf",
    ] {
        expect(server, command, 2, &["not run as root, because another user can change"]).await;
    }
    server.must("test ! -e /run/plugin-ran");
    expect(server, "rudder why --kubeconfig /run/plugin.conf pod/gated", 1, &["SchedulingGated:"]).await;
    server.must("grep -q ExecCredential /run/plugin-ran");

    config["users"][0]["user"]["exec"] = json!({"apiVersion": version, "command": "absent", "installHint": "Get it."});
    server.write("/run/plugin.conf", config.to_string());
    expect(server, "rudder why --kubeconfig /run/plugin.conf pod/gated", 2, &["not installed. Get it."]).await;
}

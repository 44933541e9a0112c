//! The shipped Helm values reach every component's metrics, and the shipped alert rules find their series.

use api_client::{Client, ClientConfig, Token, resource::PODS};
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, until, workloads::pod};

const VALUES: &str = include_str!("../../packaging/monitoring/kube-prometheus-stack.yaml");
const RULES: &str = include_str!("../../packaging/monitoring/alerts.yaml");
const MANUAL: &str = include_str!("../../../../docs/rudder/monitoring.md");

/// Beginnings of lines that each page has, with a value other than zero, once the workload runs.
const SERVER_PAGES: [(&str, &[&str]); 4] = [
    (
        "/metrics",
        &[
            r#"apiserver_response_sizes_sum{component="apiserver",group="",resource="pods""#,
            r#"authentication_attempts{result="success"}"#,
            r#"apiserver_admission_controller_admission_duration_seconds_count{name="ServiceAccount",operation="CREATE",rejected="false",type="admit"}"#,
            r#"pod_security_evaluations_total{decision="allow",mode="enforce",policy_level="privileged""#,
            r#"apiserver_storage_transformation_operations_total{resource="secrets",status="OK",transformation_type="to_storage""#,
            r#"apiserver_validating_admission_policy_check_total{enforcement_action="warn",error_type="invalid_error",policy="never",policy_binding="never"}"#,
            r#"rudder_certificate_expiration_timestamp_seconds{file="pki/ca.crt"}"#,
            r#"rudder_certificate_expiration_timestamp_seconds{file="admin.conf"}"#,
            r#"rudder_backup_last_success_timestamp_seconds{target="directory"}"#,
            "rudder_heap_bytes",
            "rudder_native_heap_bytes",
            "rudder_tasks",
        ],
    ),
    (
        "/metrics/kube-scheduler",
        &[
            "scheduler_pod_scheduling_sli_duration_seconds_count",
            r#"rest_client_requests_total{code="201",host="local",method="POST"}"#,
            r#"leader_election_master_status{name="kube-scheduler"}"#,
            "process_resident_memory_bytes",
        ],
    ),
    ("/metrics/kube-controller-manager", &["workqueue_adds_total", "rest_client_request_duration_seconds_count"]),
    ("/metrics/etcd", &["etcd_server_has_leader", "etcd_disk_wal_fsync_duration_seconds_count"]),
];
const NODE_PAGES: [(&str, &[&str]); 4] = [
    (
        "/metrics",
        &[
            r#"kubelet_runtime_operations_total{operation_type="run_podsandbox"}"#,
            "kubelet_pleg_relist_duration_seconds_count",
            "kubelet_pod_start_duration_seconds_count",
            r#"kubelet_pod_worker_duration_seconds_count{operation_type="create"}"#,
            r#"kubelet_cgroup_manager_duration_seconds_count{operation_type="create"}"#,
            r#"storage_operation_duration_seconds_count{migrated="false",operation_name="volume_mount",status="success",volume_plugin="kubernetes.io/projected"}"#,
            r#"volume_manager_total_volumes{plugin_name="kubernetes.io/projected",state="actual_state_of_world"}"#,
            r#"rest_client_requests_total{code="200""#,
            "kubernetes_build_info",
        ],
    ),
    ("/metrics/cadvisor", &[r#"container_cpu_cfs_periods_total{container="main""#]),
    ("/metrics/kube-proxy", &["kubeproxy_network_programming_duration_seconds_count", "process_resident_memory_bytes"]),
    (
        "/metrics/coredns",
        &[
            r#"coredns_dns_requests_total{family="1",proto="udp",server="dns://:53",type="A",zone="."}"#,
            r#"coredns_dns_responses_total{rcode="NXDOMAIN""#,
            "coredns_dns_request_duration_seconds_count",
        ],
    ),
];

pub async fn every_component_has_its_metrics(lab: Lab) {
    let values: Object = serde_saphyr::from_str(VALUES).unwrap();
    let rules: Object = serde_saphyr::from_str(RULES).unwrap();
    assert_eq!(values["additionalPrometheusRulesMap"]["rudder"], rules, "the values' copy of the rules is outdated");
    for monitor in values.items("/prometheus/additionalServiceMonitors") {
        let pages = if monitor.text("/selector/matchLabels/k8s-app") == "kubelet" { NODE_PAGES } else { SERVER_PAGES };
        assert!(pages.iter().any(|(path, _)| *path == monitor.text("/endpoints/0/path")), "{monitor}");
    }

    let [server, worker] = lab.machines();
    server.start("").await;
    worker.join_worker(&server, "").await;
    let admin = server.client();
    let prometheus = token(&admin, "prometheus").await;
    grant_as_the_chart_does(&admin, &values).await;
    create_workload(&admin, [&server, &worker]).await;

    let api = scraper(&server, &server, 6443, Some(&prometheus));
    until("a policy has warned", async || {
        let secret = json!({"metadata": {"generateName": "a"}});
        post(&admin, "/api/v1/namespaces/default/secrets", secret).await;
        page(&api, "/metrics").await.contains("apiserver_validating_admission_policy_check_total")
    })
    .await;
    has_series(&api, &SERVER_PAGES).await;
    assert!(!page(&api, "/metrics/kube-scheduler").await.contains("workqueue_"));
    rules_find_their_series(&rules, &(page(&api, "/metrics").await + &page(&api, "/metrics/etcd").await));
    for node in [&server, &worker] {
        has_series(&scraper(&server, node, 10250, Some(&prometheus)), &NODE_PAGES).await;
    }
    let ttls = ["kubelet_certificate_manager_client_ttl_seconds", "kubelet_certificate_manager_server_ttl_seconds"];
    has_series(&scraper(&server, &worker, 10250, Some(&prometheus)), &[("/metrics", &ttls)]).await;

    let stranger = token(&admin, "stranger").await;
    for (machine, port, pages) in [(&server, 6443, SERVER_PAGES), (&worker, 10250, NODE_PAGES)] {
        let code = async |token: Option<&str>, path: &str| {
            scraper(&server, machine, port, token).request_bytes(Method::GET, path, None).await.unwrap_err().code()
        };
        for (path, _) in pages {
            assert!(matches!(code(None, path).await, Some(401 | 403)), "{path}");
            assert_eq!(code(Some(&stranger), path).await, Some(403), "{path}");
        }
    }
    assert_eq!(admin.request_bytes(Method::GET, "/metrics/nothing", None).await.unwrap_err().code(), Some(404));
}

fn rules_find_their_series(rules: &Object, text: &str) {
    for rule in rules.items("/groups/0/rules") {
        let words = rule.text("/expr").split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':');
        // This cluster has no claims. The tests of the volumes' backups check the names of their series.
        let words = words.filter(|_| !rule.text("/expr").contains("by (claim)"));
        for name in words.filter(|word| word.starts_with("rudder_") || word.starts_with("etcd_")) {
            assert!(text.lines().any(|line| line.split(['{', ' ']).next() == Some(name)), "there is no {name}");
        }
        let alert = rule.text("/alert");
        assert!(alert.is_empty() || MANUAL.contains(&format!("| `{alert}` |")), "monitoring.md lacks {alert}");
    }
}

async fn post(client: &Client, path: &str, object: Object) -> Object {
    client.ask(Method::POST, path, Some(&object)).await.unwrap()
}

/// Creates a service account, and returns a token of it.
async fn token(admin: &Client, name: &str) -> String {
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    post(admin, accounts, json!({"metadata": {"name": name}})).await;
    post(admin, &format!("{accounts}/{name}/token"), json!({"spec": {}})).await.text("/status/token").to_owned()
}

async fn grant_as_the_chart_does(admin: &Client, values: &Object) {
    let mut rules = values.items("/prometheus/additionalRulesForClusterRole").to_vec();
    rules.push(json!({"nonResourceURLs": ["/metrics"], "verbs": ["get"]}));
    rules.push(json!({"apiGroups": [""], "resources": ["nodes/metrics"], "verbs": ["get"]}));
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let metadata = json!({"name": "prometheus"});
    post(admin, &format!("{rbac}/clusterroles"), json!({"metadata": metadata, "rules": rules})).await;
    let binding = json!({
        "metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": "prometheus"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "prometheus"}],
    });
    post(admin, &format!("{rbac}/clusterrolebindings"), binding).await;
}

/// A policy that warns about every Secret, and on each node a pod of one Service that has a CPU limit and uses DNS.
async fn create_workload(admin: &Client, nodes: [&Machine; 2]) {
    let policies = "/apis/admissionregistration.k8s.io/v1";
    let metadata = json!({"name": "never"});
    let secrets = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]});
    let spec = json!({"matchConstraints": {"resourceRules": [secrets]}, "validations": [{"expression": "false"}]});
    post(admin, &format!("{policies}/validatingadmissionpolicies"), json!({"metadata": metadata, "spec": spec})).await;
    let binding = json!({"metadata": metadata, "spec": {"policyName": "never", "validationActions": ["Warn"]}});
    post(admin, &format!("{policies}/validatingadmissionpolicybindings"), binding).await;

    let service = json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    post(admin, "/api/v1/namespaces/default/services", service).await;
    for node in nodes {
        let mut pod = pod("web", "while :; do nslookup nothing.default.svc.cluster.local; sleep 1; done");
        pod["metadata"]["name"] = node.name().into();
        pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node.name()});
        pod["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "200m"}});
        // Trigger times have whole seconds, and count only if they are later than the proxy's start.
        pod["spec"]["containers"][0]["readinessProbe"] =
            json!({"exec": {"command": ["true"]}, "initialDelaySeconds": 3, "periodSeconds": 1, "timeoutSeconds": 30});
        admin.create(&PODS, &pod).await.unwrap();
    }
}

/// A client that checks the server's certificate against the cluster's authority, as the values do.
fn scraper(server: &Machine, machine: &Machine, port: u16, token: Option<&str>) -> Client {
    let mut config = ClientConfig::from_kubeconfig(&server.path("/var/lib/rudder/admin.conf")).unwrap();
    config.server = format!("https://{}:{port}", machine.address());
    config.trust.identity = None;
    config.token = token.map(|token| Token::Fixed(token.to_owned()));
    config.connect().unwrap()
}

async fn page(client: &Client, path: &str) -> String {
    match client.request_bytes(Method::GET, path, None).await {
        Ok(text) => String::from_utf8(text.into()).unwrap(),
        Err(error) => error.to_string(),
    }
}

async fn has_series(client: &Client, pages: &[(&str, &[&str])]) {
    for (path, beginnings) in pages {
        let mut text = String::new();
        for beginning in *beginnings {
            let has = |text: &str| text.lines().any(|line| line.starts_with(beginning) && !line.ends_with(" 0"));
            until(&format!("{path} has {beginning}"), async || {
                if !has(&text) {
                    text = page(client, path).await;
                }
                has(&text)
            })
            .await;
        }
    }
}

//! The cases of docs/rudder/troubleshooting.md, on one cluster that has all the faults at once.

mod dead_machine;
mod evidence;
pub mod links;
mod objects;
mod refusals;
mod warnings;

use std::time::{Duration, Instant};

use api_client::{
    Client, DeleteOptions, Patch,
    resource::{
        CRON_JOBS, DEPLOYMENTS, INGRESS_CLASSES, INGRESSES, JOBS, NAMESPACES, NETWORK_POLICIES, NODES, PODS,
        SERVICE_ACCOUNTS, SERVICES, STATEFUL_SETS,
    },
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, until};

use crate::PROGRAM;

const TIMEOUT: Duration = Duration::from_secs(180);
const ADMIN_CONF: &str = "/var/lib/rudder/admin.conf";

/// The arguments, and the parts that the output must have. Each has a problem.
const FAULTS: &[(&str, &[&str])] = &[
    ("no/lost", &["NodeNotReady: Node lost", "does not report"]),
    ("po/stranded", &["NodeNotReady: Pod stranded > Node lost"]),
    ("pod huge", &["Unschedulable:", "m1: not enough cpu: the pod requests 4k", "lost: it is not Ready"]),
    ("Pod/picky", &["m1: it lacks the label disk=ssd"]),
    ("pods/loner", &["m1: didn't match pod affinity rules"]),
    ("pod/gated", &["SchedulingGated:", "example.test/wait"]),
    ("deploy/crowd", &["Unschedulable:", "30 pods have this problem", "and 25 more"]),
    ("-n limited deployments.apps/over", &["QuotaExceeded: Deployment over > ReplicaSet", "> ResourceQuota small"]),
    ("-n strict daemonsets.v1.apps/agent", &["AdmissionRefused:", "level baseline", "hostPID=true"]),
    ("pod/bad-tag", &["ImagePull:", "the registry does not have it"]),
    ("pod/bad-name", &["ImagePull:", "is not valid"]),
    ("pod/no-login", &["PullSecret: Pod no-login > Secret login", "does not exist"]),
    ("pod/bad-login", &["PullSecret: Pod bad-login > Secret opaque", "has the type Opaque"]),
    ("deploy/crash", &["CrashLoop: Deployment crash > ReplicaSet", "code 3", "2 pods have", "| cannot open /etc/app"]),
    ("pod/hungry", &["OOMKilled:", "limit of 32Mi"]),
    ("pod/typo", &["ContainerStart:", "no-such-program"]),
    ("pod/unready", &["has not passed its readiness probe", "GET /ready on port 81", "refused"]),
    ("pod/dead", &["ProbeFailed:", "kills the container main, because its liveness probe fails"]),
    ("job/migrate", &["ContainerFailed: Job migrate > Pod", "code 7", "| no such table", "JobFailed:"]),
    ("deploy/paused", &["RolloutPaused:", "rollout resume"]),
    ("pod/slow-init", &["is still starting", "Starting:", "init container wait is still running", "| waiting for db"]),
    ("pod/no-path", &["VolumeMount:", "/run/absent"]),
    ("pod/no-config", &["MissingConfigMap: Pod no-config > ConfigMap settings"]),
    ("pod/no-secret", &["MissingSecret: Pod no-secret > Secret database"]),
    ("pod/no-key", &["MissingKey:", "The variable TOKEN", "Its keys: password"]),
    ("pod/no-claim", &["MissingClaim: Pod no-claim > PersistentVolumeClaim data"]),
    ("pvc/wanted", &["Unschedulable: PersistentVolumeClaim wanted > Pod consumer", "m1: it lacks the label disk=nvme"]),
    ("sts/db", &["StatefulSet db > Pod db-0 > PersistentVolumeClaim data-db-0 > StorageClass fast"]),
    ("svc/misspelt", &["NoEndpoints:", "has the labels app=wep", "Pods there have: [app=web]"]),
    ("svc/unready", &["Service unready > Pod unready", "NoEndpoints:"]),
    ("svc/bad-port-name", &["TargetPort:", "targetPort is https", "http 8080/TCP"]),
    ("--from shop/client --to bad-port", &["TargetPort:", "has refused a connection to port 80"]),
    ("httproute/parked", &["ScaledToZero: HTTPRoute parked > Service parked > Deployment parked"]),
    ("cj/stuck", &["Unschedulable: CronJob stuck > Job", "RunsSkipped:"]),
    ("pvc/data-db-0", &["The volume spare has the storageClassName \"slow\", and the claim asks for \"fast\""]),
    ("pvc/large", &["ClaimPending:", "of the class slow fits", "The volume spare has the capacity"]),
    ("svc/ssh", &["LoadBalancerPending:", "port 22/TCP of the nodes is reserved"]),
    ("ing/site", &["Service gone, does not exist", "has no port 8080", "Secret site-tls", "class nginx does not"]),
    ("ns/old", &["Finalizer: Namespace old > ConfigMap old/held", "example.test/cleanup"]),
    ("-n old cm/held", &["Finalizer: ConfigMap held", "`kubectl edit -n old configmap/held`"]),
    ("-n kube-system cm/rudder-dns", &["Warning: ConfigMap rudder-dns", "not-an-address"]),
    ("pod/milli", &["MemoryUnit:", "limit 128m"]),
    ("pod/pinned", &["NodeNameSkipsScheduler: Pod pinned > PersistentVolumeClaim pinned"]),
    ("pod/second", &["Unschedulable:", "host port 8088 is taken by the pod default/shy"]),
    ("rolebinding/dangling", &["MissingRole: RoleBinding dangling > Role absent", "MissingSubject:"]),
    ("pdb/keep", &["BudgetBlocks:", "needs 1 healthy pod, and has 1", "It holds: shy"]),
    ("ing/alias", &["InvalidBackend", "must be outside the cluster"]),
    ("wd/broken", &["Condition: Widget broken", "The license has expired."]),
];

pub async fn each_fault_is_explained(lab: Lab) {
    let server = lab.machine();
    // A registry without images. It wants a login for one repository.
    server.write("/run/registry/httpd.conf", "/v2/private:user:password\n");
    server.background("registry", "cd /run/registry; exec busybox httpd -f -p 5000 -c httpd.conf");
    server.start("").await;
    let client = server.client();
    until("pods can be created", async || client.get(&SERVICE_ACCOUNTS, "default", "default").await.is_ok()).await;
    refusals::import_an_image(&server);
    objects::create(&client, include_str!("objects.yaml")).await;
    client.delete(&NAMESPACES, "", "old", &DeleteOptions::default()).await.unwrap();

    for healthy in ["deploy/web", "svc/web", "node/m1", "job/done", "ing/served"] {
        expect(&server, &format!("rudder why {healthy}"), 0, &["no problem found", "Checked: "]).await;
    }
    for (arguments, parts) in FAULTS {
        expect(&server, &format!("rudder why {arguments}"), 1, parts).await;
    }
    json_has_the_documented_fields(&server).await;
    evidence::verdicts_rest_on_connections(&server).await;
    evidence::guesses_are_hints(&server, &client).await;
    evidence::the_survey_groups_by_root_cause(&server).await;
    evidence::only_a_named_url_is_requested(&server).await;
    refusals::each_goes_with_its_cure(&server, &client).await;
    warnings::no_verdict_hides_a_warning(&server, &client).await;
    warnings::the_closed_port_behind_a_502_is_named(&server).await;
    warnings::a_rollout_is_no_problem_until_it_stalls(&server, &client).await;
    policies_are_judged_as_the_kernel_does(&server, &client).await;
    a_user_gets_what_their_permissions_show(&server, &client).await;
    kubeconfigs_are_found_as_by_kubectl(&server).await;
    evidence::a_credential_plugin_is_run_only_from_a_chosen_kubeconfig(&server).await;
    evidence::a_dead_webhook_is_found(&server, &client).await;
    dead_machine::each_victim_names_it(&server, &client).await;

    later_changes_are_explained(&server, &client).await;
    the_printed_command_takes_the_class_nginx(&server, &client).await;

    for (arguments, error) in [
        ("pod/absent", "Pod default/absent does not exist"),
        ("gadget/a", "no kind \"gadget\""),
        ("pod/", "is not KIND/NAME"),
        ("gadgets", "no kind \"gadgets\""),
        ("-A pod/gated", "takes a kind, but no name"),
        ("ing/served --url a.test", "is not a URL"),
        ("ing --url http://a.test", "needs the object"),
        ("--from client", "--to"),
        ("--from absent --to web:80", "Pod default/absent does not exist"),
    ] {
        expect(&server, &format!("rudder why {arguments}"), 2, &[error]).await;
    }
}

/// Repeats a command until it has this exit code and prints all parts, since the cluster needs time to show a fault.
async fn expect(server: &Machine, command: &str, code: i32, parts: &[&str]) -> String {
    let began = Instant::now();
    loop {
        let printed = server.run(&format!("unset KUBECONFIG; export HOME=/run/home; {command} || echo exit $?")).1;
        let (output, exit) = printed.rsplit_once("\nexit ").unwrap_or((&printed, "0"));
        assert!(!output.contains(|letter: char| letter.is_control() && letter != '\n'), "{command}: {output:?}");
        assert!(!output.contains("s3cr3t-value") && !output.contains("czNjcjN0LXZhbHVl"), "{command}: {output}");
        if exit == code.to_string() && parts.iter().all(|part| output.contains(part)) {
            return output.to_owned();
        }
        assert!(began.elapsed() < TIMEOUT, "{command}: expected exit code {code} and {parts:?}:\n{printed}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn the_printed_command_takes_the_class_nginx(server: &Machine, client: &Client) {
    let printed = expect(server, "rudder why ing/site", 1, &["Let Rudder serve that class"]).await;
    let command = printed.split('`').find(|part| part.starts_with("echo ")).unwrap();
    let class: Object = serde_json::from_str(&server.run(&format!("kubectl() {{ cat; }}; {command}")).1).unwrap();
    client.create(&INGRESS_CLASSES, &class).await.unwrap();
    let patch = json!({"metadata": {"annotations": {"nginx.ingress.kubernetes.io/custom-http-errors": "404"}}});
    client.patch(&INGRESSES, "default", "site", &Patch::Merge(patch)).await.unwrap();
    let parts = ["IngressAnnotation:", "custom-http-errors is not supported, so it has no effect"];
    expect(server, "rudder why ing/site", 1, &parts).await;
}

async fn json_has_the_documented_fields(server: &Machine) {
    // A log cannot be read if its container is replaced at that moment.
    let parts = ["2 pods have", "| starting\\\\u{1b}]0;", "\"notChecked\": []"];
    let printed = expect(server, "rudder why deploy/crash -o json", 1, &parts).await;
    let explanation: Object = serde_json::from_str(&printed).unwrap();
    assert_eq!(explanation["object"], json!({"kind": "Deployment", "namespace": "default", "name": "crash"}));
    assert_eq!((&explanation["healthy"], &explanation["notChecked"]), (&json!(false), &json!([])));
    let [finding] = explanation.items("/findings") else { panic!("the pods are not grouped: {printed}") };
    let kinds: Vec<&str> = finding.items("/chain").iter().map(|object| object.text("/kind")).collect();
    assert_eq!((finding.text("/reason"), &kinds[..]), ("CrashLoop", &["Deployment", "ReplicaSet", "Pod"][..]));
    assert!(finding.text("/cause").contains("code 3") && finding.text("/nextStep").contains("kubectl logs"));
}

async fn later_changes_are_explained(server: &Machine, client: &Client) {
    let template = json!({"spec": {"containers": [{"name": "main", "image": "localhost:5000/web:2"}]}});
    let patch = Patch::Strategic(json!({"spec": {"template": template}}));
    client.patch(&DEPLOYMENTS, "default", "web", &patch).await.unwrap();
    let parts = ["ImagePull:", "RolloutStuck:", "revision 2", "`kubectl rollout undo -n default deployment/web`"];
    expect(server, "rudder why deploy/web", 1, &parts).await;
    client.patch(&STATEFUL_SETS, "default", "db", &patch).await.unwrap();
    expect(server, "rudder why sts/db", 1, &["RolloutStuck: StatefulSet db > Pod db-0", "kubectl delete"]).await;

    // This is what `kubectl create job --from=cronjob/nightly` does.
    let cron_job = client.get(&CRON_JOBS, "default", "nightly").await.unwrap();
    let owners = [CRON_JOBS.owner_reference(&cron_job, true)];
    let metadata = json!({"namespace": "default", "name": "manual", "ownerReferences": owners});
    let job = json!({"metadata": metadata, "spec": cron_job["spec"]["jobTemplate"]["spec"]});
    client.create(&JOBS, &job).await.unwrap();
    expect(server, "rudder why cj/nightly", 1, &["Unschedulable: CronJob nightly > Job manual > Pod"]).await;

    client.patch(&NODES, "", "m1", &Patch::Merge(json!({"spec": {"unschedulable": true}}))).await.unwrap();
    expect(
        server,
        "rudder why node/m1",
        1,
        &["NodeCordoned:", "BudgetBlocks: Node m1 > PodDisruptionBudget default/keep"],
    )
    .await;
    expect(server, "rudder why nodes --no-connect", 1, &["Hint, NodeCordoned:", "Hint, BudgetBlocks:"]).await;
    expect(server, "rudder why pod/huge", 1, &["m1: it is cordoned"]).await;
    client.delete(&PODS, "default", "stranded", &DeleteOptions::default()).await.unwrap();
    expect(server, "rudder why pod/stranded", 1, &["being deleted", "> Node lost", "until the kubelet confirms"]).await;
}

/// Each verdict is compared with a real connection.
async fn policies_are_judged_as_the_kernel_does(server: &Machine, client: &Client) {
    let address = client.get(&SERVICES, "default", "web").await.unwrap().text("/spec/clusterIP").to_owned();
    let connects = |host: &str| server.exec("client", &format!("busybox timeout 2 wget -qO- http://{host}")).0;
    let check = async |code: i32, parts: &[&str], connects_by_address: bool| {
        expect(server, "rudder why --from shop/client --to web:80", code, parts).await;
        until(&format!("the kernel agrees: {parts:?}"), async || connects(&address) == connects_by_address).await;
    };
    let add = async |namespace: &str, name: &str, spec: Object| {
        let policy = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
        client.create(&NETWORK_POLICIES, &policy).await.unwrap();
    };
    let name = "web.default.svc.cluster.local";
    check(0, &["reaches Service default/web on port 80/TCP", "no policy applies"], true).await;
    expect(server, "rudder why --from shop/client --to web:8080", 1, &["NoSuchPort:", "Its ports: 80/TCP"]).await;
    expect(server, "rudder why --from shop/client --to misspelt", 1, &["does not reach", "NoEndpoints:"]).await;

    add("default", "deny", json!({"podSelector": {"matchLabels": {"app": "web"}}})).await;
    check(1, &["does not reach", "IngressDenied:", "NetworkPolicy deny", "port 8080/TCP", "app=client"], false).await;
    expect(server, "rudder why svc/web", 1, &["IngressDenied: Service web > NetworkPolicy deny"]).await;
    let from = json!([{"namespaceSelector": {"matchLabels": {"team": "sales"}}}]);
    add("default", "sales", json!({"podSelector": {}, "ingress": [{"from": from, "ports": [{"port": "http"}]}]})).await;
    check(0, &["allowed by NetworkPolicy default/sales"], true).await;

    // A policy sees the target port, not the Service's.
    let egress = |ports: Object| json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"ports": ports}]});
    add("shop", "service-port", egress(json!([{"port": 80}]))).await;
    check(1, &["EgressDenied:", "NetworkPolicy shop/service-port"], false).await;
    add("shop", "target-port", egress(json!([{"port": 8080}]))).await;
    check(1, &["client reaches", "DNSBlocked:", "53/UDP"], true).await;
    expect(server, "rudder why -n shop pod/client", 0, &["Hint, DNSBlocked:"]).await;
    until("the name is not found", async || !connects(name)).await;
    add("shop", "dns", egress(json!([{"port": 53, "protocol": "UDP"}]))).await;
    check(0, &["shop/target-port", "default/sales"], true).await;
    until("the name is found", async || connects(name)).await;
    expect(
        server,
        "rudder why --from shop/client --to kube-system/kube-dns:53/udp",
        0,
        &["allowed by NetworkPolicy shop/dns"],
    )
    .await;
}

async fn a_user_gets_what_their_permissions_show(server: &Machine, client: &Client) {
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let token = client.create_subresource(&SERVICE_ACCOUNTS, "default", "viewer", "token", &request).await.unwrap();
    let mut config: Object = serde_json::from_slice(&std::fs::read(server.path(ADMIN_CONF)).unwrap()).unwrap();
    config["users"][0]["user"] = json!({"token": token["status"]["token"]});
    server.write("/run/viewer.conf", config.to_string());
    let why = |arguments: &str| format!("rudder why --kubeconfig /run/viewer.conf {arguments}");

    expect(server, &why("pod/huge"), 1, &["The scheduler says: 0/", "Not checked:\n  nodes: forbidden"]).await;
    let parts = ["MissingSecret:", "The kubelet reports", "Secret default/database: forbidden"];
    expect(server, &why("pod/no-secret"), 1, &parts).await;
    expect(server, &why("pod/no-config"), 1, &["MissingConfigMap:", "The kubelet reports"]).await;
    let printed = expect(server, &why("pod/unready"), 1, &["readiness probe", "log of pod unready: forbidden"]).await;
    assert!(!printed.contains("Its log"), "{printed}");
    expect(server, &why("--from unready --to web:80"), 2, &["cannot be told", "endpointslices in default"]).await;
    expect(server, &why("deploy/web"), 2, &["forbidden"]).await;

    // Neither admin.conf nor a configuration file that only root may read is in the way of another user.
    server.write("/etc/rudder/config.yaml", "data-dir: /var/lib/rudder\n");
    server.must(&format!(
        "chmod 600 /etc/rudder/config.yaml; touch /run/rudder-copy; mount --bind {PROGRAM} /run/rudder-copy"
    ));
    let as_nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups /run/rudder-copy why pod/gated";
    expect(server, as_nobody, 2, &["no kubeconfig", "Permission denied"]).await;
    expect(server, &format!("{as_nobody} --kubeconfig /run/viewer.conf"), 1, &["SchedulingGated:"]).await;
}

async fn kubeconfigs_are_found_as_by_kubectl(server: &Machine) {
    let context = json!({"name": "shop", "context": {"cluster": "rudder", "user": "admin", "namespace": "shop"}});
    server.write("/run/shop.conf", json!({"current-context": "shop", "contexts": [context]}).to_string());
    let both = format!("KUBECONFIG=/run/absent:/run/shop.conf:{ADMIN_CONF} rudder why pod/client");
    expect(server, &both, 0, &["Pod shop/client: no problem found"]).await;
    expect(server, &format!("{both} --context rudder"), 2, &["Pod default/client does not exist"]).await;
    expect(server, &format!("{both} --context other"), 2, &["context \"other\" is missing"]).await;
    expect(server, "KUBECONFIG=/run/absent rudder why node/m1", 2, &["names no file"]).await;
    let at_home = "mkdir -p /run/user/.kube; cp /run/viewer.conf /run/user/.kube/config; HOME=/run/user";
    expect(server, &format!("{at_home} rudder why node/m1"), 2, &["forbidden"]).await;

    server.install("kubectl-why", PROGRAM.as_ref());
    expect(server, "kubectl-why pod gated", 1, &["SchedulingGated:"]).await;
    expect(server, "kubectl-why --help", 0, &["Usage: kubectl why"]).await;
}

//! A worker that automation sets up, in a cluster that is not as tidy as a new one.

use api_client::{
    Client, DeleteOptions, Patch, Resource, Selection,
    resource::{API_SERVICES, CERTIFICATE_SIGNING_REQUESTS, CLUSTER_ROLES, ENDPOINTS, LEASES, NODES},
};
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, eventually, until};
use x509_parser::extensions::GeneralName;

const NAME: &str = "w.lab.example";
const PUBLIC_ADDRESS: &str = "10.88.0.77";

pub async fn a_worker_joins_an_untidy_cluster_and_moves(lab: Lab) {
    let [server, worker] = lab.machines();
    server.must(&format!("ip address add {PUBLIC_ADDRESS}/24 dev eth0"));
    let settings = format!("tls-san: ['*.lab.example']\napiserver-arg: [advertise-address={PUBLIC_ADDRESS}]");
    server.write("/etc/rudder/config.yaml", settings);
    server.start("").await;
    let join = server.join_arguments("").replace(&server.url(), PUBLIC_ADDRESS);
    a_join_waits_for_the_server_and_yields_to_a_namesake(&server, &worker, &join).await;

    let client = server.client();
    let endpoints = client.get(&ENDPOINTS, "default", "kubernetes").await.unwrap();
    assert_eq!(endpoints.text("/subsets/0/addresses/0/ip"), PUBLIC_ADDRESS);
    let delete = async |resource: &Resource, name: &str| {
        client.delete(resource, "", name, &DeleteOptions::default()).await.is_ok()
    };
    // This is what uninstalling metrics-server does.
    until("the APIService is deleted", async || delete(&API_SERVICES, "v1beta1.metrics.k8s.io").await).await;

    // The name is one of the server's, and the namesake's Node has the address.
    worker.start(&format!("{join} --node-name {NAME}")).await;
    answers(&client, &format!("/api/v1/nodes/{NAME}/proxy/pods")).await;
    assert!(is_only_name(&worker, GeneralName::DNSName("_no-name.kubelet.invalid")));
    assert!(delete(&NODES, worker.name()).await);
    let address = worker.address().octets();
    until("the free address is certified", async || is_only_name(&worker, GeneralName::IPAddress(&address))).await;

    worker.stop().await;
    worker.must("mkdir -p /run/disk/lost+found; mv /var/lib/rudder/* /run/disk");
    worker.start(&format!("join {PUBLIC_ADDRESS} --data-dir /run/disk")).await;
    answers(&client, &format!("/apis/metrics.k8s.io/v1beta1/nodes/{NAME}")).await;
    answers(&client, &format!("/apis/metrics.k8s.io/v1/nodes/{NAME}")).await;
    // The metrics API needs no port of its own, and refuses a client without the front proxy's certificate.
    let metrics = client.get(&ENDPOINTS, "kube-system", "rudder-metrics").await.unwrap();
    assert_eq!(metrics.int("/subsets/0/ports/0/port"), Some(6443));
    let host = "rudder-metrics.kube-system.svc:6443";
    let direct = format!("curl -sSk --noproxy '*' --resolve {host}:{} https://{host}/apis", server.address());
    server.refused(&direct, "curl: (");
    for name in ["view", "edit", "admin"] {
        let role = client.get(&CLUSTER_ROLES, "", name).await.unwrap();
        assert!(role.items("/rules").iter().any(|rule| rule["apiGroups"][0] == "metrics.k8s.io"), "{name}");
    }
    worker.stop().await;
    worker.must("rudder reset --yes --data-dir /run/disk && rudder reset --yes --data-dir /run/disk");
    a_reset_worker_returns_to_its_node(&client, &worker, &format!("{join} --node-name {NAME}")).await;
}

/// After a restore, deleting the Node would send its claims back to their copies.
async fn a_reset_worker_returns_to_its_node(client: &Client, worker: &Machine, join: &str) {
    let set_ready = async |status: &str| {
        let patch = Patch::Strategic(json!({"status": {"conditions": [{"type": "Ready", "status": status}]}}));
        client.patch_status(&NODES, "", NAME, &patch).await.unwrap()
    };
    let node = set_ready("True").await;
    worker.refused(&format!("timeout 100 rudder {join}"), "repeat the command when that node is NotReady");
    set_ready("Unknown").await;
    worker.spawn(join);
    let mut request = eventually("the request waits for its approval", async || {
        let all = client.list(&CERTIFICATE_SIGNING_REQUESTS, &Selection::all()).await.ok()?.items;
        let is_of_join = |request: &Object| request.text("/spec/username").starts_with("system:bootstrap:");
        all.into_iter().find(|request| is_of_join(request) && !request.is_condition_true("Approved"))
    })
    .await;
    request["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
    client.update_subresource(&CERTIFICATE_SIGNING_REQUESTS, "approval", &request).await.unwrap();
    worker.ready().await;
    assert_eq!(client.get(&NODES, "", NAME).await.unwrap().uid(), node.uid());
}

/// The test plays the namesake, which has claimed the name and registers a little later.
async fn a_join_waits_for_the_server_and_yields_to_a_namesake(server: &Machine, worker: &Machine, join: &str) {
    let lease = json!({"metadata": {"namespace": "kube-node-lease", "name": worker.name()}});
    server.client().create(&LEASES, &lease).await.unwrap();
    server.stop().await;
    worker.spawn(join);
    until("the join waits", async || worker.log().contains("trying again")).await;
    server.start("").await;
    until("the join finds the claim", async || worker.log().contains("another join has claimed")).await;
    let status = json!({"addresses": [{"type": "InternalIP", "address": worker.address()}]});
    server.client().create(&NODES, &json!({"metadata": {"name": worker.name()}, "status": status})).await.unwrap();
    assert!(!worker.exited().await.success() && worker.log().contains("give another --node-name"));
    assert_eq!(worker.must("ls /var/lib/rudder"), "rudder.lock");
}

async fn answers(client: &Client, path: &str) {
    until(path, async || client.ask(Method::GET, path, None).await.is_ok()).await;
}

/// Whether this is the one alternative name in the kubelet's serving certificate.
fn is_only_name(worker: &Machine, name: GeneralName<'_>) -> bool {
    let text = worker.must("cat /var/lib/rudder/pki/kubelet-server-current.pem");
    let (_, block) = x509_parser::pem::parse_x509_pem(text.as_bytes()).unwrap();
    block.parse_x509().unwrap().subject_alternative_name().unwrap().unwrap().value.general_names == [name]
}

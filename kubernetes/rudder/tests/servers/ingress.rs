//! The built-in Ingress, from the first Ingress to the last: its ports, certificates, and traffic through changes.

use std::{
    io,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use api_client::{
    Client, DeleteOptions, Patch, Selection,
    resource::{
        CONFIG_MAPS, DEPLOYMENTS, EVENTS, INGRESS_CLASSES, INGRESSES, NODES, PODS, SECRETS, SERVICES,
        SUBJECT_ACCESS_REVIEWS,
    },
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::{ClientConfig, RootCertStore, pki_types::CertificateDer};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, until, workloads};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinHandle,
};

use crate::PROGRAM;

const HOST: &str = "web.test";
const DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
const COPIES: &str = "kube-rudder-ingress";

pub async fn an_ingress_is_served_through_updates_and_restarts(lab: Lab) {
    let [server, worker] = lab.machines();
    server.start("").await;
    let client = server.client();
    client.create(&DEPLOYMENTS, &deployment("old")).await.unwrap();
    client.create(&SERVICES, &workloads::service("web")).await.unwrap();
    until("the class is the default", async || class(&client).await.annotation(DEFAULT) == Some("true")).await;
    assert_eq!(proxies(&server), [""; 0]);

    let other = server.background("other", "mkdir /run/empty; exec busybox httpd -f -p 80 -h /run/empty");
    until("the other program listens", async || TcpStream::connect((server.address(), 80)).await.is_ok()).await;
    client.create(&INGRESSES, &ingress()).await.unwrap();
    event(&client, "another program listens on port 80").await;
    event(&client, "there is no Secret web").await;
    other.signal(libc::SIGKILL);
    let first = write_certificate(&client).await;
    worker.join_worker(&server, "").await;
    has_addresses(&client, &[&server]).await;
    until("the page is served", async || get(server.address()).await.is_ok_and(|page| page.ends_with("old\n"))).await;
    until("the certificate is presented", async || presents(&server, &first).await).await;
    server.must(&format!("grep -q ^Uid:.65533 /proc/{}/status", proxies(&server)[0]));

    // A new cluster's default outlasts the controller's writes to the record.
    let record = client.get(&CONFIG_MAPS, "kube-system", "rudder-ingress-hosts").await.unwrap();
    assert_eq!(record["data"], json!({"shared-by-default": "true", "owners": "web.test default\n"}));

    // Only the label gives a worker the certificates, and no other Secret.
    assert!(proxies(&worker).is_empty() && !may_list_secrets(&client, &worker, COPIES).await);
    let label =
        |value: Object| Patch::Merge(json!({"metadata": {"labels": {"node-role.kubernetes.io/ingress": value}}}));
    client.patch(&NODES, "", worker.name(), &label("".into())).await.unwrap();
    has_addresses(&client, &[&server, &worker]).await;
    let second = write_certificate(&client).await;
    until("both have the new one", async || presents(&server, &second).await && presents(&worker, &second).await).await;
    assert!(!may_list_secrets(&client, &worker, "default").await);
    a_password_file_reaches_both(&client, [&server, &worker]).await;

    let load = Load::start(server.address());
    a_local_load_balancer_does_not_get_the_ports(&client).await;
    client.patch(&DEPLOYMENTS, "default", "web", &Patch::Merge(deployment("new"))).await.unwrap();
    workloads::gone(&client, &PODS, &Selection::all().namespace("default").labels("page=old")).await;
    assert!(get(server.address()).await.unwrap().ends_with("new\n"));
    client.patch(&NODES, "", worker.name(), &label(Object::Null)).await.unwrap();
    until("the worker has lost its proxy and its access", async || {
        proxies(&worker).is_empty() && !may_list_secrets(&client, &worker, COPIES).await
    })
    .await;

    let before = proxies(&server);
    server.kill().await;
    load.goes_on().await;
    server.restart().await;
    let third = write_certificate(&client).await;
    until("the restarted rudder feeds the proxy", async || presents(&server, &third).await).await;
    assert_eq!(proxies(&server), before);

    // A copy of the program counts as another release.
    let upgrade = tempfile::tempdir_in(std::path::Path::new(PROGRAM).parent().unwrap()).unwrap();
    std::fs::copy(PROGRAM, upgrade.path().join("rudder")).unwrap();
    server.set_program(upgrade.path().join("rudder"));
    server.restart().await;
    until("a new proxy has taken over", async || matches!(&proxies(&server)[..], [only] if *only != before[0])).await;
    load.goes_on().await;
    drop(load);

    server.must(&format!("kill -KILL {}", proxies(&server)[0]));
    until("the proxy is back", async || get(server.address()).await.is_ok()).await;
    let mut balanced = workloads::service("balanced");
    balanced["spec"]["externalIPs"] = json!([server.address()]);
    client.create(&SERVICES, &balanced).await.unwrap();
    event(&client, "belongs to the built-in Ingress").await;
    get(server.address()).await.unwrap();
    client.delete(&SERVICES, "default", "balanced", &DeleteOptions::default()).await.unwrap();
    has_addresses(&client, &[&server]).await;
    client.delete(&INGRESSES, "default", "web", &DeleteOptions::default()).await.unwrap();
    until("the ports are free", async || proxies(&server).is_empty()).await;
    server.must("rudder why -n kube-system svc/rudder-ingress --no-connect");

    client.create(&INGRESSES, &ingress()).await.unwrap();
    client.patch(&NODES, "", worker.name(), &label("".into())).await.unwrap();
    has_addresses(&client, &[&server, &worker]).await;
    until("the proxy's Service leads to both", async || {
        let path = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices/rudder-ingress-ipv4";
        let slice = client.request_bytes(http::Method::GET, path, None).await.unwrap_or_default();
        [&server, &worker].iter().all(|node| String::from_utf8_lossy(&slice).contains(&node.address().to_string()))
    })
    .await;
    disabling_frees_the_ports(&server, &worker).await;
}

/// The server watches the Secret by name, and the worker its copy.
async fn a_password_file_reaches_both(client: &Client, nodes: [&Machine; 2]) {
    let annotate = async |kind: Object, secret: Object| {
        let annotations = json!({
            "nginx.ingress.kubernetes.io/auth-type": kind, "nginx.ingress.kubernetes.io/auth-secret": secret,
            "nginx.ingress.kubernetes.io/ssl-redirect": kind.as_str().map(|_| "false"),
        });
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        client.patch(&INGRESSES, "default", "web", &patch).await.unwrap();
    };
    let all_answer = async |status: &str| {
        for node in nodes {
            let response = async || get(node.address()).await.unwrap_or_else(|error| error.to_string());
            until(status, async || response().await.starts_with(&format!("HTTP/1.1 {status}"))).await;
        }
    };
    annotate("basic".into(), "users".into()).await;
    all_answer("503").await;
    let users = json!({"auth": "user:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="});
    let secret = json!({"metadata": {"namespace": "default", "name": "users"}, "stringData": users});
    client.create(&SECRETS, &secret).await.unwrap();
    all_answer("401").await;
    annotate(Object::Null, Object::Null).await;
    all_answer("200").await;
    let copies = async || client.list(&SECRETS, &Selection::all().namespace(COPIES)).await.unwrap().items.len();
    until("only the certificate's copy is left", async || copies().await == 1).await;

    let page = format!("/api/v1/nodes/{}/proxy/metrics/ingress", nodes[1].name());
    let page = client.request_bytes(http::Method::GET, &page, None).await.unwrap();
    assert!(String::from_utf8_lossy(&page).contains("rudder_ingress_"));
}

async fn a_local_load_balancer_does_not_get_the_ports(client: &Client) {
    let mut local = workloads::service("web");
    local["metadata"]["name"] = "local".into();
    local["spec"]["type"] = "LoadBalancer".into();
    local["spec"]["externalTrafficPolicy"] = "Local".into();
    client.create(&SERVICES, &local).await.unwrap();
    until("the Service is refused", async || {
        let events = client.list(&EVENTS, &Selection::all().fields("involvedObject.name=local")).await.unwrap();
        events.items.iter().any(|event| event.text("/message").contains("belongs to the built-in Ingress"))
    })
    .await;
    client.delete(&SERVICES, "default", "local", &DeleteOptions::default()).await.unwrap();
}

/// Both nodes serve at first. The worker learns of the change after the controller has cleaned up.
async fn disabling_frees_the_ports(server: &Machine, worker: &Machine) {
    server.stop().await;
    worker.freeze();
    server.start("--disable ingress --change-disabled").await;
    let client = server.client();
    until("the class is gone", async || class(&client).await.is_null()).await;
    has_addresses(&client, &[]).await;
    let own = client.list(&SERVICES, &Selection::all().fields("metadata.name=rudder-ingress")).await.unwrap();
    assert!(own.items.is_empty());
    // This is what the worker writes if it sees its Node before the list of disabled parts.
    let state = Patch::Merge(json!({"metadata": {"annotations": {"rudder.io/ingress": "serving"}}}));
    client.patch(&NODES, "", worker.name(), &state).await.unwrap();
    worker.thaw();
    until("the proxies are gone", async || proxies(server).is_empty() && proxies(worker).is_empty()).await;
    until("the worker has lost its access", async || !may_list_secrets(&client, worker, COPIES).await).await;

    let mut successor = workloads::service("successor");
    successor["spec"]["type"] = "LoadBalancer".into();
    client.create(&SERVICES, &successor).await.unwrap();
    let has_address = |service: &Object| !service.items("/status/loadBalancer/ingress").is_empty();
    workloads::until(&client, &SERVICES, "successor", has_address).await;
}

pub async fn the_class_is_not_the_default_beside_another_controller(lab: Lab) {
    let server = lab.machine();
    server.start("--disable ingress").await;
    let client = server.client();
    let created = client.create(&INGRESSES, &ingress()).await.unwrap();
    assert!(created["spec"]["ingressClassName"].is_null());
    let check = || server.run("rudder why --ingress-migration && echo exit 0 || echo exit $?").1;
    let printed = check();
    assert!(["no Service web", "no Secret web", "exit 1"].iter().all(|part| printed.contains(part)), "{printed}");
    client.create(&SERVICES, &workloads::service("web")).await.unwrap();
    write_certificate(&client).await;
    let printed = check();
    assert!(printed.contains("default/web would work unchanged") && printed.contains("exit 0"), "{printed}");
    let labels = json!({"app.kubernetes.io/name": "ingress-nginx"});
    let metadata = json!({"namespace": "default", "name": "nginx", "labels": labels});
    let data = json!({"whitelist-source-range": "192.0.2.0/24", "use-gzip": "true"});
    client.create(&CONFIG_MAPS, &json!({"metadata": metadata, "data": data})).await.unwrap();
    let printed = check();
    assert!(printed.contains("does not read whitelist-source-range") && !printed.contains("use-gzip"), "{printed}");
    client.delete(&CONFIG_MAPS, "default", "nginx", &DeleteOptions::default()).await.unwrap();
    let metadata = json!({"name": "public", "annotations": {DEFAULT: "true"}});
    let public = json!({"metadata": metadata, "spec": {"controller": "k8s.io/ingress-nginx"}});
    client.create(&INGRESS_CLASSES, &public).await.unwrap();
    let printed = check();
    assert!(printed.contains("set ingressClassName to nginx") && printed.contains("exit 1"), "{printed}");
    client.delete(&INGRESS_CLASSES, "", "public", &DeleteOptions::default()).await.unwrap();
    let of_class = |name: Option<&str>| Patch::Merge(json!({"spec": {"ingressClassName": name}}));
    client.patch(&INGRESSES, "default", "web", &of_class(Some("traefik"))).await.unwrap();
    let printed = check();
    assert!(printed.contains("does not serve the class traefik"), "{printed}");
    client.patch(&INGRESSES, "default", "web", &of_class(None)).await.unwrap();

    let created = schema::time::parse(created.text("/metadata/creationTimestamp")).unwrap();
    until("the Ingress is older than the next start", async || {
        (time::OffsetDateTime::now_utc() - created).whole_seconds() > 0
    })
    .await;
    server.stop().await;
    server.start("--change-disabled").await;
    until("the class exists", async || !class(&client).await.is_null()).await;
    assert_eq!(class(&client).await.annotation(DEFAULT), None);

    let by_default = Patch::Merge(json!({"metadata": {"annotations": {DEFAULT: "true"}}}));
    client.patch(&INGRESS_CLASSES, "", "rudder", &by_default).await.unwrap();
    has_addresses(&client, &[&server]).await;
    let metadata = json!({"namespace": "kube-system", "name": "rudder-ingress"});
    let data = json!({"published-addresses": "203.0.113.1, Home.example, 10.0.0"});
    client.create(&CONFIG_MAPS, &json!({"metadata": metadata, "data": data})).await.unwrap();
    let published = json!([{"ip": "203.0.113.1"}, {"hostname": "home.example"}]);
    workloads::until(&client, &INGRESSES, "web", |it| it["status"]["loadBalancer"]["ingress"] == published).await;

    let metadata = json!({"name": "other", "annotations": {DEFAULT: "true"}});
    client
        .create(&INGRESS_CLASSES, &json!({"metadata": metadata, "spec": {"controller": "other.test/x"}}))
        .await
        .unwrap();
    has_addresses(&client, &[]).await;
    until("the other class is the only default", async || class(&client).await.annotation(DEFAULT).is_none()).await;
    until("the ports are free", async || proxies(&server).is_empty()).await;
}

/// Its pods stop accepting at SIGTERM, before any node knows that they are terminating, and finish their requests.
fn deployment(page: &str) -> Object {
    let mut deployment = workloads::deployment("web", page);
    let template = &mut deployment["spec"]["template"];
    template["metadata"]["labels"]["page"] = page.into();
    template["spec"]["terminationGracePeriodSeconds"] = 60.into();
    template["spec"]["containers"][0]["readinessProbe"]["timeoutSeconds"] = 10.into();
    template["spec"]["containers"][0]["command"][3] = format!(
        "trap 'kill $!; wait; while busybox pidof httpd; do sleep 0.1; done; exit' TERM
         echo {page} >/index.html; httpd -f -h / & wait"
    )
    .into();
    deployment
}

fn ingress() -> Object {
    let path =
        json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}});
    json!({
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"rules": [{"host": HOST, "http": {"paths": [path]}}], "tls": [{"hosts": [HOST], "secretName": "web"}]},
    })
}

async fn class(client: &Client) -> Object {
    client.get(&INGRESS_CLASSES, "", "rudder").await.unwrap_or_default()
}

async fn event(client: &Client, text: &str) {
    until(text, async || {
        let events = client.list(&EVENTS, &Selection::all()).await.unwrap();
        events.items.iter().any(|event| event.text("/message").contains(text))
    })
    .await;
}

async fn has_addresses(client: &Client, nodes: &[&Machine]) {
    workloads::until(client, &INGRESSES, "web", |ingress| {
        let addresses = ingress.items("/status/loadBalancer/ingress").iter().map(|entry| entry.text("/ip"));
        addresses.eq(nodes.iter().map(|node| node.address().to_string()))
    })
    .await;
}

async fn write_certificate(client: &Client) -> CertificateDer<'static> {
    let generated = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let [chain, key] = [generated.cert.pem(), generated.signing_key.serialize_pem()].map(|pem| STANDARD.encode(pem));
    let object = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "web"},
        "type": "kubernetes.io/tls", "data": {"tls.crt": chain, "tls.key": key},
    });
    let patch = Patch::Apply { object, manager: "test".into(), force: true };
    // The first request after a restart may find the old connection.
    until("the Secret is written", async || client.patch(&SECRETS, "default", "web", &patch).await.is_ok()).await;
    generated.cert.der().clone()
}

async fn presents(node: &Machine, certificate: &CertificateDer<'static>) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let Ok(stream) = TcpStream::connect((node.address(), 443)).await else { return false };
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(HOST.try_into().unwrap(), stream).await.is_ok()
}

async fn may_list_secrets(client: &Client, node: &Machine, namespace: &str) -> bool {
    let review = json!({"spec": {
        "user": format!("system:node:{}", node.name()), "groups": ["system:nodes"],
        "resourceAttributes": {"verb": "list", "resource": "secrets", "namespace": namespace},
    }});
    client.create(&SUBJECT_ACCESS_REVIEWS, &review).await.unwrap()["status"]["allowed"] == true
}

/// Returns the response, unless its status is not 200.
async fn get(address: Ipv4Addr) -> io::Result<String> {
    let mut stream = TcpStream::connect((address, 80)).await?;
    let mut response = String::new();
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    if response.starts_with("HTTP/1.1 200") { Ok(response) } else { Err(io::Error::other(response)) }
}

/// Requests, one after the other, until the first that fails.
struct Load {
    answered: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Load {
    fn start(address: Ipv4Addr) -> Self {
        let answered = Arc::new(AtomicUsize::new(0));
        let count = answered.clone();
        let task = tokio::spawn(async move {
            loop {
                get(address).await.expect("no request is lost");
                count.fetch_add(1, Relaxed);
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        });
        Self { answered, task }
    }

    async fn goes_on(&self) {
        let before = self.answered.load(Relaxed);
        until("more requests are answered", async || {
            assert!(!self.task.is_finished(), "a request has failed");
            self.answered.load(Relaxed) > before + 10
        })
        .await;
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The IDs of the proxy processes that have not exited.
fn proxies(node: &Machine) -> Vec<String> {
    let found = node.run("grep -hs '(rudder-ingress) [^Z]' /proc/[0-9]*/stat").1;
    found.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
}

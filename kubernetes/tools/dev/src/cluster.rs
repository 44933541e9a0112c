//! Starts and stops the store, the API server, the controllers, the scheduler and the simulated nodes.

use std::{
    collections::{BTreeSet, HashMap},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use api_client::{
    Cache, Client, Patch, Selection,
    resource::{ENDPOINT_SLICES, LEASES, SERVICE_ACCOUNTS},
};
use apiserver::{Config, FrontProxy, ServiceAccounts};
use control_plane::{halt::Halt, loopback::Loopback, store::Store};
use credentials::{
    certificates::{Keys, Subject, ensure_ecdsa_token_key},
    generation::KeyGeneration,
    kubeconfig,
};
use host::{files, supervisor::Supervisor};
use parking_lot::Mutex;
use schema::time;
use serde_json::json;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    copy::Copied,
    directory::Directory,
    egress::{self, Reach},
    nodes,
};

const MASTERS: &[&str] = &["system:masters"];
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
const FRONT_PROXY: &str = "front-proxy-client";
const CONTROLLERS_TIMEOUT: Duration = Duration::from_secs(120);

pub fn store_endpoint(directory: &Directory) -> String {
    format!("unix://{}", directory.socket("store.sock"))
}

pub async fn start_store(directory: &Directory) -> anyhow::Result<Store> {
    let client = store_endpoint(directory);
    let peer = format!("unix://{}", directory.socket("store-peer.sock"));
    let arguments = vec![
        "--name=dev".to_owned(),
        format!("--data-dir={}", directory.path().join("store").display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=dev={peer}"),
        "--unsafe-no-fsync".to_owned(),
    ];
    Store::embedded(arguments, &CancellationToken::new()).await.map_err(Halt::into_error)
}

pub struct Cluster {
    pub kubeconfig: PathBuf,
    server: apiserver::Handle,
    supervisor: Supervisor,
}

impl Cluster {
    /// Returns when pods can be created and scheduled.
    pub async fn start(
        directory: &Directory,
        store: &Store,
        new_nodes: u16,
        copied: Option<Copied>,
    ) -> anyhow::Result<Self> {
        let pki = directory.path().join("pki");
        ensure_ecdsa_token_key(&pki)?;
        let generation = Arc::new(KeyGeneration::open(&pki)?);
        let keys = &generation.keys;
        let server = store.start_api_server(api_server_config(directory, keys, copied.as_ref())?).await?;
        let loopback = Loopback::new(server.service(), watch::channel(generation.clone()).1)?;
        let client = loopback.client("rudder:dev", MASTERS)?.with_user_agent("rudder-dev");
        if copied.is_none() {
            addons::objects::reconcile_storage_class(client.clone()).await.context("the default StorageClass")?;
        }
        // The nodes are Ready before the controllers start, which therefore evict none of a copy's pods.
        let mut names: BTreeSet<String> = copied.into_iter().flat_map(|copied| copied.nodes).collect();
        nodes::register(&client, &mut names, new_nodes).await?;

        hold_leases(&client).await?;
        let mut supervisor = Supervisor::default();
        let controllers = controller_options(&loopback, keys)?;
        supervisor.spawn("controllers", move |stop| controllers::run(controllers.clone(), stop));
        let scheduler = loopback.client("system:kube-scheduler", &[])?.with_user_agent("kube-scheduler");
        supervisor
            .spawn("scheduler", move |stop| scheduler::run(scheduler.clone(), scheduler::Options::default(), stop));
        let kubelet = client.clone();
        supervisor.spawn("simulated nodes", move |stop| nodes::run(kubelet.clone(), names.clone(), stop));
        // The timeout only turns a start that hangs into an error.
        let created = timeout(CONTROLLERS_TIMEOUT, default_account(client.clone())).await;
        created.context("the controllers have not created the default service account: --log=warn may say why")?;
        client.create(&ENDPOINT_SLICES, &api_endpoint()).await.context("the endpoint of the Service kubernetes")?;

        let url = format!("https://{}", server.address().context("the API server does not listen")?);
        let admin = keys.authority.issue(&Subject { user: kubeconfig::ADMIN_USER, groups: MASTERS, hosts: &[] })?;
        let text = kubeconfig::with_certificate(&url, keys.authority.certificate(), "rudder-dev", "admin", &admin);
        let kubeconfig = directory.secret_path().join("kubeconfig");
        files::write(&kubeconfig, &text, 0o600)?;
        Ok(Self { kubeconfig, server, supervisor })
    }

    pub async fn stop(self) {
        self.supervisor.stop().await;
        self.server.stop().await;
    }
}

fn api_server_config(directory: &Directory, keys: &Keys, copied: Option<&Copied>) -> anyhow::Result<Config> {
    let Keys { authority, front_proxy, service_accounts } = keys;
    let hosts = ["localhost", "127.0.0.1"].map(str::to_owned);
    let kubelet = authority.issue(&Subject { user: "simulated-kubelet", groups: &[], hosts: &hosts })?;
    let reach = if copied.is_some() { Reach::Nothing } else { Reach::LocalServices };
    let mut config = Config {
        store: vec![store_endpoint(directory)],
        // The kernel selects a free port as it binds the listener.
        listen: Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
        serving: Some(authority.issue(&Subject { user: "kube-apiserver", groups: &[], hosts: &hosts })?),
        client_ca: Some(authority.certificate().into()),
        front_proxy: Some(FrontProxy::usual(front_proxy.certificate().into(), FRONT_PROXY)),
        proxy_client: Some(front_proxy.issue(&Subject { user: FRONT_PROXY, groups: &[], hosts: &[] })?),
        service_accounts: Some(ServiceAccounts {
            issuers: vec![ISSUER.to_owned()],
            // The default would name port 0.
            keys_url: Some(format!("{ISSUER}/openid/v1/jwks")),
            signing_key: service_accounts.clone().into(),
            ..ServiceAccounts::default()
        }),
        bootstrap_tokens: false,
        egress: egress::start(directory, reach, &kubelet)?,
        ..Config::default()
    };
    if let Some(copied) = copied {
        // Every local user reaches the port, and the original's flags may have kept its bindings for anonymous unused.
        config.anonymous = Some(false);
        // A webhook that cannot be reached would refuse every write that it matches.
        config.plugins =
            ["MutatingAdmissionWebhook", "ValidatingAdmissionWebhook"].map(|name| (name.to_owned(), false)).into();
        if !copied.service_ranges.is_empty() {
            config.service_ranges.clone_from(&copied.service_ranges);
        }
    }
    Ok(config)
}

/// Each controller has its own service account, as in a real cluster.
fn controller_options(loopback: &Loopback, keys: &Keys) -> anyhow::Result<controllers::Options> {
    const USER_AGENT: &str = "kube-controller-manager";
    let manager = loopback.client("system:kube-controller-manager", &[])?.with_user_agent(USER_AGENT);
    let loopback = loopback.clone();
    let fallback = manager.clone();
    let accounts = Mutex::new(HashMap::<String, Client>::new());
    let client_for = move |account: &str| {
        let connect = || match loopback.service_account(account) {
            Ok(client) => client.with_user_agent(USER_AGENT),
            Err(error) => {
                tracing::error!(account, "{error}");
                fallback.clone()
            }
        };
        accounts.lock().entry(account.to_owned()).or_insert_with(connect).clone()
    };
    let authority = keys.authority.certificate().to_owned();
    Ok(controllers::Options {
        root_ca: Some(authority.clone()),
        signer: Some((authority, keys.authority.key().to_owned())),
        service_account_key: Some(keys.service_accounts.clone()),
        ..controllers::Options::new(manager, client_for)
    })
}

/// Takes the leaders' Leases, from which `componentstatuses` are derived. Nobody competes, so they need no renewal.
async fn hold_leases(client: &Client) -> anyhow::Result<()> {
    const HOLDER: &str = "rudder-dev";
    let now = time::format_micro(time::now());
    for name in ["kube-controller-manager", "kube-scheduler"] {
        let object = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"namespace": "kube-system", "name": name},
            "spec": {"holderIdentity": HOLDER, "leaseDurationSeconds": i32::MAX, "renewTime": now},
        });
        let lease = Patch::Apply { object, manager: HOLDER.to_owned(), force: true };
        client.patch(&LEASES, "kube-system", name, &lease).await.with_context(|| format!("the Lease {name}"))?;
    }
    Ok(())
}

/// A simulated endpoint of the Service `kubernetes`, which would look broken without one. It cannot be 127.0.0.1.
fn api_endpoint() -> schema::Object {
    // The second label tells `rudder why` that Ingresses and load balancers get no address here.
    let labels = json!({"kubernetes.io/service-name": "kubernetes", "dev.rudder.io/simulated": "true"});
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"namespace": "default", "name": "kubernetes", "labels": labels},
        "addressType": "IPv4", "ports": [{"name": "https", "port": 6443, "protocol": "TCP"}],
        "endpoints": [{"addresses": ["198.19.0.1"], "conditions": {"ready": true}}],
    })
}

/// Waits for the service account without which admission refuses pods in `default`.
async fn default_account(client: Client) {
    let selection = Selection::all().namespace("default").fields("metadata.name=default");
    let accounts = Cache::start(client, SERVICE_ACCOUNTS, selection);
    accounts.subscribe().recv().await;
}

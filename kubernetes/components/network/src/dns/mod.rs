//! The cluster's DNS server. Every node runs one at the same address, which the kubelet writes into the pods'
//! `resolv.conf`. The address is on the node's loopback interface, so a query is answered on the client's own node,
//! without a proxy, a pod or a conntrack entry.
//!
//! If a Service `kube-dns` has that address and has endpoints, as when CoreDNS is installed, the service proxy
//! redirects the queries before they arrive here.
//!
//! [`run`] serves from the informers of its process, [`detached`] in a process that outlives them. Both follow the
//! settings in [`CONFIG_MAP`] and [`COREDNS_CONFIG_MAP`].

mod answer;
mod cache;
mod cluster;
mod connections;
mod coredns;
mod custom;
pub mod detached;
mod exchange;
mod forward;
mod health;
mod host;
mod lookup;
mod metrics;
mod mirror;
mod server;
mod sockets;
mod wire;
mod zone;

use std::{net::IpAddr, sync::Arc};

use api_client::{Client, EventRecorder};
use api_types::{
    core::{IPFamilyPolicy, Protocol, Service, ServicePort, ServiceSpec},
    meta::ObjectMeta,
};
use futures::future::BoxFuture;
use hickory_proto::rr::Name;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::{
    cluster::{Cluster, Informers},
    custom::Custom,
    forward::Forwarder,
    host::Host,
    server::Server,
    sockets::Sockets,
    zone::Zone,
};
pub use self::{
    coredns::COREDNS_CONFIG_MAP, custom::CONFIG_MAP, forward::forwarding_servers, host::remove, metrics::metrics_text,
};
pub use self::{
    forward::{Resolvers, name_servers},
    zone::PodNames,
};
use crate::{
    Error,
    objects::SERVICE_PROXY_NAME_LABEL,
    settings::{self, WARN_EVERY, WarningEvents},
};

#[derive(Clone, Debug)]
pub struct Options {
    /// The addresses to listen on. Those that no interface has are added to the loopback interface.
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    /// The cluster domain, such as `cluster.local`.
    pub domain: String,
    /// The TTL of the cluster's records, in seconds.
    pub ttl: u32,
    pub pods: PodNames,
    /// The upstream resolvers for names outside the cluster.
    pub resolvers: Resolvers,
}

impl Options {
    pub fn new(address: IpAddr) -> Self {
        Self {
            addresses: vec![address],
            port: 53,
            domain: "cluster.local".into(),
            ttl: 30,
            pods: PodNames::Unverified,
            resolvers: Resolvers::File("/etc/resolv.conf".into()),
        }
    }

    fn zone(&self) -> Result<Zone, Error> {
        let mut domain = Name::from_ascii(&self.domain)
            .map_err(|error| Error::ClusterDomain { domain: self.domain.clone(), cause: error.into() })?;
        domain.set_fqdn(true);
        Ok(Zone { domain: domain.to_lowercase(), ttl: self.ttl, pods: self.pods, addresses: self.addresses.clone() })
    }
}

/// Serves DNS until `stop`, from the client's shared informers.
pub fn run(client: Client, options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let server = new_server(&options, Informers::new(&client, options.pods))?;
        let mut host = Host::new(&options.addresses).await?;
        let (sockets, redirected) = Sockets::bind(&options, false)?;
        let serving = sockets.serve(&server);
        let mut own = settings::watch(&client, CONFIG_MAP).subscribe();
        let mut coredns = settings::watch(&client, COREDNS_CONFIG_MAP).subscribe();
        let follow_settings = async {
            loop {
                let change = tokio::select! {
                    change = own.recv() => change,
                    change = coredns.recv() => change,
                };
                match &change.new {
                    Some(map) => server.configure(map),
                    None => server.configure(&mirror::emptied(change.object())),
                }
            }
        };
        stop.run_until_cancelled(futures::future::join(host.maintain(async { redirected }), follow_settings)).await;
        serving.shutdown().await;
        host.remove().await
    })
}

/// Records an event for each entry of [`CONFIG_MAP`] and [`COREDNS_CONFIG_MAP`] that is not applied. One process in the
/// cluster is enough. It returns only if the options are invalid.
pub async fn report_errors(client: Client, options: Options) -> Result<(), Error> {
    let zone = options.zone()?;
    let maps = settings::watch(&client, CONFIG_MAP);
    let coredns_maps = settings::watch(&client, COREDNS_CONFIG_MAP);
    let mut changes = maps.subscribe();
    let mut coredns_changes = coredns_maps.subscribe();
    let mut warnings = WarningEvents::new(EventRecorder::new(client, "rudder-dns", ""));
    loop {
        tokio::select! {
            _ = changes.recv() => {}
            _ = coredns_changes.recv() => {}
            () = sleep(WARN_EVERY) => {}
        }
        let map = maps.get(settings::NAMESPACE, CONFIG_MAP).unwrap_or_default();
        let coredns_map = coredns_maps.get(settings::NAMESPACE, COREDNS_CONFIG_MAP).unwrap_or_default();
        let mut custom = Custom::parse(&map, &zone);
        let (_, coredns_errors) = coredns::read(&coredns_map, &zone, &mut custom);
        let own = custom.errors.iter().map(|error| (&*map, error));
        let all = own.chain(coredns_errors.iter().map(|error| (&*coredns_map, error)));
        warnings.set(all.map(|(map, error)| (map as _, settings::INVALID, error.as_str())));
    }
}

fn new_server<C: Cluster + Send + Sync + 'static>(options: &Options, cluster: C) -> Result<Arc<Server<C>>, Error> {
    let forwarder = Forwarder::new(options.resolvers.clone(), options.addresses.clone());
    Ok(Arc::new(Server::new(options.zone()?, cluster, forwarder)))
}

/// Returns the Service that makes the DNS server visible to users. Its label makes service proxies ignore it.
pub fn service(options: &Options) -> Service {
    let labels = [
        ("k8s-app", "kube-dns"),
        ("kubernetes.io/cluster-service", "true"),
        ("kubernetes.io/name", "CoreDNS"),
        (SERVICE_PROXY_NAME_LABEL, "rudder-dns"),
    ];
    let port = |name: &str, protocol| ServicePort { name: name.into(), port: 53, protocol, ..ServicePort::default() };
    let mut service = Service {
        metadata: ObjectMeta { labels: labels.into(), ..ObjectMeta::named("kube-system", "kube-dns") },
        spec: ServiceSpec {
            cluster_ip: options.addresses[0].into(),
            ports: [port("dns", Protocol::UDP), port("dns-tcp", Protocol::TCP)].into(),
            ..ServiceSpec::default()
        },
        ..Service::default()
    };
    if let [first, second] = options.addresses[..]
        && first.is_ipv4() != second.is_ipv4()
    {
        service.spec.cluster_ips = [first.into(), second.into()].into();
        service.spec.ip_family_policy = Some(IPFamilyPolicy::RequireDualStack);
    }
    service
}

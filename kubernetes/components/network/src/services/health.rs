//! kube-proxy's health and metrics endpoints, and the health check node ports that load balancers probe.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api_client::{
    Client, Key,
    metrics::{encode, process},
};
use api_types::{
    ApiObject,
    core::{Node, Service, ServiceExternalTrafficPolicy, ServiceType},
    discovery::EndpointSlice,
};
use host::task::SpawnInSet as _;
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::json;
use time::OffsetDateTime;
use tokio::{
    net::TcpListener,
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use super::metrics::Metrics;
use crate::{
    Error,
    http::{HttpResponse, listen, response, serve},
    kernel::Family,
    objects,
    retry::Retry,
};

/// The proxy is unhealthy if a change has waited this long to reach the kernel.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
const JSON: &str = "application/json";
/// The taint of a node that the cluster autoscaler is about to remove.
const TO_BE_DELETED_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

/// A Service's `healthCheckNodePort`, where load balancers check whether this node has endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    pub port: u16,
    pub local_endpoints: usize,
}

/// Only a LoadBalancer Service with `externalTrafficPolicy: Local` has a health check.
pub fn check(service: &Service, slices: &[Arc<EndpointSlice>], node: &str) -> Option<HealthCheck> {
    if service.label(objects::SERVICE_PROXY_NAME_LABEL).is_some() {
        return None;
    }
    let spec = &service.spec;
    if spec.type_ != ServiceType::LoadBalancer || spec.external_traffic_policy != ServiceExternalTrafficPolicy::Local {
        return None;
    }
    let port = u16::try_from(spec.health_check_node_port).ok().filter(|port| *port != 0)?;
    let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
    let local = endpoints.filter(|endpoint| objects::is_on_node(endpoint, node) && objects::is_ready(endpoint));
    let mut addresses: Vec<_> = local.map(|endpoint| endpoint.addresses.first().map(|ip| ip.as_str())).collect();
    addresses.sort_unstable();
    addresses.dedup();
    // A pod of a dual-stack Service has an endpoint in each family, and counts once.
    let ipv6 = addresses.iter().flatten().filter(|address| address.contains(':')).count();
    Some(HealthCheck { port, local_endpoints: ipv6.max(addresses.len() - ipv6) })
}

#[derive(Default)]
struct State {
    updated: Option<OffsetDateTime>,
    waiting_since: Option<Instant>,
    is_node_ineligible: bool,
    checks: BTreeMap<Key, HealthCheck>,
}

#[derive(Default)]
pub struct Health {
    state: Mutex<State>,
    listeners: Mutex<BTreeMap<(Key, SocketAddr), AbortHandle>>,
    pub metrics: Metrics,
    /// The client whose requests the metrics page shows.
    client: Option<Client>,
}

impl Health {
    pub fn new(client: Client) -> Self {
        Self { client: Some(client), ..Self::default() }
    }

    pub fn metrics_text(&self) -> String {
        let requests = self.client.as_ref().map(Client::request_metrics).unwrap_or_default();
        encode([self.metrics.gather(), requests, process()].concat())
    }

    /// Records that a change is waiting to reach the kernel.
    pub fn queued(&self, families: &[Family]) {
        self.state.lock().waiting_since.get_or_insert_with(Instant::now);
        self.metrics.queued(families);
    }

    pub fn synced(&self, families: &[Family], took: Duration, is_full_sync: bool) {
        let mut state = self.state.lock();
        state.waiting_since = None;
        state.updated = Some(OffsetDateTime::now_utc());
        self.metrics.synced(families, took, is_full_sync);
    }

    /// `/healthz` fails while the Node is missing or about to be removed, so that load balancers drain it.
    pub fn node(&self, node: Option<&Node>) {
        let is_tainted = |node: &Node| node.spec.taints.iter().any(|taint| taint.key == TO_BE_DELETED_TAINT);
        self.state.lock().is_node_ineligible = node.is_none_or(|node| node.is_deleted() || is_tainted(node));
    }

    fn healthy(&self) -> bool {
        self.state.lock().waiting_since.is_none_or(|since| since.elapsed() < SYNC_TIMEOUT)
    }

    /// Serves exactly these health checks on these addresses from now on.
    pub fn set_checks(self: &Arc<Self>, checks: &BTreeMap<Key, HealthCheck>, addresses: &[IpAddr]) {
        self.state.lock().checks.clone_from(checks);
        let mut listeners = self.listeners.lock();
        listeners.retain(|(service, at), task| {
            let stays =
                addresses.contains(&at.ip()) && checks.get(service).is_some_and(|check| check.port == at.port());
            if !stays {
                task.abort();
            }
            stays
        });
        for (service, check) in checks {
            for at in addresses.iter().map(|address| SocketAddr::new(*address, check.port)) {
                let start = || host::task::spawn(self.clone().run_health_check(service.clone(), at)).abort_handle();
                listeners.entry((service.clone(), at)).or_insert_with(start);
            }
        }
    }

    /// The port may still be in use, by the kube-proxy that this proxy replaces or for a deleted Service.
    async fn run_health_check(self: Arc<Self>, service: Key, at: SocketAddr) {
        let mut retry = Retry::new(super::PART);
        loop {
            let bind = async { TcpListener::bind(at).await.map_err(|source| Error::Listen { at, source }) };
            if let Some(listener) = retry.run("a health check node port is not served", bind).await {
                return serve(listener, move |_| self.serve_health_check(&service)).await;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    fn serve_health_check(&self, service: &Key) -> HttpResponse {
        let healthy = self.healthy();
        let count = self.state.lock().checks.get(service).map_or(0, |check| check.local_endpoints);
        let status = if healthy && count > 0 { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let body = json!({
            "service": {"namespace": service.namespace, "name": service.name},
            "localEndpoints": count,
            "serviceProxyHealthy": healthy,
        });
        let mut response = response(status, JSON, format!("{body:#}"));
        response.headers_mut().insert("x-load-balancing-endpoint-weight", count.into());
        response
    }

    fn serve_health(&self, path: &str) -> HttpResponse {
        let (with_node, counter) = match path {
            "/healthz" => (true, &self.metrics.healthz_total),
            "/livez" => (false, &self.metrics.livez_total),
            _ => return response(StatusCode::NOT_FOUND, "text/plain; charset=utf-8", "404 page not found\n"),
        };
        let is_proxy_healthy = self.healthy();
        let state = self.state.lock();
        let healthy = is_proxy_healthy && !(with_node && state.is_node_ineligible);
        let time = |time: OffsetDateTime| schema::time::format(time);
        let now = time(OffsetDateTime::now_utc());
        let updated = state.updated.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), time);
        let mut body = json!({
            "lastUpdated": if healthy { &now } else { &updated },
            "currentTime": now,
            "healthy": is_proxy_healthy,
            "status": {"IPv4": {"lastUpdated": updated, "healthy": is_proxy_healthy}},
        });
        if with_node {
            body["nodeEligible"] = (!state.is_node_ineligible).into();
        }
        let status = if healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        counter.with_label_values(&[status.as_str()]).inc();
        response(status, JSON, body.to_string())
    }

    fn serve_metrics(&self, path: &str) -> HttpResponse {
        const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
        match path {
            "/healthz" => response(StatusCode::OK, TEXT, "ok"),
            "/proxyMode" => response(StatusCode::OK, TEXT, "nftables"),
            "/metrics" => response(StatusCode::OK, TEXT, self.metrics_text()),
            _ => response(StatusCode::NOT_FOUND, TEXT, "404 page not found\n"),
        }
    }

    /// Serves `/healthz` and `/livez` at `healthz`, and `/metrics` at `metrics`, until the result is dropped.
    pub async fn listen(
        self: &Arc<Self>,
        healthz: Option<SocketAddr>,
        metrics: Option<SocketAddr>,
    ) -> Result<JoinSet<()>, Error> {
        let mut servers = JoinSet::new();
        let bind = |at: SocketAddr| listen(at).map_err(|source| Error::Listen { at, source });
        if let Some(at) = healthz {
            let health = self.clone();
            servers.spawn_boxed(serve(bind(at)?, move |path| health.serve_health(path)));
        }
        if let Some(at) = metrics {
            let health = self.clone();
            servers.spawn_boxed(serve(bind(at)?, move |path| health.serve_metrics(path)));
        }
        Ok(servers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::fixture;

    #[test]
    fn the_health_check_fails_without_local_endpoints() {
        let health = Health::default();
        let key = Key::new("a", "web");
        let set = |count| {
            health.state.lock().checks =
                BTreeMap::from([(key.clone(), HealthCheck { port: 1, local_endpoints: count })])
        };
        set(0);
        assert_eq!(health.serve_health_check(&key).status(), StatusCode::SERVICE_UNAVAILABLE);
        set(2);
        let response = health.serve_health_check(&key);
        assert_eq!(
            (response.status(), &response.headers()["x-load-balancing-endpoint-weight"]),
            (StatusCode::OK, &"2".parse().unwrap())
        );
    }

    #[test]
    fn a_dual_stack_pod_counts_once() {
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30000});
        let slice = |address| fixture(json!({"endpoints": [{"addresses": [address], "nodeName": "a"}]}));
        let check = check(&fixture(json!({"spec": spec})), &[slice("10.1.0.2"), slice("fd00::2")], "a");
        assert_eq!(check.unwrap().local_endpoints, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn changes_that_wait_too_long_are_unhealthy() {
        let health = Health::default();
        health.node(Some(&Node::default()));
        health.queued(&[Family::V4]);
        assert_eq!(health.serve_health("/healthz").status(), StatusCode::OK);
        tokio::time::advance(SYNC_TIMEOUT).await;
        assert_eq!(health.serve_health("/livez").status(), StatusCode::SERVICE_UNAVAILABLE);
        health.synced(&[Family::V4], Duration::ZERO, false);
        assert_eq!(health.serve_health("/healthz").status(), StatusCode::OK);
        health.node(Some(&fixture(json!({"spec": {"taints": [{"key": TO_BE_DELETED_TAINT}]}}))));
        assert_eq!(health.serve_health("/healthz").status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(health.serve_health("/livez").status(), StatusCode::OK);
    }

    #[test]
    fn only_load_balancers_with_the_policy_local_have_a_health_check() {
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 32000});
        let slice = |endpoints| vec![fixture(json!({"endpoints": endpoints}))];
        let endpoints = json!([
            {"addresses": ["10.0.0.1"], "nodeName": "a"},
            {"addresses": ["10.0.0.2"], "nodeName": "b"},
            {"addresses": ["10.0.0.3"], "nodeName": "a", "conditions": {"ready": false}},
        ]);
        let found = check(&fixture(json!({"spec": spec})), &slice(endpoints), "a");
        assert_eq!(found, Some(HealthCheck { port: 32000, local_endpoints: 1 }));
        assert_eq!(check(&fixture(json!({"spec": {"type": "NodePort"}})), &[], "a"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_health_check_is_served_once_its_port_is_free() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let health = Arc::new(Health::default());
        let at = taken.local_addr().unwrap();
        let checks = BTreeMap::from([(Key::new("a", "web"), HealthCheck { port: at.port(), local_endpoints: 1 })]);
        health.set_checks(&checks, &[at.ip()]);
        tokio::time::sleep(Duration::from_secs(30)).await;
        drop(taken);
        tokio::time::sleep(Duration::from_secs(30)).await;
        std::net::TcpStream::connect(at).unwrap();
    }

    #[test]
    fn the_health_check_of_another_proxys_service_is_left_to_it() {
        let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 32000});
        let metadata = json!({"labels": {"service.kubernetes.io/service-proxy-name": "other"}});
        assert_eq!(check(&fixture(json!({"metadata": metadata, "spec": spec})), &[], "a"), None);
    }
}

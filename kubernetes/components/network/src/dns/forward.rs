//! Resolves names outside the cluster: from the host entries, a stub domain's servers or the upstream resolvers.

use std::{
    collections::HashMap,
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::Name,
};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::timeout};
use tracing::warn;

use super::{
    cache::{Dnssec, ResponseCache},
    custom::{Custom, Hosts},
    exchange,
    health::Health,
    metrics,
    server::MAX_EDNS_SIZE,
};

/// The number of concurrent queries to the upstream resolvers, and to one stub domain. Further ones are refused.
const MAX_CONCURRENT: usize = 1000;
const MAX_CONCURRENT_STUB: usize = 250;
/// The timeout for all attempts together.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the resolver file is checked for changes.
const RELOAD_EVERY: Duration = Duration::from_secs(5);
/// The stub of systemd-resolved, and the file that lists the servers behind it.
const RESOLVED_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));
const RESOLVED_SERVERS: &str = "/run/systemd/resolve/resolv.conf";

#[derive(Clone, Debug)]
pub enum Resolvers {
    /// The `nameserver` lines of a file such as `/etc/resolv.conf`. systemd-resolved's stub stands for its servers.
    File(PathBuf),
    These(Vec<SocketAddr>),
}

pub struct Forwarder {
    resolvers: Resolvers,
    /// This server's own addresses. Forwarding to them would loop.
    own: Vec<IpAddr>,
    resolver_file: Mutex<ResolverFile>,
    routes: Mutex<Arc<Routes>>,
}

/// Everything that depends on the settings. A query that is under way when they change fills only the old cache.
struct Routes {
    hosts: Hosts,
    stub_domains: HashMap<Name, Route>,
    other_names: Route,
    cache: Mutex<ResponseCache>,
}

/// Each has its own limit, so that a stub domain whose servers are dead does not hold up other names.
struct Route {
    /// `None` stands for the node's resolvers.
    servers: Option<Vec<SocketAddr>>,
    in_flight: Semaphore,
    health: Health,
}

impl Routes {
    fn new(Custom { hosts, stub_domains, upstreams, .. }: Custom) -> Arc<Self> {
        let route = |servers, limit| Route { servers, in_flight: Semaphore::new(limit), health: Health::default() };
        let stub = |(domain, servers)| (domain, route(servers, MAX_CONCURRENT_STUB));
        Arc::new(Self {
            hosts,
            stub_domains: stub_domains.into_iter().map(stub).collect(),
            other_names: route((!upstreams.is_empty()).then_some(upstreams), MAX_CONCURRENT),
            cache: Mutex::default(),
        })
    }

    /// The route of the longest stub domain that has the name.
    fn route(&self, name: &Name) -> &Route {
        let stub = (1..=name.iter().count()).rev().find_map(|labels| self.stub_domains.get(&name.trim_to(labels)));
        stub.unwrap_or(&self.other_names)
    }

    /// The response from the host entries or the cache.
    fn known(&self, request: &Message, query: &Query) -> Option<Message> {
        let Some(answers) = self.hosts.answer(query) else {
            return self.cache.lock().get(query, Dnssec::of(request), Instant::now());
        };
        let mut response = Message::response(request.metadata.id, OpCode::Query);
        response.answers = answers;
        Some(response)
    }
}

#[derive(Default)]
struct ResolverFile {
    checked_at: Option<Instant>,
    /// Whether the last check has warned. A lasting fault is logged once.
    has_warned: bool,
    resolvers: Vec<SocketAddr>,
}

impl Forwarder {
    pub fn new(resolvers: Resolvers, own: Vec<IpAddr>) -> Self {
        Self { resolvers, own, resolver_file: Mutex::default(), routes: Mutex::new(Routes::new(Custom::default())) }
    }

    /// Replaces the settings, and empties the cache.
    pub fn configure(&self, custom: Custom) {
        *self.routes.lock() = Routes::new(custom);
    }

    /// Returns the response to `query` if no other server must be asked for it.
    pub fn known(&self, request: &Message, query: &Query) -> Option<Message> {
        self.routes.lock().known(request, query)
    }

    /// Resolves `query` upstream, with the flags of the client's request. An error is the response code for the client.
    pub async fn forward(&self, request: &Message, query: &Query, is_tcp: bool) -> Result<Message, ResponseCode> {
        let routes = self.routes.lock().clone();
        if let Some(response) = routes.known(request, query) {
            return Ok(response);
        }
        metrics::cache_miss();
        let Route { servers, in_flight, health } = routes.route(query.name());
        let _permit = in_flight.try_acquire().map_err(|_| ResponseCode::Refused)?;
        let resolvers = health.order(servers.clone().unwrap_or_else(|| self.resolvers()));
        let mut upstream_query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        upstream_query.metadata.recursion_desired = request.metadata.recursion_desired;
        upstream_query.metadata.checking_disabled = request.metadata.checking_disabled;
        upstream_query.metadata.authentic_data = request.metadata.authentic_data;
        upstream_query.edns.clone_from(&request.edns);
        if let Some(edns) = &mut upstream_query.edns {
            edns.set_max_payload(edns.max_payload().min(MAX_EDNS_SIZE));
        }
        upstream_query.add_query(query.clone());

        let mut last = None;
        let attempts = async {
            for (attempt, resolver) in resolvers.iter().cycle().take(resolvers.len() * 2).enumerate() {
                if attempt >= resolvers.len() && last.is_some() {
                    return;
                }
                let response = if is_tcp {
                    exchange::tcp(*resolver, &upstream_query).await
                } else {
                    exchange::udp(*resolver, &upstream_query).await
                };
                let Some(response) = response else {
                    health.failed(*resolver);
                    continue;
                };
                health.responded(*resolver);
                // Another resolver may know what this one refuses or fails to find.
                let response = last.insert(response);
                if !matches!(response.metadata.response_code, ResponseCode::ServFail | ResponseCode::Refused) {
                    return;
                }
                // Of a failure only the code is kept during the next attempt, since its records may take megabytes.
                *response = Message::error_msg(response.metadata.id, OpCode::Query, response.metadata.response_code);
            }
        };
        let _ = timeout(TOTAL_TIMEOUT, attempts).await;
        let mut response = last.ok_or(ResponseCode::ServFail)?;
        routes.cache.lock().insert(query, Dnssec::of(request), &mut response, Instant::now());
        Ok(response)
    }

    pub fn resolvers(&self) -> Vec<SocketAddr> {
        let file = match &self.resolvers {
            Resolvers::These(resolvers) => return resolvers.clone(),
            Resolvers::File(file) => file,
        };
        let mut resolver_file = self.resolver_file.lock();
        if resolver_file.checked_at.is_some_and(|checked_at| checked_at.elapsed() < RELOAD_EVERY) {
            return resolver_file.resolvers.clone();
        }
        resolver_file.checked_at = Some(Instant::now());
        // The time of modification would miss a change of permissions, or of a link's target.
        let fault = match fs::read_to_string(file) {
            Ok(text) => {
                resolver_file.resolvers = forwarding_servers(&text);
                resolver_file.resolvers.retain(|resolver| !self.own.contains(&resolver.ip()));
                resolver_file.resolvers.is_empty().then(|| "no resolver for names outside the cluster".to_owned())
            }
            Err(error) => Some(format!("the node's resolvers cannot be read, so the last ones stay in use: {error}")),
        };
        if !std::mem::replace(&mut resolver_file.has_warned, fault.is_some())
            && let Some(fault) = fault
        {
            warn!(file = %file.display(), "{fault}");
        }
        resolver_file.resolvers.clone()
    }
}

/// The servers to which cluster DNS forwards, for the text of a resolv.conf.
///
/// systemd-resolved's stub answers from the node's `/etc/hosts`, which often has the node's public name at 127.0.1.1. A
/// pod that called that name would reach itself. So the servers behind the stub are asked instead, if it lists any.
pub fn forwarding_servers(text: &str) -> Vec<SocketAddr> {
    let behind_stub = || name_servers(&fs::read_to_string(RESOLVED_SERVERS).unwrap_or_default());
    without_stub(name_servers(text), behind_stub)
}

fn without_stub(mut servers: Vec<SocketAddr>, behind_stub: impl FnOnce() -> Vec<SocketAddr>) -> Vec<SocketAddr> {
    if let Some(stub) = servers.iter().position(|server| server.ip() == RESOLVED_STUB) {
        let behind = behind_stub();
        if !behind.is_empty() {
            servers.splice(stub..=stub, behind);
        }
    }
    servers
}

/// The servers in the text of a resolv.conf.
pub fn name_servers(text: &str) -> Vec<SocketAddr> {
    let servers = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.split_whitespace().next());
    let parse = |server: &str| match server.split_once('%') {
        // Routers often advertise their link-local address, which needs an interface: `fe80::1%eth0`.
        Some((address, zone)) => {
            let interface = zone.parse().ok().or_else(|| crate::kernel::links::index(zone))?;
            Some(std::net::SocketAddrV6::new(address.parse().ok()?, 53, 0, interface).into())
        }
        None => Some(SocketAddr::new(server.parse().ok()?, 53)),
    };
    servers.filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_resolvers_are_read() {
        let text = "# nameserver 1.1.1.1\nsearch x\nnameserver 10.0.0.1\n nameserver\tfd00::1 # second\n\
                    nameserver fe80::1%lo\nnameserver fe80::2%missing\n";
        let servers: Vec<String> = name_servers(text).iter().map(SocketAddr::to_string).collect();
        assert_eq!(servers, ["10.0.0.1:53", "[fd00::1]:53", "[fe80::1%1]:53"]);
    }

    #[test]
    fn only_the_stub_of_systemd_resolved_is_replaced() {
        let list = |text: &str| -> Vec<SocketAddr> {
            text.split_whitespace().map(|address| SocketAddr::new(address.parse().unwrap(), 53)).collect()
        };
        for (own, behind, expected) in [
            ("127.0.0.53", "192.0.2.1 192.0.2.2", "192.0.2.1 192.0.2.2"),
            ("127.0.0.53 192.0.2.9", "127.0.0.1", "127.0.0.1 192.0.2.9"),
            ("127.0.0.53", "", "127.0.0.53"),
            ("127.0.0.1", "192.0.2.1", "127.0.0.1"),
        ] {
            assert_eq!(without_stub(list(own), || list(behind)), list(expected));
        }
    }

    #[test]
    fn the_resolvers_follow_the_content_of_their_file_and_stay_while_it_is_unreadable() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("resolv.conf");
        let forwarder = Forwarder::new(Resolvers::File(path.clone()), Vec::new());
        let check = || {
            forwarder.resolver_file.lock().checked_at = None;
            forwarder.resolvers()[0].ip().to_string()
        };
        for address in ["192.0.2.1", "192.0.2.2"] {
            fs::write(&path, format!("nameserver {address}\n")).unwrap();
            fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            assert_eq!(check(), address);
        }
        fs::remove_file(&path).unwrap();
        assert_eq!(check(), "192.0.2.2");
    }
}

//! Forwards queries for names outside the cluster to the node's upstream resolvers.

use std::{
    collections::HashMap,
    fs,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RecordType},
};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    sync::Semaphore,
    time::timeout,
};
use tracing::warn;

use super::cache::{Dnssec, ResponseCache};

/// The number of concurrent upstream queries. Further ones are refused.
const MAX_CONCURRENT: usize = 1000;
/// The timeouts for one resolver, and for all attempts together.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(2);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a resolver that has stopped responding is probed.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// How often the resolver file is checked for changes.
const RELOAD_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub enum Resolvers {
    /// The `nameserver` lines of a file such as `/etc/resolv.conf`.
    File(PathBuf),
    These(Vec<SocketAddr>),
}

pub struct Forwarder {
    resolvers: Resolvers,
    /// This server's own addresses. Forwarding to them would loop.
    own: Vec<IpAddr>,
    resolver_file: Mutex<ResolverFile>,
    cache: Mutex<ResponseCache>,
    in_flight: Semaphore,
    /// The resolvers whose last query failed, with the time of that failure or of the last probe.
    failed: Arc<Mutex<HashMap<SocketAddr, Instant>>>,
}

#[derive(Default)]
struct ResolverFile {
    checked_at: Option<Instant>,
    modified: Option<SystemTime>,
    resolvers: Vec<SocketAddr>,
}

impl Forwarder {
    pub fn new(resolvers: Resolvers, own: Vec<IpAddr>) -> Self {
        let (resolver_file, cache, failed) = Default::default();
        Self { resolvers, own, resolver_file, cache, in_flight: Semaphore::new(MAX_CONCURRENT), failed }
    }

    /// Returns the cached response to this request.
    pub fn cached(&self, request: &Message) -> Option<Message> {
        let query = request.queries.first()?;
        self.cache.lock().get(query, Dnssec::of(request), Instant::now())
    }

    /// Resolves `query` upstream, with the flags of the client's request. An error is the response code for the client.
    pub async fn forward(&self, request: &Message, query: &Query, is_tcp: bool) -> Result<Message, ResponseCode> {
        if let Some(response) = self.cache.lock().get(query, Dnssec::of(request), Instant::now()) {
            return Ok(response);
        }
        let _permit = self.in_flight.try_acquire().map_err(|_| ResponseCode::Refused)?;
        let resolvers = self.ordered_resolvers();
        let mut upstream_query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        upstream_query.metadata.recursion_desired = request.metadata.recursion_desired;
        upstream_query.metadata.checking_disabled = request.metadata.checking_disabled;
        upstream_query.metadata.authentic_data = request.metadata.authentic_data;
        upstream_query.edns.clone_from(&request.edns);
        upstream_query.add_query(query.clone());

        let attempts = async {
            for resolver in resolvers.iter().cycle().take(resolvers.len() * 2) {
                let response = if is_tcp {
                    exchange_tcp(*resolver, &upstream_query).await
                } else {
                    exchange_udp(*resolver, &upstream_query).await
                };
                if response.is_some() {
                    self.failed.lock().remove(resolver);
                    return response;
                }
                self.failed.lock().insert(*resolver, Instant::now());
            }
            None
        };
        let response = timeout(TOTAL_TIMEOUT, attempts).await.ok().flatten();
        let mut response = response.ok_or(ResponseCode::ServFail)?;
        self.cache.lock().insert(query, Dnssec::of(request), &mut response, Instant::now());
        Ok(response)
    }

    /// Returns the resolvers in random order, with those that have failed at the end. Failed ones are probed in the
    /// background, so that no client waits for a dead resolver while another one responds.
    fn ordered_resolvers(&self) -> Vec<SocketAddr> {
        let mut resolvers = self.resolvers();
        resolvers.shuffle(&mut rand::rng());
        let mut failed = self.failed.lock();
        failed.retain(|resolver, _| resolvers.contains(resolver));
        resolvers.sort_by_key(|resolver| failed.contains_key(resolver));
        for (resolver, at) in failed.iter_mut().filter(|(_, at)| at.elapsed() >= PROBE_EVERY) {
            *at = Instant::now();
            let (resolver, failed) = (*resolver, self.failed.clone());
            tokio::spawn(async move {
                let mut probe = Message::new(rand::random(), MessageType::Query, OpCode::Query);
                probe.add_query(Query::query(Name::root(), RecordType::NS));
                if exchange_udp(resolver, &probe).await.is_some() {
                    failed.lock().remove(&resolver);
                }
            });
        }
        resolvers
    }

    fn resolvers(&self) -> Vec<SocketAddr> {
        let file = match &self.resolvers {
            Resolvers::These(resolvers) => return resolvers.clone(),
            Resolvers::File(file) => file,
        };
        let mut resolver_file = self.resolver_file.lock();
        if resolver_file.checked_at.is_some_and(|checked_at| checked_at.elapsed() < RELOAD_EVERY) {
            return resolver_file.resolvers.clone();
        }
        resolver_file.checked_at = Some(Instant::now());
        let modified = fs::metadata(file).and_then(|data| data.modified()).ok();
        if modified.is_none() || modified != resolver_file.modified {
            match fs::read_to_string(file) {
                Ok(text) => {
                    resolver_file.resolvers = name_servers(&text);
                    resolver_file.resolvers.retain(|resolver| !self.own.contains(&resolver.ip()));
                    if resolver_file.resolvers.is_empty() {
                        warn!(file = %file.display(), "no resolver for names outside the cluster");
                    }
                }
                Err(error) => warn!(file = %file.display(), %error, "the node's resolvers cannot be read"),
            }
            resolver_file.modified = modified;
        }
        resolver_file.resolvers.clone()
    }
}

fn name_servers(text: &str) -> Vec<SocketAddr> {
    let servers = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.split_whitespace().next());
    // A link-local address with a zone, such as `fe80::1%eth0`, does not parse and is skipped.
    servers.filter_map(|server| Some(SocketAddr::new(server.parse().ok()?, 53))).collect()
}

async fn exchange_udp(resolver: SocketAddr, upstream_query: &Message) -> Option<Message> {
    let any: SocketAddr = if resolver.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    // A new source port for each query makes responses hard to forge.
    let socket = UdpSocket::bind(any).await.ok()?;
    socket.connect(resolver).await.ok()?;
    socket.send(&upstream_query.to_vec().ok()?).await.ok()?;
    let mut buffer = vec![0; 65535];
    let response = async {
        loop {
            let length = socket.recv(&mut buffer).await.ok()?;
            if let Some(response) = matching_response(&buffer[..length], upstream_query) {
                return Some(response);
            }
        }
    };
    timeout(RESOLVER_TIMEOUT, response).await.ok().flatten()
}

async fn exchange_tcp(resolver: SocketAddr, upstream_query: &Message) -> Option<Message> {
    let exchange = async {
        let mut stream = TcpStream::connect(resolver).await.ok()?;
        let upstream_query = upstream_query.to_vec().ok()?;
        let mut framed = u16::try_from(upstream_query.len()).ok()?.to_be_bytes().to_vec();
        framed.extend(upstream_query);
        stream.write_all(&framed).await.ok()?;
        let length = stream.read_u16().await.ok()?;
        let mut response = vec![0; length.into()];
        stream.read_exact(&mut response).await.ok()?;
        Some(response)
    };
    matching_response(&timeout(RESOLVER_TIMEOUT, exchange).await.ok().flatten()?, upstream_query)
}

fn matching_response(response: &[u8], upstream_query: &Message) -> Option<Message> {
    let response = Message::from_vec(response).ok()?;
    let matches = response.metadata.id == upstream_query.metadata.id
        && response.metadata.message_type == MessageType::Response
        && response.queries == upstream_query.queries;
    matches.then_some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_resolvers_are_read() {
        let text = "# nameserver 1.1.1.1\nsearch x\nnameserver 10.0.0.1\n nameserver\tfd00::1 # second\n\
                    nameserver fe80::1%eth0\n";
        let servers: Vec<String> = name_servers(text).iter().map(SocketAddr::to_string).collect();
        assert_eq!(servers, ["10.0.0.1:53", "[fd00::1]:53"]);
    }
}

//! Receives DNS queries over UDP and TCP, and responds from the cluster's zone or through the forwarder.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use api_types::{ApiObject as _, core::ConfigMap};
use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, Record, RecordType},
};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    time::timeout,
};
use tracing::warn;

use super::{
    answer::{Answer, answer, complete_template, soa_record},
    cluster::Cluster,
    connections::Connections,
    coredns::{self, COREDNS_CONFIG_MAP, Rules},
    custom::Custom,
    forward::Forwarder,
    lookup::{LARGE_ANSWER, answer_size},
    metrics::Received,
    wire,
    zone::Zone,
};

/// The maximum size of a UDP response without EDNS, and with it.
pub const MAX_UDP_SIZE: u16 = 512;
pub const MAX_EDNS_SIZE: u16 = 4096;
/// A larger query is invalid. One with the longest name, a cookie and padding has less than half of this.
const MAX_QUERY_SIZE: usize = 1232;
const MAX_CONNECTIONS: usize = 1000;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of queries that may wait for the thread that builds large answers. Further ones are dropped.
const MAX_LARGE_WAITING: usize = 256;
/// A record has at least a name, a type, a class, a TTL and a length.
const SMALLEST_RECORD: usize = 11;

pub struct Server<C> {
    zone: Zone,
    cluster: C,
    forwarder: Forwarder,
    settings: Mutex<Settings>,
    large_waiting: Semaphore,
    large_thread: Arc<Semaphore>,
}

/// The last version of each ConfigMap, and the rules in them. The forwarder has their other settings.
#[derive(Default)]
struct Settings {
    own: ConfigMap,
    coredns: ConfigMap,
    rules: Arc<Rules>,
    /// Whether a rule may apply to the cluster's names, which [`wire`] then cannot answer.
    affect_cluster: bool,
}

/// The query that the upstream resolvers get, and the CNAME records that have led to its name.
pub struct Upstream {
    query: Query,
    answers: Vec<Record>,
}

/// The result of a lookup: a response, or a query for the upstream resolvers.
enum Lookup {
    Response(Message),
    Forward(Message, Upstream),
}

/// The state of a query after the work that needs no waiting.
pub enum Progress {
    Response(Vec<u8>),
    Forward(Message, Upstream),
    Large(Message),
    /// The message gets no response.
    Ignored,
}

impl<C: Cluster + Send + Sync + 'static> Server<C> {
    pub fn new(zone: Zone, cluster: C, forwarder: Forwarder) -> Self {
        Self {
            zone,
            cluster,
            forwarder,
            settings: Mutex::default(),
            large_waiting: Semaphore::new(MAX_LARGE_WAITING),
            large_thread: Arc::new(Semaphore::new(1)),
        }
    }

    /// Applies one of the two ConfigMaps with settings. Their errors are reported by [`super::report_errors`].
    pub fn configure(&self, map: &ConfigMap) {
        let mut settings = self.settings.lock();
        let replaced = if map.name() == COREDNS_CONFIG_MAP { &mut settings.coredns } else { &mut settings.own };
        replaced.clone_from(map);
        let mut custom = Custom::parse(&settings.own, &self.zone);
        let (rules, _) = coredns::read(&settings.coredns, &self.zone, &mut custom);
        settings.affect_cluster = rules.affect(&self.zone.domain);
        settings.rules = Arc::new(rules);
        self.forwarder.configure(custom);
    }

    fn rules(&self) -> Arc<Rules> {
        self.settings.lock().rules.clone()
    }

    /// Reads the node's resolvers now. They stay in use if their file cannot be read later.
    pub fn read_resolvers(&self) {
        self.forwarder.resolvers();
    }

    pub async fn serve_udp(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let mut buffer = vec![0; MAX_QUERY_SIZE + 1];
        let mut response = Vec::new();
        loop {
            let (length, client) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                // The error reports that an earlier response was undeliverable. The socket still works.
                Err(_) => continue,
            };
            let received = Received::now(&buffer[..length], client, false);
            let has_rules = self.settings.lock().affect_cluster;
            if !has_rules && wire::respond(&self.cluster, &self.zone, &buffer[..length], &mut response).is_some() {
                received.answered(&response);
                // A failed send is like a lost datagram: the client retries.
                let _ = socket.send_to(&response, client).await;
                continue;
            }
            match self.begin(&buffer[..length], false) {
                Progress::Response(response) => {
                    received.answered(&response);
                    let _ = socket.send_to(&response, client).await;
                }
                Progress::Ignored => {}
                progress => {
                    let server = self.clone();
                    let socket = socket.clone();
                    // The forwarder and `large_waiting` bound the number of these tasks.
                    host::task::spawn(async move {
                        if let Some(response) = server.complete(progress, false).await {
                            received.answered(&response);
                            // Nothing would bound the tasks that wait for room in the socket.
                            let _ = socket.try_send_to(&response, client);
                        }
                    });
                }
            }
        }
    }

    pub async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        let mut connections = Connections::<MAX_CONNECTIONS>::default();
        loop {
            match listener.accept().await {
                Ok((stream, client)) => {
                    let server = self.clone();
                    connections.spawn(client.ip(), async move { server.serve_connection(stream, client).await }).await;
                }
                Err(error) => {
                    // The process is most likely out of file descriptors, so other connections must close first.
                    warn!(%error, "cannot accept a DNS connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    async fn serve_connection(self: &Arc<Self>, mut stream: TcpStream, client: SocketAddr) {
        while let Ok(Ok(length)) = timeout(IDLE_TIMEOUT, stream.read_u16()).await {
            if usize::from(length) > MAX_QUERY_SIZE {
                return;
            }
            let mut request = vec![0; length.into()];
            if !matches!(timeout(IDLE_TIMEOUT, stream.read_exact(&mut request)).await, Ok(Ok(_))) {
                return;
            }
            let received = Received::now(&request, client, true);
            let Some(response) = self.complete(self.begin(&request, true), true).await else { return };
            received.answered(&response);
            let mut framed = u16::try_from(response.len()).unwrap_or(0).to_be_bytes().to_vec();
            framed.extend(response);
            if !matches!(timeout(IDLE_TIMEOUT, stream.write_all(&framed)).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Responds at once to a query that is cheap and needs no upstream resolver.
    pub fn begin(&self, bytes: &[u8], is_tcp: bool) -> Progress {
        let mut request = match (bytes.len() <= MAX_QUERY_SIZE).then(|| Message::from_vec(bytes)) {
            Some(Ok(request)) => request,
            // If the header is that of a query, its ID is enough for a FORMERR response.
            _ => match bytes {
                [high, low, flags, ..] if bytes.len() >= 12 && flags & 0x80 == 0 => {
                    let id = u16::from_be_bytes([*high, *low]);
                    return Progress::Response(encode_truncated(
                        Message::error_msg(id, OpCode::Query, ResponseCode::FormErr),
                        MAX_UDP_SIZE,
                    ));
                }
                _ => return Progress::Ignored,
            },
        };
        if request.metadata.message_type == MessageType::Response {
            return Progress::Ignored;
        }
        // A query may wait for seconds, and nothing reads its records.
        (request.answers, request.authorities, request.additionals) = Default::default();
        let rewritten = request.queries.first().map(|query| self.rules().apply(query).0);
        if rewritten.is_some_and(|name| answer_size(&self.cluster, &self.zone, &name) > LARGE_ANSWER) {
            return Progress::Large(request);
        }
        self.respond(request, is_tcp)
    }

    fn respond(&self, request: Message, is_tcp: bool) -> Progress {
        let limit = limit(&request, is_tcp);
        match self.look_up(request) {
            Lookup::Response(response) => Progress::Response(encode_truncated(response, limit)),
            Lookup::Forward(request, partial) => Progress::Forward(request, partial),
        }
    }

    async fn complete(self: &Arc<Self>, mut progress: Progress, is_tcp: bool) -> Option<Vec<u8>> {
        loop {
            match progress {
                Progress::Response(response) => return Some(response),
                Progress::Ignored => return None,
                Progress::Forward(request, partial) => {
                    let limit = limit(&request, is_tcp);
                    return Some(encode_truncated(self.resolve_upstream(request, partial, is_tcp).await, limit));
                }
                Progress::Large(request) => {
                    let _waiting = self.large_waiting.try_acquire().ok()?;
                    let thread = self.large_thread.clone().acquire_owned().await.ok()?;
                    let server = self.clone();
                    let respond = move || {
                        // The thread goes on if this task is aborted.
                        let _thread = thread;
                        server.respond(request, is_tcp)
                    };
                    progress = tokio::task::spawn_blocking(respond).await.ok()?;
                }
            }
        }
    }

    fn look_up(&self, request: Message) -> Lookup {
        let refuse = |code| Lookup::Response(response(&request, code));
        if request.metadata.op_code != OpCode::Query {
            return refuse(ResponseCode::NotImp);
        }
        let [query] = &request.queries[..] else { return refuse(ResponseCode::FormErr) };
        if request.edns.as_ref().is_some_and(|edns| edns.version() != 0) {
            return refuse(ResponseCode::BADVERS);
        }
        if query.query_class() != DNSClass::IN || matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR) {
            return refuse(ResponseCode::Refused);
        }

        // This is read first, so that an answer from an incomplete cache is never taken for a final one.
        let has_synced = self.cluster.has_synced();
        let (name, templated) = self.rules().apply(query);
        let found = match templated {
            None => answer(&self.cluster, &self.zone, &name, query.query_type()),
            Some(Ok(records)) => complete_template(&self.cluster, &self.zone, records, query.query_type()),
            Some(Err(code)) => return refuse(code),
        };
        if found != Answer::OutOfZone && !has_synced {
            return refuse(ResponseCode::ServFail);
        }
        match found {
            Answer::Found { answers, additionals } => {
                let mut response = response(&request, ResponseCode::NoError);
                response.metadata.authoritative = true;
                if answers.is_empty() {
                    response.add_authority(soa_record(&self.cluster, &self.zone));
                }
                response.answers = as_asked(answers, &name, query);
                response.additionals = additionals;
                shuffle_addresses(&mut response);
                Lookup::Response(response)
            }
            Answer::NxDomain => {
                let mut response = response(&request, ResponseCode::NXDomain);
                response.metadata.authoritative = true;
                response.add_authority(soa_record(&self.cluster, &self.zone));
                Lookup::Response(response)
            }
            Answer::OutOfZone => {
                let query = Query::query(name, query.query_type());
                match self.forwarder.known(&request, &query) {
                    Some(known) => Lookup::Response(from_upstream(&request, &query, known)),
                    None => Lookup::Forward(request, Upstream { query, answers: Vec::new() }),
                }
            }
            Answer::ExternalCname { answers, target } => {
                let answers = as_asked(answers, &name, query);
                let query = Query::query(target, query.query_type());
                Lookup::Forward(request, Upstream { query, answers })
            }
        }
    }

    async fn resolve_upstream(&self, request: Message, upstream: Upstream, is_tcp: bool) -> Message {
        let Upstream { query, answers } = upstream;
        match self.forwarder.forward(&request, &query, is_tcp).await {
            Ok(found) if answers.is_empty() => from_upstream(&request, &query, found),
            // The cluster is authoritative for the CNAME, whatever the upstream response code for its target is.
            Ok(found) => {
                let mut response = response(&request, ResponseCode::NoError);
                response.metadata.authoritative = true;
                response.metadata.truncation = found.metadata.truncation;
                response.answers = answers;
                response.answers.extend(found.answers);
                response
            }
            Err(code) => response(&request, code),
        }
    }
}

fn response(request: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.checking_disabled = request.metadata.checking_disabled;
    response.metadata.response_code = code;
    response.queries.clone_from(&request.queries);
    response.edns = request.edns.as_ref().map(|requested| {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_EDNS_SIZE).set_dnssec_ok(requested.flags().dnssec_ok);
        edns.set_rcode_high(code.high());
        edns
    });
    response
}

/// Gives the records of a rewritten name the name that the client has asked for. Resolvers reject any other.
fn as_asked(mut records: Vec<Record>, resolved: &Name, asked: &Query) -> Vec<Record> {
    if resolved != asked.name() {
        for record in records.iter_mut().filter(|record| record.name == *resolved) {
            record.name = asked.name().clone();
        }
    }
    records
}

/// Turns the upstream response to `sent` into the response to the request, which has one query.
fn from_upstream(request: &Message, sent: &Query, found: Message) -> Message {
    let mut response = response(request, found.metadata.response_code);
    response.metadata.truncation = found.metadata.truncation;
    response.metadata.authentic_data = found.metadata.authentic_data;
    response.answers = as_asked(found.answers, sent.name(), &request.queries[0]);
    response.authorities = found.authorities;
    response.additionals = found.additionals;
    shuffle_addresses(&mut response);
    response
}

/// Shuffles the address records, because most clients use only the first one.
fn shuffle_addresses(response: &mut Message) {
    let address = |kind: RecordType| matches!(kind, RecordType::A | RecordType::AAAA);
    let first = response.answers.iter().position(|record| address(record.record_type()));
    if let Some(first) = first
        && response.answers[first..].iter().all(|record| address(record.record_type()))
    {
        response.answers[first..].shuffle(&mut rand::rng());
    }
}

/// The size of the largest response that the client accepts (RFC 6891, 6.2.3).
fn limit(request: &Message, is_tcp: bool) -> u16 {
    if is_tcp {
        u16::MAX
    } else {
        request.edns.as_ref().map_or(MAX_UDP_SIZE, |edns| edns.max_payload().clamp(MAX_UDP_SIZE, MAX_EDNS_SIZE))
    }
}

/// Encodes as many records as fit. A client that gets a truncated response retries over TCP.
fn encode_truncated(mut response: Message, limit: u16) -> Vec<u8> {
    let encode = |response: &Message| response.to_vec().unwrap_or_default();
    // Records that cannot fit are not encoded at all.
    let max_records = usize::from(limit) / SMALLEST_RECORD;
    if response.answers.len() + response.additionals.len() > max_records {
        response.additionals.clear();
        response.metadata.truncation |= response.answers.len() > max_records;
        response.answers.truncate(max_records);
    }
    let mut bytes = encode(&response);
    if bytes.len() > limit.into() {
        response.additionals.clear();
        bytes = encode(&response);
    }
    while bytes.len() > limit.into() && !(response.answers.is_empty() && response.authorities.is_empty()) {
        response.metadata.truncation = true;
        response.authorities.clear();
        // Names are compressed, so a record's size is unknown before encoding. The loop converges in a few steps.
        let keep = response.answers.len() * usize::from(limit) / bytes.len();
        response.answers.truncate(keep.min(response.answers.len().saturating_sub(1)));
        bytes = encode(&response);
    }
    bytes
}

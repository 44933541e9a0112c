//! The name server: questions in by UDP and TCP, answers out.

use std::{sync::Arc, time::Duration};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, ResponseCode},
    rr::{DNSClass, RecordType},
};
use rand::seq::SliceRandom;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    time::timeout,
};
use tracing::warn;

use super::{
    answer::{Answer, Zone, answer, authority, endpoint_count},
    cluster::Cached,
    forward::Forwarder,
};

/// The most that a client without EDNS takes in a packet, and the most that one with it gets.
const PLAIN: u16 = 512;
const PACKET: u16 = 4096;
const CONNECTIONS: usize = 1000;
const IDLE: Duration = Duration::from_secs(10);
/// An answer with more endpoints is built on a thread of its own, so that other queries do not wait for it.
const LARGE: usize = 100;
/// Queries for large answers that wait for that thread; more are dropped.
const LARGE_WAITING: usize = 256;
/// A record has at least a name, a type, a class, a TTL and a length.
const SMALLEST_RECORD: usize = 11;

pub struct Server {
    zone: Zone,
    cluster: Cached,
    forwarder: Forwarder,
    large_waiting: Semaphore,
    large_thread: Semaphore,
}

/// An answer, or the question that others must answer.
enum Next {
    Say(Message),
    Ask(Message, Answer),
}

/// What became of a query without waiting.
enum Begun {
    Response(Vec<u8>),
    Ask(Message, Answer),
    Large(Message),
    /// Nothing that deserves an answer.
    Silence,
}

impl Server {
    pub fn new(zone: Zone, cluster: Cached, forwarder: Forwarder) -> Self {
        Self { zone, cluster, forwarder, large_waiting: Semaphore::new(LARGE_WAITING), large_thread: Semaphore::new(1) }
    }

    pub async fn packets(self: Arc<Self>, socket: UdpSocket) {
        let socket = Arc::new(socket);
        let mut buffer = vec![0; 65535];
        loop {
            let (length, client) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                // An earlier answer found nobody; that is no fault of this socket.
                Err(_) => continue,
            };
            match self.begin(&buffer[..length], false) {
                // A client that is gone misses nothing.
                Begun::Response(response) => drop(socket.send_to(&response, client).await),
                Begun::Silence => {}
                begun => {
                    let (server, socket) = (self.clone(), socket.clone());
                    // The forwarder and `large_waiting` bound how many wait.
                    tokio::spawn(async move {
                        if let Some(response) = server.complete(begun, false).await {
                            let _ = socket.send_to(&response, client).await;
                        }
                    });
                }
            }
        }
    }

    pub async fn connections(self: Arc<Self>, listener: TcpListener) {
        let connections = Arc::new(Semaphore::new(CONNECTIONS));
        loop {
            let Ok(permit) = connections.clone().acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, _)) => {
                    let server = self.clone();
                    tokio::spawn(async move {
                        server.connection(stream).await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    // Out of descriptors, most likely: others must close first.
                    warn!(%error, "a DNS client by TCP was not served");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    async fn connection(self: &Arc<Self>, mut stream: TcpStream) {
        while let Ok(Ok(length)) = timeout(IDLE, stream.read_u16()).await {
            let mut question = vec![0; length.into()];
            if !matches!(timeout(IDLE, stream.read_exact(&mut question)).await, Ok(Ok(_))) {
                return;
            }
            let Some(reply) = self.complete(self.begin(&question, true), true).await else { return };
            let mut framed = u16::try_from(reply.len()).unwrap_or(0).to_be_bytes().to_vec();
            framed.extend(reply);
            if !matches!(timeout(IDLE, stream.write_all(&framed)).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Answers at once what is quick and needs no one else.
    fn begin(&self, bytes: &[u8], by_tcp: bool) -> Begun {
        let question = match Message::from_vec(bytes) {
            Ok(question) => question,
            // With its number the client learns at least that it was not understood.
            Err(_) => match bytes {
                [high, low, flags, ..] if bytes.len() >= 12 && flags & 0x80 == 0 => {
                    let id = u16::from_be_bytes([*high, *low]);
                    return Begun::Response(fitted(
                        Message::error_msg(id, OpCode::Query, ResponseCode::FormErr),
                        PLAIN,
                    ));
                }
                _ => return Begun::Silence,
            },
        };
        if question.metadata.message_type == MessageType::Response {
            return Begun::Silence;
        }
        if question.queries.first().is_some_and(|query| endpoint_count(&self.cluster, &self.zone, query.name()) > LARGE)
        {
            return Begun::Large(question);
        }
        self.respond(question, by_tcp)
    }

    fn respond(&self, question: Message, by_tcp: bool) -> Begun {
        let limit = limit(&question, by_tcp);
        match self.look_up(question) {
            Next::Say(reply) => Begun::Response(fitted(reply, limit)),
            Next::Ask(question, known) => Begun::Ask(question, known),
        }
    }

    async fn complete(self: &Arc<Self>, mut begun: Begun, by_tcp: bool) -> Option<Vec<u8>> {
        loop {
            match begun {
                Begun::Response(response) => return Some(response),
                Begun::Silence => return None,
                Begun::Ask(question, known) => {
                    let limit = limit(&question, by_tcp);
                    return Some(fitted(self.finish(question, known, by_tcp).await, limit));
                }
                Begun::Large(question) => {
                    let _waiting = self.large_waiting.try_acquire().ok()?;
                    let _thread = self.large_thread.acquire().await.ok()?;
                    let server = self.clone();
                    begun = tokio::task::spawn_blocking(move || server.respond(question, by_tcp)).await.ok()?;
                }
            }
        }
    }

    fn look_up(&self, question: Message) -> Next {
        let refuse = |code| Next::Say(reply(&question, code));
        if question.metadata.op_code != OpCode::Query {
            return refuse(ResponseCode::NotImp);
        }
        let [query] = &question.queries[..] else { return refuse(ResponseCode::FormErr) };
        if question.edns.as_ref().is_some_and(|edns| edns.version() != 0) {
            return refuse(ResponseCode::BADVERS);
        }
        if query.query_class() != DNSClass::IN || matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR) {
            return refuse(ResponseCode::Refused);
        }

        let found = answer(&self.cluster, &self.zone, query.name(), query.query_type());
        if found != Answer::NotOurs && !self.cluster.synced() {
            return refuse(ResponseCode::ServFail);
        }
        match found {
            Answer::Found { answers, additionals } => {
                let mut reply = reply(&question, ResponseCode::NoError);
                reply.metadata.authoritative = true;
                if answers.is_empty() {
                    reply.add_authority(authority(&self.cluster, &self.zone));
                }
                reply.answers = answers;
                reply.additionals = additionals;
                spread(&mut reply);
                Next::Say(reply)
            }
            Answer::Unknown => {
                let mut reply = reply(&question, ResponseCode::NXDomain);
                reply.metadata.authoritative = true;
                reply.add_authority(authority(&self.cluster, &self.zone));
                Next::Say(reply)
            }
            Answer::NotOurs => match self.forwarder.recall(&question) {
                Some(known) => Next::Say(passed_on(&question, known)),
                None => Next::Ask(question, Answer::NotOurs),
            },
            elsewhere @ Answer::Elsewhere { .. } => Next::Ask(question, elsewhere),
        }
    }

    async fn finish(&self, question: Message, known: Answer, by_tcp: bool) -> Message {
        let Some(query) = question.queries.first() else { return reply(&question, ResponseCode::FormErr) };
        let (answers, target) = match known {
            Answer::Elsewhere { answers, target } => (answers, target),
            _ => (Vec::new(), query.name().clone()),
        };
        let mut next = query.clone();
        next.set_name(target);
        match self.forwarder.ask(&question, &next, by_tcp).await {
            Ok(found) if answers.is_empty() => passed_on(&question, found),
            // The alias is the cluster's, whatever others say of where it leads.
            Ok(found) => {
                let mut reply = reply(&question, ResponseCode::NoError);
                reply.metadata.authoritative = true;
                reply.metadata.truncation = found.metadata.truncation;
                reply.answers = answers;
                reply.answers.extend(found.answers);
                reply
            }
            Err(code) => reply(&question, code),
        }
    }
}

fn reply(question: &Message, code: ResponseCode) -> Message {
    let mut reply = Message::response(question.metadata.id, question.metadata.op_code);
    reply.metadata.recursion_desired = question.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.metadata.checking_disabled = question.metadata.checking_disabled;
    reply.metadata.response_code = code;
    reply.queries.clone_from(&question.queries);
    reply.edns = question.edns.as_ref().map(|asked| {
        let mut edns = Edns::new();
        edns.set_max_payload(PACKET).set_dnssec_ok(asked.flags().dnssec_ok);
        edns.set_rcode_high(code.high());
        edns
    });
    reply
}

/// Another server's answer, for this client.
fn passed_on(question: &Message, found: Message) -> Message {
    let mut reply = reply(question, found.metadata.response_code);
    reply.metadata.truncation = found.metadata.truncation;
    reply.metadata.authentic_data = found.metadata.authentic_data;
    reply.answers = found.answers;
    reply.authorities = found.authorities;
    reply.additionals = found.additionals;
    spread(&mut reply);
    reply
}

/// Clients take the first address, so each gets another order.
fn spread(reply: &mut Message) {
    let address = |kind: RecordType| matches!(kind, RecordType::A | RecordType::AAAA);
    let first = reply.answers.iter().position(|record| address(record.record_type()));
    if let Some(first) = first
        && reply.answers[first..].iter().all(|record| address(record.record_type()))
    {
        reply.answers[first..].shuffle(&mut rand::rng());
    }
}

/// The largest response that the client takes (RFC 6891, 6.2.3).
fn limit(question: &Message, by_tcp: bool) -> u16 {
    if by_tcp { u16::MAX } else { question.edns.as_ref().map_or(PLAIN, |edns| edns.max_payload().clamp(PLAIN, PACKET)) }
}

/// As many records as fit. A client that misses some asks again by TCP.
fn fitted(mut reply: Message, limit: u16) -> Vec<u8> {
    let encode = |reply: &Message| reply.to_vec().unwrap_or_default();
    // Records that cannot fit are not encoded at all.
    let most = usize::from(limit) / SMALLEST_RECORD;
    if reply.answers.len() + reply.additionals.len() > most {
        reply.additionals.clear();
        reply.metadata.truncation |= reply.answers.len() > most;
        reply.answers.truncate(most);
    }
    let mut bytes = encode(&reply);
    if bytes.len() > limit.into() {
        reply.additionals.clear();
        bytes = encode(&reply);
    }
    while bytes.len() > limit.into() && !(reply.answers.is_empty() && reply.authorities.is_empty()) {
        reply.metadata.truncation = true;
        reply.authorities.clear();
        // In steps, as names are compressed and a record's size is not known before.
        let keep = reply.answers.len() * usize::from(limit) / bytes.len();
        reply.answers.truncate(keep.min(reply.answers.len().saturating_sub(1)));
        bytes = encode(&reply);
    }
    bytes
}

//! Names of the world outside, by the resolvers that the node itself asks.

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

use super::memory::{Dnssec, Memory};

/// Questions to resolvers at once; more are refused.
const AT_ONCE: usize = 1000;
/// How long one resolver may take, and all together.
const ONE: Duration = Duration::from_secs(2);
const ALL: Duration = Duration::from_secs(5);
/// How often a resolver that has stopped responding is probed.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// How often the node's list of resolvers is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub enum Resolvers {
    /// The `nameserver` lines of such a file, `/etc/resolv.conf`.
    File(PathBuf),
    These(Vec<SocketAddr>),
}

pub struct Forwarder {
    resolvers: Resolvers,
    /// Addresses that lead back here.
    own: Vec<IpAddr>,
    listed: Mutex<Listed>,
    memory: Mutex<Memory>,
    questions: Semaphore,
    /// The resolvers whose last query failed, with the time of that failure or of the last probe.
    failed: Arc<Mutex<HashMap<SocketAddr, Instant>>>,
}

#[derive(Default)]
struct Listed {
    looked: Option<Instant>,
    modified: Option<SystemTime>,
    resolvers: Vec<SocketAddr>,
}

impl Forwarder {
    pub fn new(resolvers: Resolvers, own: Vec<IpAddr>) -> Self {
        let (listed, memory, failed) = Default::default();
        Self { resolvers, own, listed, memory, questions: Semaphore::new(AT_ONCE), failed }
    }

    /// What is known already.
    pub fn recall(&self, asked: &Message) -> Option<Message> {
        let query = asked.queries.first()?;
        self.memory.lock().recall(query, Dnssec::of(asked), Instant::now())
    }

    /// The resolvers' answer to this query, asked as the client asked it; or the code that says why there is none.
    pub async fn ask(&self, asked: &Message, query: &Query, by_tcp: bool) -> Result<Message, ResponseCode> {
        if let Some(answer) = self.memory.lock().recall(query, Dnssec::of(asked), Instant::now()) {
            return Ok(answer);
        }
        let _permit = self.questions.try_acquire().map_err(|_| ResponseCode::Refused)?;
        let resolvers = self.in_order();
        let mut question = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        question.metadata.recursion_desired = asked.metadata.recursion_desired;
        question.metadata.checking_disabled = asked.metadata.checking_disabled;
        question.metadata.authentic_data = asked.metadata.authentic_data;
        question.edns.clone_from(&asked.edns);
        question.add_query(query.clone());

        let one_after_another = async {
            for resolver in resolvers.iter().cycle().take(resolvers.len() * 2) {
                let answer =
                    if by_tcp { by_stream(*resolver, &question).await } else { by_packet(*resolver, &question).await };
                if answer.is_some() {
                    self.failed.lock().remove(resolver);
                    return answer;
                }
                self.failed.lock().insert(*resolver, Instant::now());
            }
            None
        };
        let answer = timeout(ALL, one_after_another).await.ok().flatten();
        let mut answer = answer.ok_or(ResponseCode::ServFail)?;
        self.memory.lock().remember(query, Dnssec::of(asked), &mut answer, Instant::now());
        Ok(answer)
    }

    /// The resolvers in random order, those that failed last. These are probed apart from clients' queries, so that no
    /// client waits for a dead resolver while another responds.
    fn in_order(&self) -> Vec<SocketAddr> {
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
                if by_packet(resolver, &probe).await.is_some() {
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
        let mut listed = self.listed.lock();
        if listed.looked.is_some_and(|looked| looked.elapsed() < LOOK_EVERY) {
            return listed.resolvers.clone();
        }
        listed.looked = Some(Instant::now());
        let modified = fs::metadata(file).and_then(|data| data.modified()).ok();
        if modified.is_none() || modified != listed.modified {
            match fs::read_to_string(file) {
                Ok(text) => {
                    listed.resolvers = name_servers(&text);
                    listed.resolvers.retain(|resolver| !self.own.contains(&resolver.ip()));
                    if listed.resolvers.is_empty() {
                        warn!(file = %file.display(), "no resolver for names outside the cluster");
                    }
                }
                Err(error) => warn!(file = %file.display(), %error, "the node's resolvers cannot be read"),
            }
            listed.modified = modified;
        }
        listed.resolvers.clone()
    }
}

fn name_servers(text: &str) -> Vec<SocketAddr> {
    let servers = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver")?.split_whitespace().next());
    // A link-local address may name its interface, which the system's own resolver understands alone.
    servers.filter_map(|server| Some(SocketAddr::new(server.parse().ok()?, 53))).collect()
}

async fn by_packet(resolver: SocketAddr, question: &Message) -> Option<Message> {
    let any: SocketAddr = if resolver.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    // A port of its own for each question makes answers hard to forge.
    let socket = UdpSocket::bind(any).await.ok()?;
    socket.connect(resolver).await.ok()?;
    socket.send(&question.to_vec().ok()?).await.ok()?;
    let mut buffer = vec![0; 65535];
    let answer = async {
        loop {
            let length = socket.recv(&mut buffer).await.ok()?;
            if let Some(answer) = fitting(&buffer[..length], question) {
                return Some(answer);
            }
        }
    };
    timeout(ONE, answer).await.ok().flatten()
}

async fn by_stream(resolver: SocketAddr, question: &Message) -> Option<Message> {
    let exchange = async {
        let mut stream = TcpStream::connect(resolver).await.ok()?;
        let question = question.to_vec().ok()?;
        let mut framed = u16::try_from(question.len()).ok()?.to_be_bytes().to_vec();
        framed.extend(question);
        stream.write_all(&framed).await.ok()?;
        let length = stream.read_u16().await.ok()?;
        let mut answer = vec![0; length.into()];
        stream.read_exact(&mut answer).await.ok()?;
        Some(answer)
    };
    fitting(&timeout(ONE, exchange).await.ok().flatten()?, question)
}

fn fitting(answer: &[u8], question: &Message) -> Option<Message> {
    let answer = Message::from_vec(answer).ok()?;
    let fits = answer.metadata.id == question.metadata.id
        && answer.metadata.message_type == MessageType::Response
        && answer.queries == question.queries;
    fits.then_some(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_resolvers_are_read() {
        let text = "# nameserver 1.1.1.1\nsearch x\nnameserver 10.0.0.1\n nameserver\tfd00::1 # second\nnameserver fe80::1%eth0\n";
        let servers: Vec<String> = name_servers(text).iter().map(SocketAddr::to_string).collect();
        assert_eq!(servers, ["10.0.0.1:53", "[fd00::1]:53"]);
    }
}

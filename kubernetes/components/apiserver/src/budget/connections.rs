//! Limits the memory of connections and of long-running requests, which have neither a seat nor a deadline.
//!
//! | what | is charged to | beyond the limit |
//! |---|---|---|
//! | a long-running request, and the connection that it keeps open | its flow | the flow's next one is refused |
//! | a connection with another authorized request | its flow, if it has room | as in the next row |
//! | any other connection | its peer's address | the address that holds most loses its least recently used |
//!
//! All sizes are estimates. What waits to be sent is counted by [`super::unsent`].

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::account::{Account, FlowId, Purpose, Reservation, Turn};

/// The state of TLS and HTTP.
const CONNECTION_BYTES: usize = 48 << 10;
/// hyper's read buffer grows to this size with a large request, and keeps it.
const READ_BUFFER_BYTES_MAX: usize = 408 << 10;

pub struct Connections {
    account: Arc<Account>,
    /// Anyone can open these, so they take no room from the flows. They may take half as much as the account.
    unowned: Mutex<Unowned>,
}

#[derive(Default)]
struct Unowned {
    peers: HashMap<IpAddr, Peer>,
    bytes: usize,
    last_number: u64,
}

#[derive(Default)]
struct Peer {
    /// The size of each connection and what closes it, the least recently used first.
    connections: BTreeMap<u64, (usize, CancellationToken)>,
    bytes: usize,
}

impl Unowned {
    fn insert(&mut self, address: IpAddr, bytes: usize, evicted: CancellationToken) -> u64 {
        self.last_number += 1;
        let peer = self.peers.entry(address).or_default();
        peer.connections.insert(self.last_number, (bytes, evicted));
        peer.bytes += bytes;
        self.bytes += bytes;
        self.last_number
    }

    fn remove(&mut self, address: IpAddr, number: u64) -> Option<CancellationToken> {
        let peer = self.peers.get_mut(&address)?;
        let (bytes, evicted) = peer.connections.remove(&number)?;
        peer.bytes -= bytes;
        self.bytes -= bytes;
        if peer.connections.is_empty() {
            self.peers.remove(&address);
        }
        Some(evicted)
    }

    fn remove_victim(&mut self) -> Option<CancellationToken> {
        let (address, peer) = self.peers.iter().max_by_key(|(_, peer)| peer.bytes)?;
        self.remove(*address, *peer.connections.keys().next()?)
    }
}

impl Connections {
    pub fn new(account: Arc<Account>) -> Arc<Connections> {
        Arc::new(Connections { account, unowned: Mutex::default() })
    }

    pub fn accept(self: &Arc<Self>, address: IpAddr) -> Arc<Connection> {
        let connection =
            Connection { all: self.clone(), address, evicted: CancellationToken::new(), state: Mutex::default() };
        connection.received(0);
        Arc::new(connection)
    }
}

/// A request extension of the requests that come from the network.
pub struct Connection {
    all: Arc<Connections>,
    address: IpAddr,
    /// Cancelled when the connection must be closed.
    pub evicted: CancellationToken,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    buffer_bytes: usize,
    /// What was read since the headers of the last request.
    recent_bytes: usize,
    /// Its key among the peer's connections, while it has no owner.
    number: Option<u64>,
    owner: Weak<Ownership>,
}

/// The charge for a connection, which its long-running requests share.
struct Ownership {
    connection: Arc<Connection>,
    _charge: Reservation,
}

/// A response extension that keeps a long-running request charged until its last clone is dropped.
#[derive(Clone)]
pub struct LongRunning(Arc<(Mutex<Reservation>, Arc<Ownership>)>);

impl LongRunning {
    /// Charges more bytes. Returns false if the flow has no room for them.
    pub fn grow(&self, bytes: usize) -> bool {
        self.0.0.lock().grow(bytes)
    }
}

impl Connection {
    /// Records that a request's headers have arrived. Only HTTP/1 keeps a buffer that they or a body have enlarged.
    pub(crate) fn received_headers(&self, is_http2: bool) {
        let mut state = self.state.lock();
        state.recent_bytes = 0;
        if is_http2 {
            state.buffer_bytes = 0;
        }
    }

    /// Records a read from the socket.
    pub fn received(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.recent_bytes = (state.recent_bytes + bytes).min(READ_BUFFER_BYTES_MAX);
        state.buffer_bytes = state.buffer_bytes.max(state.recent_bytes);
        if state.owner.strong_count() > 0 || self.evicted.is_cancelled() {
            return;
        }
        let bytes_max = self.all.account.limit() / 2;
        let mut unowned = self.all.unowned.lock();
        if let Some(number) = state.number {
            unowned.remove(self.address, number);
        }
        state.number = Some(unowned.insert(self.address, CONNECTION_BYTES + state.buffer_bytes, self.evicted.clone()));
        while unowned.bytes > bytes_max
            && let Some(victim) = unowned.remove_victim()
        {
            victim.cancel();
        }
    }

    /// Charges a long-running request of `bytes` to a flow. `None` if the flow has no room for it.
    pub fn begin(self: &Arc<Self>, key: (FlowId, Purpose), bytes: usize, is_http2: bool) -> Option<LongRunning> {
        let take = |bytes| self.all.account.try_take(key, Turn::New, bytes);
        let charge = Mutex::new(take(bytes)?);
        let mut state = self.state.lock();
        if let Some(owner) = state.owner.upgrade() {
            return Some(LongRunning(Arc::new((charge, owner))));
        }
        // HTTP/2 has small frames, so its read buffer does not grow.
        let bytes = CONNECTION_BYTES + if is_http2 { 0 } else { state.buffer_bytes };
        let owner = Arc::new(Ownership { connection: self.clone(), _charge: take(bytes)? });
        state.owner = Arc::downgrade(&owner);
        if let Some(number) = state.number.take() {
            self.all.unowned.lock().remove(self.address, number);
        }
        Some(LongRunning(Arc::new((charge, owner))))
    }
}

impl Drop for Ownership {
    fn drop(&mut self) {
        self.connection.received(0);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(number) = self.state.get_mut().number {
            self.all.unowned.lock().remove(self.address, number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Pool;

    /// With room for ten connections of a flow, and ten without one.
    fn connections() -> Arc<Connections> {
        Connections::new(Pool::new(2, 20 * CONNECTION_BYTES).account)
    }

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    #[test]
    fn the_address_with_most_connections_loses_those_that_it_does_not_use() {
        let all = connections();
        let flow = (FlowId(1), Purpose::Watch);
        let [other, watching, busy, ended] = [1, 2, 2, 2].map(|last| all.accept(address(last)));
        let _watch = watching.begin(flow, 1, true).unwrap();
        drop(ended.begin(flow, 1, true).unwrap());
        let mut idle = Vec::new();
        for _ in 0..100 {
            busy.received(0);
            idle.push(all.accept(address(2)));
        }
        assert_eq!(
            [&other, &watching, &busy, &ended].map(|one| one.evicted.is_cancelled()),
            [false, false, false, true]
        );
        assert_eq!(idle.iter().position(|one| !one.evicted.is_cancelled()), Some(92));
        busy.received(2 * CONNECTION_BYTES);
        assert_eq!(idle.iter().position(|one| !one.evicted.is_cancelled()), Some(94));
        drop((other, busy, idle));
        assert!(all.unowned.lock().peers.is_empty());
    }

    #[test]
    fn a_connection_counts_its_largest_request_and_not_their_sum() {
        for (is_http2, expected) in [(false, 100_000), (true, 1_000)] {
            let all = connections();
            let connection = all.accept(address(1));
            for bytes in std::iter::once(100_000).chain([1_000; 500]) {
                connection.received(bytes);
                connection.received_headers(is_http2);
            }
            assert_eq!(all.unowned.lock().bytes, CONNECTION_BYTES + expected);
        }
    }

    #[test]
    fn a_flow_is_charged_for_its_requests_and_once_for_their_connection() {
        let connection = connections().accept(address(1));
        let begin = |flow, purpose| connection.begin((FlowId(flow), purpose), CONNECTION_BYTES, true);
        let mut logs: Vec<_> = (0..20).map_while(|_| begin(1, Purpose::Session)).collect();
        assert_eq!(logs.len(), 9);
        assert!(begin(2, Purpose::Session).is_some() && !logs[0].grow(1));
        assert!(begin(1, Purpose::Watch).is_some(), "its logs leave room for its watches");
        logs.pop();
        assert!(logs[0].grow(1) && begin(1, Purpose::Session).is_none());
    }
}

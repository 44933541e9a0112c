//! The nodes that connect to this server when it calls them, because it cannot dial them.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use futures::stream::{self, BoxStream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio_util::sync::CancellationToken;

use super::dial::Connection;

#[derive(Default)]
pub struct Tunnels {
    by_node: Mutex<HashMap<String, Arc<Tunnel>>>,
    opened: Notify,
}

struct Tunnel {
    /// A permit for each call that is not sent yet.
    calls: Semaphore,
    waiting: Mutex<VecDeque<oneshot::Sender<Connection>>>,
    closed: CancellationToken,
}

impl Tunnels {
    /// Yields an item for each connection that `node` should make. Its next tunnel cancels `closed`.
    pub fn open(&self, node: &str, closed: CancellationToken) -> BoxStream<'static, ()> {
        let guard = closed.clone().drop_guard();
        let tunnel = Arc::new(Tunnel { calls: Semaphore::new(0), waiting: Mutex::default(), closed });
        let mut by_node = self.by_node.lock();
        by_node.retain(|_, tunnel| !tunnel.closed.is_cancelled());
        if let Some(former) = by_node.insert(node.to_owned(), tunnel.clone()) {
            former.closed.cancel();
        }
        self.opened.notify_waiters();
        let calls = stream::unfold((tunnel, guard), |(tunnel, guard)| async move {
            tunnel.calls.acquire().await.ok()?.forget();
            Some(((), (tunnel, guard)))
        });
        calls.boxed()
    }

    fn get(&self, node: &str) -> Option<Arc<Tunnel>> {
        self.by_node.lock().get(node).filter(|tunnel| !tunnel.closed.is_cancelled()).cloned()
    }

    pub fn is_open(&self, node: &str) -> bool {
        self.get(node).is_some()
    }

    /// Waits for a connection from `node`, without a limit. A call that a dead tunnel has lost is repeated on the next.
    pub async fn call(&self, node: &str) -> Connection {
        loop {
            let opened = self.opened.notified();
            let Some(tunnel) = self.get(node) else {
                opened.await;
                continue;
            };
            let (caller, answer) = oneshot::channel();
            tunnel.waiting.lock().retain(|caller| !caller.is_closed());
            tunnel.waiting.lock().push_back(caller);
            tunnel.calls.add_permits(1);
            if let Some(Ok(connection)) = tunnel.closed.run_until_cancelled(answer).await {
                return connection;
            }
        }
    }

    /// Gives a connection from `node` to its oldest caller. Without one it is dropped, so a node cannot park any.
    pub fn answer(&self, node: &str, mut connection: Connection) {
        let Some(tunnel) = self.get(node) else { return };
        let mut waiting = tunnel.waiting.lock();
        while let Some(caller) = waiting.pop_front() {
            let Err(unused) = caller.send(connection) else { return };
            connection = unused;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_call_outlasts_a_dead_tunnel_and_only_its_node_answers_it() {
        let tunnels = Tunnels::default();
        let dead = CancellationToken::new();
        let _open = [tunnels.open("a", dead.clone()), tunnels.open("b", CancellationToken::new())];
        tunnels.answer("a", Box::new(tokio::io::empty()));
        let mut call = Box::pin(tunnels.call("a"));
        assert!(call.as_mut().now_or_never().is_none(), "a connection that nobody called for was kept");

        tunnels.answer("b", Box::new(tokio::io::empty()));
        let mut calls = tunnels.open("a", CancellationToken::new());
        assert!(dead.is_cancelled() && call.as_mut().now_or_never().is_none());
        assert_eq!(calls.next().now_or_never(), Some(Some(())));
        tunnels.answer("a", Box::new(tokio::io::empty()));
        assert!(call.now_or_never().is_some());
        drop(calls);
        assert!(!tunnels.is_open("a"));
    }
}

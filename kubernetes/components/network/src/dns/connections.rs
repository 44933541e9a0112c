//! The TCP connections of one address. A client may use all that are free, but cannot keep others out.

use std::{collections::HashMap, net::IpAddr};

use tokio::task::JoinHandle;

/// The tasks with their clients, the oldest first. They go on when this is dropped.
#[derive(Default)]
pub struct Connections<const MAX: usize>(Vec<(IpAddr, JoinHandle<()>)>);

impl<const MAX: usize> Connections<MAX> {
    /// Beyond `MAX`, it closes the oldest connection of the client that has the most.
    pub async fn spawn(&mut self, client: IpAddr, serve: impl Future<Output = ()> + Send + 'static) {
        // A handle keeps the memory of a finished task, but not that of a boxed future.
        self.0.push((client, host::task::spawn(Box::pin(serve))));
        if self.0.len() > MAX {
            self.0.retain(|(_, task)| !task.is_finished());
        }
        if self.0.len() > MAX {
            let mut counts = HashMap::<IpAddr, usize>::new();
            self.0.iter().for_each(|(client, _)| *counts.entry(*client).or_default() += 1);
            let most = counts.values().max();
            if let Some(oldest) = self.0.iter().position(|(client, _)| counts.get(client) == most) {
                let (_, task) = self.0.remove(oldest);
                task.abort();
                let _ = task.await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_client_with_many_connections_loses_its_own_to_a_new_one() {
        let mut connections = Connections::<4>::default();
        let mut peers = Vec::new();
        for client in [1, 2, 2, 2, 2, 2, 3] {
            let (peer, closed) = oneshot::channel::<()>();
            connections.spawn([10, 0, 0, client].into(), async { _ = closed.await }).await;
            peers.push(peer);
        }
        let is_open = Vec::from_iter(peers.iter().map(|peer| !peer.is_closed()));
        assert_eq!(is_open, [true, false, false, false, true, true, true]);
    }
}

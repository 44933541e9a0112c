//! The addresses at which a worker looks for an API server, and the file that keeps them across restarts.

use std::{net::SocketAddr, path::PathBuf};

use api_types::discovery::EndpointSlice;
use host::files;
use serde::{Deserialize, Serialize};

/// How many servers are remembered after they have left the endpoints. One that is down now may be the only survivor
/// later.
const FORMER_SERVERS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Candidate {
    /// The address that was given to `rudder join`. It is in the kubeconfig.
    Joined,
    Server(SocketAddr),
}

impl Candidate {
    pub fn is_server_at(self, url: &str) -> bool {
        matches!(self, Self::Server(address) if format!("https://{address}") == url)
    }
}

pub struct KnownServers {
    path: PathBuf,
    saved: Saved,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    /// The address given to `rudder join`. The list is dropped when that changes, because it may be another cluster's.
    joined: String,
    /// The current servers, then the former ones.
    servers: Vec<SocketAddr>,
    /// Whether the joined address is that of a server from which the cluster has moved away.
    #[serde(default, rename = "isJoinedLeftBehind")]
    is_joined_left_behind: bool,
}

impl KnownServers {
    /// A missing or damaged file counts as an empty list: the first server that answers fills it again.
    pub fn read(path: PathBuf, joined: &str) -> Self {
        let saved = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice::<Saved>(&json).ok());
        let saved = saved.filter(|saved| saved.joined == joined);
        let empty = || Saved { joined: joined.to_owned(), servers: Vec::new(), is_joined_left_behind: false };
        Self { path, saved: saved.unwrap_or_else(empty) }
    }

    /// The list is never empty.
    pub fn candidates(&self) -> Vec<Candidate> {
        let mut candidates: Vec<_> = self.saved.servers.iter().copied().map(Candidate::Server).collect();
        if candidates.is_empty() || !(self.saved.is_joined_left_behind || self.has_joined(&self.saved.servers)) {
            candidates.push(Candidate::Joined);
        }
        candidates
    }

    /// The joined address, if the cluster was restored elsewhere. A server that comes back there has the former state,
    /// and would end the pods that were created since.
    pub fn last_resort(&self) -> Option<Candidate> {
        self.saved.is_joined_left_behind.then_some(Candidate::Joined)
    }

    /// The candidate at an address that a server has sent. The server that was left behind sends its own too.
    pub fn announced(&self, address: SocketAddr) -> Option<Candidate> {
        let is_left_behind = self.saved.is_joined_left_behind && self.has_joined(&[address]);
        (!is_left_behind).then_some(Candidate::Server(address))
    }

    fn has_joined(&self, servers: &[SocketAddr]) -> bool {
        servers.iter().any(|server| Candidate::Server(*server).is_server_at(&self.saved.joined))
    }

    /// Records the current servers. If all are new, the cluster has moved, and the former ones are dropped.
    pub fn update(&mut self, current: &[SocketAddr]) -> Result<(), files::Error> {
        let mut servers = current.to_vec();
        if self.saved.servers.iter().any(|server| current.contains(server)) {
            servers.extend(self.saved.servers.iter().filter(|server| !current.contains(server)).take(FORMER_SERVERS));
        }
        if servers.is_empty() || servers == self.saved.servers {
            return Ok(());
        }
        let was_server = self.saved.is_joined_left_behind || self.has_joined(&self.saved.servers);
        self.saved.is_joined_left_behind = was_server && !self.has_joined(&servers);
        self.saved.servers = servers;
        files::write(&self.path, &format!("{:#}\n", serde_json::json!(self.saved)), 0o644)
    }
}

/// The API servers in the EndpointSlice of the `kubernetes` Service.
pub fn addresses(slice: &EndpointSlice) -> Vec<SocketAddr> {
    let Some(port) = slice.ports.iter().find_map(|port| u16::try_from(port.port?).ok()) else { return Vec::new() };
    let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses).filter_map(|ip| ip.addr());
    addresses.map(|address| SocketAddr::new(address, port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOINED: &str = "https://10.0.0.1:6443";

    #[test]
    fn servers_are_remembered_until_the_cluster_moves() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("servers.json");
        let [a, b, c, d] = [1, 2, 3, 4].map(|host| SocketAddr::from(([10, 0, 0, host], 6443)));
        let after = |current: &[SocketAddr]| {
            KnownServers::read(path.clone(), JOINED).update(current).unwrap();
            KnownServers::read(path.clone(), JOINED).candidates()
        };
        let server = Candidate::Server;
        let joined = Candidate::Joined;
        assert_eq!(after(&[a, b, c]), [server(a), server(b), server(c)]);
        assert_eq!(after(&[c]), [server(c), server(a), server(b)]);
        assert_eq!(after(&[]), [server(c), server(a), server(b)]);
        let last_resort = || KnownServers::read(path.clone(), JOINED).last_resort();
        let announced = |address: SocketAddr| KnownServers::read(path.clone(), JOINED).announced(address);
        assert_eq!((last_resort(), announced(a)), (None, Some(server(a))));
        assert_eq!((after(&[d]), last_resort()), (vec![server(d)], Some(joined)));
        assert_eq!((announced(a), announced(b)), (None, Some(server(b))));
        assert_eq!((after(&[d, b]), last_resort()), (vec![server(d), server(b)], Some(joined)));
        assert_eq!((after(&[a]), last_resort()), (vec![server(a)], None));
        assert_eq!(KnownServers::read(path.clone(), "https://other:6443").candidates(), [joined]);
        std::fs::write(&path, "{").unwrap();
        assert_eq!(after(&[b]), [server(b), joined]);
    }
}

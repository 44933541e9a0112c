//! How much a server takes on, and for how long. The defaults are those of a stock one.

use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Limits {
    /// Requests that are answered at the same time, all priority levels together.
    pub seats: usize,
    /// After this time a request that has an end is given up.
    pub request: Duration,
    /// A watch that does not say when it ends gets this long, or up to twice as long.
    pub watch: Duration,
    /// Of one HTTP/2 connection, which a client's watches share.
    pub streams: u32,
    /// The share of requests after which an HTTP/2 client is asked to connect anew, perhaps to another server.
    pub goaway_chance: f64,
    /// How long a stopping server goes on serving while `/readyz` tells load balancers to turn away.
    pub shutdown_delay: Duration,
    /// How long the store may take for the checks `etcd` and `etcd-readiness`.
    pub health_check: Duration,
    pub ready_check: Duration,
    /// Between compactions of the store's history; zero: there are none.
    pub compaction: Duration,
    /// Memory for objects that are listed again and again; 0: every list reads the store.
    pub cache_bytes: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            seats: 600,
            request: Duration::from_secs(60),
            watch: Duration::from_secs(1800),
            streams: 1000,
            goaway_chance: 0.0,
            shutdown_delay: Duration::ZERO,
            health_check: Duration::from_secs(2),
            ready_check: Duration::from_secs(2),
            compaction: Duration::from_secs(300),
            cache_bytes: 256 << 20,
        }
    }
}

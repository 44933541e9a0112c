//! Concurrency limits and timeouts. The defaults are upstream's.

use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Limits {
    /// The number of concurrent requests across all priority levels.
    pub seats: usize,
    /// `--request-timeout`. It does not apply to long-running requests.
    pub request: Duration,
    /// `--min-request-timeout`: a watch without `timeoutSeconds` lasts between one and two times this long.
    pub watch: Duration,
    /// The maximum number of streams of an HTTP/2 connection. Each watch takes one.
    pub streams: u32,
    /// The fraction of HTTP/2 requests that trigger a GOAWAY, so that the client reconnects, possibly to another
    /// server.
    pub goaway_chance: f64,
    /// How long the server keeps serving at shutdown while `/readyz` fails.
    pub shutdown_delay: Duration,
    /// The timeouts of the `etcd` and `etcd-readiness` checks.
    pub health_check: Duration,
    pub ready_check: Duration,
    /// The interval between compactions of the store. Zero disables them.
    pub compaction: Duration,
    /// The memory limit of the list cache. Zero disables it, and the index except for the lists of a node's pods.
    pub cache_bytes: usize,
    /// The memory limit of a flow's requests, and of all connections without a flow. All flows together get twice as
    /// much. `None` is an eighth of the process's limit.
    pub flow_bytes: Option<usize>,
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
            cache_bytes: 128 << 20,
            flow_bytes: None,
        }
    }
}

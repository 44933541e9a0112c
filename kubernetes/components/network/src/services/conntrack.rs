//! The kernel's settings for connection tracking.

use std::{fs, time::Duration};

use crate::{Error, kernel::sysctl};

const MAX: &str = "net/netfilter/nf_conntrack_max";
const BUCKETS: &str = "net/netfilter/nf_conntrack_buckets";
/// The upper limit for the table size that is computed from the number of CPUs.
const SCALED_MAX: u64 = 1 << 20;

/// kube-proxy's `conntrack` settings. Zero leaves a setting as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conntrack {
    /// The table is enlarged to this many entries for each CPU, and at least to `min`. It is never made smaller.
    pub max_per_core: u64,
    pub min: u64,
    /// `None` selects kube-proxy's default, unless the machine's setting differs from the kernel's default.
    pub tcp_established: Option<Duration>,
    pub tcp_close_wait: Option<Duration>,
    pub tcp_be_liberal: bool,
    pub udp: Duration,
    pub udp_stream: Duration,
}

impl Default for Conntrack {
    fn default() -> Self {
        Self {
            max_per_core: 32 * 1024,
            min: 128 * 1024,
            tcp_established: None,
            tcp_close_wait: None,
            tcp_be_liberal: false,
            udp: Duration::ZERO,
            udp_stream: Duration::ZERO,
        }
    }
}

impl Conntrack {
    /// Applies every setting that can be applied, and returns the first error.
    pub(super) fn apply(&self) -> Result<(), Error> {
        let seconds = |duration: Duration| duration.as_secs();
        // Each row has a setting, its value, the kernel's default and kube-proxy's default.
        let settings = [
            ("tcp_timeout_established", self.tcp_established.map(seconds), 432_000, 86_400),
            ("tcp_timeout_close_wait", self.tcp_close_wait.map(seconds), 60, 3600),
            ("tcp_be_liberal", Some(self.tcp_be_liberal.into()), 0, 0),
            ("udp_timeout", Some(seconds(self.udp)), 0, 0),
            ("udp_timeout_stream", Some(seconds(self.udp_stream)), 0, 0),
        ];
        let mut result = Ok(());
        for (name, value, kernel, default) in settings {
            let name = format!("net/netfilter/nf_conntrack_{name}");
            let value = value.or_else(|| sysctl::get(&name).is_ok_and(|now| now == kernel).then_some(default));
            if let Some(value @ 1..) = value {
                result = result.and(sysctl::set(&name, value));
            }
        }
        result.and(self.enlarge())
    }

    fn enlarge(&self) -> Result<(), Error> {
        if self.max_per_core == 0 {
            return Ok(());
        }
        let max = self.max_per_core.saturating_mul(*CPUS).min(SCALED_MAX).max(self.min);
        // The size applies to the whole machine. In a container it is read-only and left to the host.
        let is_read_only = || fs::metadata(format!("/proc/sys/{MAX}")).is_ok_and(|file| file.permissions().readonly());
        if sysctl::get(MAX)? >= max || is_read_only() {
            return Ok(());
        }
        sysctl::set(MAX, max)?;
        sysctl::set(BUCKETS, sysctl::get(BUCKETS)?.max(max / 4))
    }
}

static CPUS: std::sync::LazyLock<u64> =
    std::sync::LazyLock::new(|| std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64));

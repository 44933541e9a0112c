//! CoreDNS's metrics, for all DNS servers of the process. A query is counted from its bytes, and each series is looked
//! up by its labels only once.

use std::{
    net::SocketAddr,
    sync::{LazyLock, OnceLock},
    time::Instant,
};

use api_client::metrics::{encode, process, register};
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

/// The query types that CoreDNS tells apart. The last entry stands for all others.
const TYPES: [(u16, &str); 19] = [
    (1, "A"),
    (28, "AAAA"),
    (33, "SRV"),
    (12, "PTR"),
    (2, "NS"),
    (5, "CNAME"),
    (6, "SOA"),
    (15, "MX"),
    (16, "TXT"),
    (43, "DS"),
    (46, "RRSIG"),
    (47, "NSEC"),
    (48, "DNSKEY"),
    (50, "NSEC3"),
    (65, "HTTPS"),
    (251, "IXFR"),
    (252, "AXFR"),
    (255, "ANY"),
    (0, "other"),
];
/// By the response code in the header.
const RCODES: [&str; 16] = [
    "NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "YXDOMAIN", "YXRRSET", "NXRRSET", "NOTAUTH",
    "NOTZONE", "11", "12", "13", "14", "15",
];
const PROTOCOLS: [&str; 2] = ["udp", "tcp"];
const FAMILIES: [&str; 2] = ["1", "2"];
const CACHE_TYPES: [&str; 2] = ["success", "denial"];
const SIZE_BUCKETS: [f64; 14] =
    [0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3];
const HEADER: usize = 12;

struct Metrics {
    registry: Registry,
    requests: IntCounterVec,
    /// By protocol, family and type.
    requests_at_hand: [[[OnceLock<IntCounter>; TYPES.len()]; 2]; 2],
    responses: IntCounterVec,
    responses_at_hand: [OnceLock<IntCounter>; RCODES.len()],
    dnssec_ok: IntCounter,
    duration: Histogram,
    request_sizes: [Histogram; 2],
    response_sizes: [Histogram; 2],
    cache_entries: [IntGauge; 2],
    cache_hits: [IntCounter; 2],
    cache_misses: IntCounter,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    let registry = Registry::new();
    // These are the labels of kubeadm's Corefile, which has one server block for all zones.
    let options = |name: &str, help: &str| Opts::new(name, help).const_label("server", "dns://:53");
    let dns = |name: &str, help: &str| options(&format!("coredns_dns_{name}"), help).const_label("zone", ".");
    let cache = |name: &str, help: &str| options(&format!("coredns_cache_{name}"), help).const_label("zones", ".");
    let counters = |options, labels: &[&str]| register(&registry, IntCounterVec::new(options, labels));
    let sizes = |name, help| {
        let options = HistogramOpts::from(dns(name, help)).buckets(SIZE_BUCKETS.to_vec());
        let sizes = register(&registry, HistogramVec::new(options, &["proto"]));
        PROTOCOLS.map(|protocol| sizes.with_label_values(&[protocol]))
    };
    let duration = HistogramOpts::from(dns("request_duration_seconds", "Time until the response is ready."))
        .buckets(exponential_buckets(0.00025, 2.0, 16).expect("the buckets increase"));
    let entries = register(&registry, IntGaugeVec::new(cache("entries", "Cached upstream responses."), &["type"]));
    let hits = counters(cache("hits_total", "Queries that were answered from the cache."), &["type"]);
    Metrics {
        requests: counters(dns("requests_total", "Queries that were answered."), &["proto", "family", "type"]),
        requests_at_hand: Default::default(),
        responses: counters(dns("responses_total", "Responses, by their code."), &["rcode"]),
        responses_at_hand: Default::default(),
        dnssec_ok: register(&registry, IntCounter::with_opts(dns("do_requests_total", "Queries with the DO bit."))),
        duration: register(&registry, Histogram::with_opts(duration)),
        request_sizes: sizes("request_size_bytes", "Sizes of queries."),
        response_sizes: sizes("response_size_bytes", "Sizes of responses."),
        cache_entries: CACHE_TYPES.map(|kind| entries.with_label_values(&[kind])),
        cache_hits: CACHE_TYPES.map(|kind| hits.with_label_values(&[kind])),
        cache_misses: register(&registry, IntCounter::with_opts(cache("misses_total", "Queries that went upstream."))),
        registry,
    }
});

/// The DNS server's metrics page.
pub fn metrics_text() -> String {
    encode([METRICS.registry.gather(), process()].concat())
}

/// A query that waits for its response. The `usize` fields other than `size` index the tables above.
#[derive(Clone, Copy)]
pub struct Received {
    at: Instant,
    size: usize,
    protocol: usize,
    family: usize,
    kind: usize,
    is_dnssec_ok: bool,
}

impl Received {
    pub fn now(query: &[u8], client: SocketAddr, is_tcp: bool) -> Self {
        let (kind, is_dnssec_ok) = type_and_dnssec_ok(query).unwrap_or_default();
        Self {
            at: Instant::now(),
            size: query.len(),
            protocol: is_tcp.into(),
            family: client.is_ipv6().into(),
            kind: TYPES.iter().position(|(known, _)| *known == kind).unwrap_or(TYPES.len() - 1),
            is_dnssec_ok,
        }
    }

    pub fn answered(self, response: &[u8]) {
        let Self { at, size, protocol, family, kind, is_dnssec_ok } = self;
        let metrics = &*METRICS;
        let Some(rcode) = response.get(3).map(|flags| usize::from(flags & 0x0f)) else { return };
        let requests = || metrics.requests.with_label_values(&[PROTOCOLS[protocol], FAMILIES[family], TYPES[kind].1]);
        metrics.requests_at_hand[protocol][family][kind].get_or_init(requests).inc();
        metrics.responses_at_hand[rcode].get_or_init(|| metrics.responses.with_label_values(&[RCODES[rcode]])).inc();
        if is_dnssec_ok {
            metrics.dnssec_ok.inc();
        }
        metrics.duration.observe(at.elapsed().as_secs_f64());
        metrics.request_sizes[protocol].observe(size as f64);
        metrics.response_sizes[protocol].observe(response.len() as f64);
    }
}

/// The type of the first question, and the DO bit of an EDNS record that follows it.
fn type_and_dnssec_ok(query: &[u8]) -> Option<(u16, bool)> {
    let mut end = HEADER;
    while let length @ 1.. = *query.get(end)? {
        end += 1 + usize::from(length);
    }
    let (&[high, low, _, _], rest) = query[end + 1..].split_first_chunk::<4>()?;
    Some((u16::from_be_bytes([high, low]), matches!(rest, [0, 0, 41, _, _, _, _, 0x80..=0xff, ..])))
}

/// Counts as an entry of the cache until it is dropped.
pub struct CacheEntry(usize);

impl CacheEntry {
    pub fn new(is_denial: bool) -> Self {
        METRICS.cache_entries[usize::from(is_denial)].inc();
        Self(is_denial.into())
    }

    pub fn hit(&self) {
        METRICS.cache_hits[self.0].inc();
    }
}

impl Drop for CacheEntry {
    fn drop(&mut self) {
        METRICS.cache_entries[self.0].dec();
    }
}

pub fn cache_miss() {
    METRICS.cache_misses.inc();
}

#[cfg(test)]
mod tests {
    use hickory_proto::{
        op::{Edns, Message, Query},
        rr::{Name, RecordType},
    };

    use super::*;

    #[test]
    fn type_and_do_bit_are_read_from_whole_and_cut_queries() {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii("a.example.").unwrap(), RecordType::SRV));
        let plain = query.to_vec().unwrap();
        assert_eq!(type_and_dnssec_ok(&plain), Some((33, false)));
        for length in 0..plain.len() {
            assert_eq!(type_and_dnssec_ok(&plain[..length]), None);
        }
        for is_set in [false, true] {
            query.edns.insert(Edns::new()).set_dnssec_ok(is_set);
            assert_eq!(type_and_dnssec_ok(&query.to_vec().unwrap()), Some((33, is_set)));
        }
    }
}

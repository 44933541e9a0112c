//! What the metrics pages of all components share: the series of their process, and [`Pages`], through which one
//! component's server serves the metrics of another. Each client has the series of its own requests.

mod pages;

use std::sync::LazyLock;

use prometheus::{
    IntCounterVec, Registry, TextEncoder, core::Collector, opts, process_collector::ProcessCollector,
    proto::MetricFamily,
};

pub use self::pages::{Pages, Registration};

/// Adds a newly declared metric to a registry, and returns it.
///
/// # Panics
/// If its name is invalid or taken.
pub fn register<C: Collector + Clone + 'static>(registry: &Registry, collector: prometheus::Result<C>) -> C {
    let collector = collector.expect("the metric's name is valid");
    registry.register(Box::new(collector.clone())).expect("metric names are unique");
    collector
}

/// It is in the default registry too, which the API server serves: a server's components share their informers.
pub(crate) static DECODE_ERRORS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let options = opts!("rudder_informer_decode_errors_total", "Objects that an informer could not decode.");
    register(prometheus::default_registry(), IntCounterVec::new(options, &["group", "resource"]))
});

/// The `process_*` series, and the informers' decoding errors. Components in one process report the same values.
pub fn process() -> Vec<MetricFamily> {
    static PROCESS: LazyLock<ProcessCollector> = LazyLock::new(ProcessCollector::for_self);
    [PROCESS.collect(), DECODE_ERRORS.collect()].concat()
}

/// Writes Prometheus's text format. Families without samples are left out, because the encoder rejects them.
pub fn encode(mut families: Vec<MetricFamily>) -> String {
    families.retain(|family| !family.get_metric().is_empty());
    TextEncoder::new().encode_to_string(&families).expect("every family has a name and a sample")
}

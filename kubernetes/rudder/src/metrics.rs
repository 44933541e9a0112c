//! The metrics of this process's heap and async runtime, in which a leak shows.

use prometheus::PullingGauge;
use tokio::runtime::RuntimeMetrics;

use crate::heap;

/// Must be called only once.
pub fn register(runtime: RuntimeMetrics) {
    gauge("rudder_heap_bytes", "Memory that Rust code has allocated and not freed.", heap::rust_bytes);
    gauge("rudder_native_heap_bytes", "Memory that RocksDB and other C code have not freed.", heap::native_bytes);
    gauge("rudder_tasks", "Async tasks that have not ended.", move || runtime.num_alive_tasks());
}

fn gauge(name: &str, help: &str, read: impl Fn() -> usize + Send + Sync + 'static) {
    let gauge = PullingGauge::new(name, help, Box::new(move || read() as f64));
    gauge.and_then(|gauge| prometheus::register(Box::new(gauge))).expect("the name is valid and new");
}

//! Upstream's flags for klog, Go's profiler and hidden metrics. Rudder has none of these, so they are ignored.

use flags::Flag;

flags::declare! {
    pub const FLAGS = {}
    without_effect = [
        Flag::value("v"),
        Flag::value("vmodule"),
        Flag::value("logging-format"),
        Flag::value("log-flush-frequency"),
        Flag::value("log-text-info-buffer-size"),
        Flag::switch("log-text-split-stream"),
        Flag::value("log-json-info-buffer-size"),
        Flag::switch("log-json-split-stream"),
        Flag::switch("profiling"),
        Flag::switch("contention-profiling"),
        Flag::list("disabled-metrics"),
        Flag::value("show-hidden-metrics-for-version"),
    ]
}

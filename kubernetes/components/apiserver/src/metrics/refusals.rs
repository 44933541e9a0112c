//! Counts the requests that the server refuses or ends to protect itself. `rudder status` reads these metrics.

use std::sync::LazyLock;

use prometheus::{IntCounterVec, IntGaugeVec, register_int_counter_vec, register_int_gauge_vec};

#[derive(Clone, Copy)]
pub enum Refusal {
    Priority,
    RequestMemory,
    Deadline,
    StoreQuota,
    WriteRate,
    ObjectMemory,
}

/// The labels, in the order of the variants.
const GUARDS: [&str; 6] = ["priority", "request-memory", "deadline", "store-quota", "write-rate", "object-memory"];

pub(super) static REFUSALS: LazyLock<(IntCounterVec, IntGaugeVec)> = LazyLock::new(|| {
    let new = "the name is valid and new";
    let help = "Requests that a guard has refused or ended.";
    let counts = register_int_counter_vec!("rudder_refused_requests_total", help, &["guard"]).expect(new);
    // `increase` would miss the first refusals of a series that does not start at 0.
    for guard in GUARDS {
        counts.with_label_values(&[guard]);
    }
    let help = "When a guard last refused or ended a request.";
    (counts, register_int_gauge_vec!("rudder_last_refusal_timestamp_seconds", help, &["guard"]).expect(new))
});

impl Refusal {
    pub fn count(self) {
        let guard = [GUARDS[self as usize]];
        REFUSALS.0.with_label_values(&guard).inc();
        REFUSALS.1.with_label_values(&guard).set(schema::time::now().unix_timestamp());
    }
}

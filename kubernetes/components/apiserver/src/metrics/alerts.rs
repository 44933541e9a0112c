//! Process-wide metrics that common alerting rules use: client certificate expiry and APIService availability.

use std::sync::LazyLock;

use prometheus::{
    Histogram, IntCounterVec, IntGaugeVec, register_histogram, register_int_counter_vec, register_int_gauge_vec,
};

const DAY: f64 = 86_400.0;

struct Alerts {
    certificate_seconds: Histogram,
    unavailable: IntGaugeVec,
    outages: IntCounterVec,
}

static ALERTS: LazyLock<Alerts> = LazyLock::new(|| {
    let new = "the name is valid and new";
    let hours = [0.0, 0.5, 1.0, 2.0, 6.0, 12.0].map(|hours| hours * 3600.0);
    let days = [1.0, 2.0, 4.0, 7.0, 30.0, 90.0, 180.0, 360.0].map(|days| days * DAY);
    Alerts {
        certificate_seconds: register_histogram!(
            "apiserver_client_certificate_expiration_seconds",
            "How long the certificates that requests came with are still valid.",
            [&hours[..], &days].concat()
        )
        .expect(new),
        unavailable: register_int_gauge_vec!(
            "aggregator_unavailable_apiservice",
            "1 for an aggregated server that does not answer.",
            &["name"]
        )
        .expect(new),
        outages: register_int_counter_vec!(
            "aggregator_unavailable_apiservice_total",
            "How often an aggregated server has stopped answering.",
            &["name", "reason"]
        )
        .expect(new),
    }
});

/// Records a client certificate's remaining lifetime. Both arguments are Unix times in seconds.
pub fn client_certificate(expires: u64, now: u64) {
    ALERTS.certificate_seconds.observe(expires.saturating_sub(now) as f64);
}

/// Records an APIService's availability. `fault` is the reason if it is unavailable.
pub fn aggregated(name: &str, fault: Option<&str>) {
    let is_unavailable = ALERTS.unavailable.with_label_values(&[name]);
    if let (Some(reason), 0) = (fault, is_unavailable.get()) {
        ALERTS.outages.with_label_values(&[name, reason]).inc();
    }
    is_unavailable.set(fault.is_some().into());
}

pub fn forget_aggregated(name: &str) {
    // The series does not exist if the APIService was never checked.
    drop(ALERTS.unavailable.remove_label_values(&[name]));
}

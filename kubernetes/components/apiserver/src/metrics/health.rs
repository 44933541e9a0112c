//! Health check metrics at `/metrics/slis`, which is scraped more often than `/metrics`.

use prometheus::{Encoder, IntCounterVec, IntGaugeVec, Opts, Registry, TextEncoder};

pub struct Health {
    all: Registry,
    last: IntGaugeVec,
    counts: IntCounterVec,
}

impl Default for Health {
    fn default() -> Health {
        let last = Opts::new("kubernetes_healthcheck", "1 for a check that has passed the last time.");
        let last = IntGaugeVec::new(last, &["name", "type"]).expect("the name is valid");
        let counts = Opts::new("kubernetes_healthchecks_total", "Checks that were made.");
        let counts = IntCounterVec::new(counts, &["name", "type", "status"]).expect("the name is valid");
        let all = Registry::new();
        all.register(Box::new(last.clone())).expect("the name is new");
        all.register(Box::new(counts.clone())).expect("the name is new");
        Health { all, last, counts }
    }
}

impl Health {
    /// Records the result of a check. `path` is `healthz`, `livez` or `readyz`.
    pub fn checked(&self, name: &str, path: &str, has_passed: bool) {
        self.last.with_label_values(&[name, path]).set(has_passed.into());
        self.counts.with_label_values(&[name, path, if has_passed { "success" } else { "error" }]).inc();
    }

    pub fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.all.gather(), &mut text).expect("writing to a Vec cannot fail");
        text
    }
}

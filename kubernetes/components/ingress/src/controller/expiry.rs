//! The metrics from which `rudder status` learns which sites are about to present an expired certificate.

use std::{collections::BTreeMap, sync::LazyLock};

use prometheus::{IntGaugeVec, register_int_gauge_vec};

use crate::plan::Plan;

/// It has no labels. As a vector it can be absent, which says that nothing is known.
static PRESENTED: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "How many certificates the sites present. Only the server that runs the Ingress controller has it.";
    register_int_gauge_vec!("rudder_site_certificates", help, &[]).expect("the name is valid and new")
});

static EXPIRING: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "When a site's certificate expires, for each that is in its last 10 days or has expired.";
    register_int_gauge_vec!("rudder_site_certificate_expiring_timestamp_seconds", help, &["host", "secret"])
        .expect("the name is valid and new")
});

/// The series exist from the first plan until this is dropped.
pub struct Metrics;

impl Metrics {
    pub fn update(&self, plan: &Plan) {
        let presented = presented(plan);
        clear();
        for (secret, host) in &presented {
            if let Some(end) = plan.running_out.get(*secret) {
                EXPIRING.with_label_values(&[host, secret]).set(*end);
            }
        }
        PRESENTED.with_label_values(&[""; 0]).set(presented.len() as i64);
    }
}

impl Drop for Metrics {
    fn drop(&mut self) {
        clear();
    }
}

fn clear() {
    PRESENTED.reset();
    EXPIRING.reset();
}

/// By Secret, the first host that presents its certificate.
fn presented(plan: &Plan) -> BTreeMap<&str, &str> {
    let mut hosts = BTreeMap::new();
    for (key, site) in &plan.config.sites {
        for secret in site.tls.iter().flat_map(|tls| &tls.certificates) {
            hosts.entry(secret.as_str()).or_insert(key.host.as_str());
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_client::Key;
    use serde_json::json;

    use super::*;
    use crate::{
        certificate,
        plan::fixture::{Cluster, decode, tls_secret},
    };

    const DAY: i64 = 24 * 3600;

    #[test]
    fn only_a_certificate_that_is_presented_and_runs_out_counts() {
        let mut cluster = Cluster::default();
        let now = certificate::now();
        let sites = [("a.test", "fresh", 11), ("a.test", "unused", 2), ("b.test", "old", 9), ("c.test", "expired", -1)];
        for (host, name, days_left) in sites {
            let end = now + days_left * DAY;
            cluster.secrets.insert(Key::new("shop", name), Arc::new(tls_secret(host, end - 90 * DAY..end)));
            let spec = json!({"rules": [{"host": host}], "tls": [{"hosts": [host], "secretName": name}]});
            cluster.ingresses.push(decode(&json!({"metadata": {"namespace": "shop", "name": name}, "spec": spec})));
        }
        let plan = cluster.plan();
        let expected = [("shop/expired", "c.test"), ("shop/fresh", "a.test"), ("shop/old", "b.test")];
        assert_eq!(presented(&plan), expected.into());
        assert_eq!(plan.running_out.get("shop/old"), Some(&(now + 9 * DAY)));
        assert_eq!(plan.running_out.get("shop/expired"), Some(&(now - DAY)));
        assert_eq!(plan.running_out.get("shop/fresh"), None);
    }
}

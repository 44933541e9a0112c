//! Builds a metrics page from values that are measured for each scrape. Unlike the `prometheus` crate's collectors, its
//! samples can carry timestamps.

use api_client::metrics::encode;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};

use crate::time::Time;

#[derive(Default)]
pub struct Page(Vec<MetricFamily>);

/// A metric family on a page, to which samples are added.
pub struct Family<'a>(&'a mut MetricFamily);

impl Page {
    /// `kind` is `COUNTER` or `GAUGE`.
    pub fn family(&mut self, name: &str, kind: MetricType, help: &str) -> Family<'_> {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        self.0.push(family);
        Family(self.0.last_mut().expect("a family was just added"))
    }

    pub fn gauge(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(name, MetricType::GAUGE, help)
    }

    pub fn encode(self) -> String {
        encode(self.0)
    }
}

impl Family<'_> {
    pub fn sample(&mut self, labels: &[(&str, &str)], value: f64, time: Option<Time>) -> &mut Self {
        let pair = |(name, value): &(&str, &str)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value((*value).to_owned());
            pair
        };
        let mut metric = Metric::default();
        metric.set_label(labels.iter().map(pair).collect());
        if self.0.get_field_type() == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        if let Some(time) = time {
            metric.set_timestamp_ms(time.0 / 1_000_000);
        }
        self.0.mut_metric().push(metric);
        self
    }
}

#[allow(clippy::cast_precision_loss, reason = "the format has no integers")]
pub fn number(value: u64) -> f64 {
    value as f64
}

pub fn seconds(nanoseconds: u64) -> f64 {
    number(nanoseconds) / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_have_labels_and_timestamps() {
        let mut page = Page::default();
        let labels = [("x", "1\"2"), ("y", "")];
        page.family("a_total", MetricType::COUNTER, "How many.").sample(&labels, 1.5, Some(Time(7_000_000)));
        page.gauge("empty", "No samples.");
        page.gauge("b", "How much.").sample(&[], 2.0, None);
        let text = "# HELP a_total How many.\n# TYPE a_total counter\na_total{x=\"1\\\"2\",y=\"\"} 1.5 7\n\
                    # HELP b How much.\n# TYPE b gauge\nb 2\n";
        assert_eq!(page.encode(), text);
    }
}

//! Reads a page of Prometheus metrics.

use std::collections::HashMap;

use anyhow::Context as _;

pub struct Metrics(pub String);

impl Metrics {
    /// `series` is a name, with its labels as the page writes them.
    pub fn get(&self, series: &str) -> anyhow::Result<f64> {
        let value = self.samples().find(|(own, _)| *own == series).map(|(_, value)| value);
        value.with_context(|| format!("the server has no metric {series}"))
    }

    /// The sum over all labels.
    pub fn sum(&self, name: &str) -> f64 {
        self.samples().filter(|(series, _)| series.split('{').next() == Some(name)).map(|(_, value)| value).sum()
    }

    /// The highest 99th percentile among the histogram's series whose labels are `wanted`, as the upper bound of its
    /// bucket. Only what was observed after the page `before` counts.
    pub fn slowest_p99_since(&self, before: &Metrics, histogram: &str, wanted: fn(&str) -> bool) -> Option<f64> {
        let earlier: HashMap<&str, f64> = before.samples().collect();
        let prefix = format!("{histogram}_bucket{{");
        let mut by_labels = HashMap::<&str, Vec<(f64, f64)>>::new();
        for (series, count) in self.samples() {
            let parts = series.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix("\"}")?.rsplit_once("le=\""));
            if let Some((labels, bound)) = parts.filter(|(labels, _)| wanted(labels)) {
                let count = count - earlier.get(series).unwrap_or(&0.0);
                by_labels.entry(labels).or_default().push((bound.parse().ok()?, count));
            }
        }
        let p99 = |buckets: &Vec<(f64, f64)>| {
            let total = buckets.last().map(|(_, count)| *count).filter(|total| *total > 0.0)?;
            buckets.iter().find(|(_, count)| *count >= 0.99 * total).map(|(bound, _)| *bound)
        };
        by_labels.values().filter_map(p99).max_by(f64::total_cmp)
    }

    fn samples(&self) -> impl Iterator<Item = (&str, f64)> {
        let samples = self.0.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
        samples.filter_map(|(series, value)| Some((series, value.parse().ok()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_found_only_by_its_whole_name() {
        let page = Metrics("# HELP up 7\nup_total 9\nup{job=\"a b\"} 1\nup{job=\"c\"} 2e3\n".into());
        assert_eq!(page.get("up{job=\"a b\"}").unwrap(), 1.0);
        assert_eq!(page.get("up").unwrap_err().to_string(), "the server has no metric up");
        assert_eq!(page.sum("up"), 2001.0);
    }

    #[test]
    fn a_percentile_counts_only_the_new_observations_of_wanted_series() {
        let page = |gets: [u32; 3], puts: [u32; 3]| {
            let series = [("get", gets), ("put", puts)].into_iter().flat_map(|(verb, counts)| {
                let line = move |(bound, count)| format!("time_bucket{{verb=\"{verb}\",le=\"{bound}\"}} {count}\n");
                ["0.1", "1", "+Inf"].into_iter().zip(counts).map(line)
            });
            Metrics(series.collect())
        };
        let before = page([0, 0, 50], [0, 0, 0]);
        let p99 = |gets, puts, wanted| page(gets, puts).slowest_p99_since(&before, "time", wanted);
        assert_eq!(p99([0, 0, 50], [0, 0, 0], |_| true), None);
        assert_eq!(p99([99, 99, 150], [0, 0, 0], |_| true), Some(0.1));
        assert_eq!(p99([99, 99, 150], [98, 100, 100], |_| true), Some(1.0));
        assert_eq!(p99([0, 0, 60], [1, 1, 1], |_| true), Some(f64::INFINITY));
        assert_eq!(p99([0, 0, 60], [1, 1, 1], |labels| labels.contains("put")), Some(0.1));
    }
}

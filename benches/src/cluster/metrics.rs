//! Reads a page of Prometheus metrics.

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
}

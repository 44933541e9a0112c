//! What a node counts itself.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::timeout;

use crate::test::nodes::Nodes;

const LIMIT: Duration = Duration::from_secs(5);

/// The sum of a metric over all its labels.
pub async fn sum(nodes: &Nodes, node: usize, metric: &str) -> Result<u64> {
    let node = &nodes.cluster.nodes[node];
    let text =
        timeout(LIMIT, node.get("/metrics")).await.with_context(|| format!("no metrics from {}", node.name()))??;
    Ok(sum_of(&text, metric) as u64)
}

fn sum_of(text: &str, metric: &str) -> f64 {
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(metric)?;
        let value = match rest.strip_prefix('{') {
            Some(labels) => labels.rsplit_once("} ")?.1,
            None => rest.strip_prefix(' ')?,
        };
        value.trim().parse::<f64>().ok()
    });
    values.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_over_its_labels_and_is_no_other() {
        let text = "# HELP snap x\nsnap{From=\"a b\"} 2\nsnap{From=\"c\"} 3\nsnap_total 100\nplain 7\n";
        assert_eq!(sum_of(text, "snap"), 5.0);
        assert_eq!(sum_of(text, "plain"), 7.0);
        assert_eq!(sum_of(text, "none"), 0.0);
    }
}

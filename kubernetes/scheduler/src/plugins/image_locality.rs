//! ImageLocality: prefers nodes that already have the pod's images.

use crate::{
    cache::Cache,
    framework::{MAX_NODE_SCORE, Signature},
};

const MEBIBYTE: i64 = 1 << 20;
/// A node with less than this of the pod's images scores zero.
const MIN_THRESHOLD: i64 = 23 * MEBIBYTE;
/// A node with this much for each container gets the maximum score.
const MAX_CONTAINER_THRESHOLD: i64 = 1000 * MEBIBYTE;

/// Returns the scores by node index, or `None` if no node has any of the images.
pub(super) fn score_all_nodes(pod: &Signature, cache: &Cache) -> Option<Vec<i64>> {
    let mut bytes: Option<Vec<i64>> = None;
    for image in pod.images.iter().filter_map(|name| cache.images().get(name)) {
        // An image that few nodes have counts less, so that those nodes do not attract all its pods.
        let spread = image.nodes.len() as f64 / cache.node_count().max(1) as f64;
        let bytes = bytes.get_or_insert_with(|| vec![0; cache.nodes().len()]);
        let size = (image.size_bytes as f64 * spread) as i64;
        image.nodes.iter().for_each(|node| bytes[*node] = bytes[*node].saturating_add(size));
    }
    Some(bytes?.into_iter().map(|bytes| score(bytes, pod.container_count)).collect())
}

fn score(bytes: i64, container_count: usize) -> i64 {
    let max_threshold = MAX_CONTAINER_THRESHOLD * container_count.max(1) as i64;
    MAX_NODE_SCORE * (bytes.clamp(MIN_THRESHOLD, max_threshold) - MIN_THRESHOLD) / (max_threshold - MIN_THRESHOLD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_count_between_the_thresholds() {
        assert_eq!(score(0, 1), 0);
        assert_eq!(score(2000 * MEBIBYTE, 1), 100);
        assert_eq!(score(1023 * MEBIBYTE, 2), 50);
    }
}

//! ImageLocality: prefers nodes that already have the pod's images.

use std::borrow::Cow;

use super::Cycle;
use crate::framework::{MAX_NODE_SCORE, NodeIndex};

const MEBIBYTE: i64 = 1 << 20;
/// A node with less than this of the pod's images scores zero.
const MIN_THRESHOLD: i64 = 23 * MEBIBYTE;
/// A node with this much for each container and image volume gets the maximum score.
const MAX_CONTAINER_THRESHOLD: i64 = 1000 * MEBIBYTE;

/// Skips the pod if no node has any of its images.
pub(super) fn score(Cycle { pod, cache, .. }: Cycle<'_>, feasible: &[NodeIndex]) -> Option<Vec<i64>> {
    let spec = &pod.object.spec;
    let containers = spec.init_containers.iter().chain(&spec.containers).map(|container| &container.image);
    let volumes = spec.volumes.iter().filter_map(|volume| Some(&volume.image.as_ref()?.reference));
    let image_count = spec.init_containers.len() + spec.containers.len() + volumes.clone().count();
    let mut bytes: Option<Vec<i64>> = None;
    for image in containers.chain(volumes).filter_map(|name| cache.images().get(&normalized_name(name))) {
        // An image that few nodes have counts less, so that those nodes do not attract all its pods.
        let spread = image.nodes.len() as f64 / cache.node_count().max(1) as f64;
        let bytes = bytes.get_or_insert_with(|| vec![0; cache.nodes().len()]);
        let size = (image.size_bytes as f64 * spread) as i64;
        image.nodes.iter().for_each(|node| bytes[*node] = bytes[*node].saturating_add(size));
    }
    let bytes = bytes?;
    Some(feasible.iter().map(|node| score_bytes(bytes[*node], image_count)).collect())
}

/// Appends `:latest` to an image name without a tag.
fn normalized_name(image: &str) -> Cow<'_, str> {
    if image.rfind(':') <= image.rfind('/') { format!("{image}:latest").into() } else { image.into() }
}

fn score_bytes(bytes: i64, image_count: usize) -> i64 {
    let max_threshold = MAX_CONTAINER_THRESHOLD * image_count.max(1) as i64;
    MAX_NODE_SCORE * (bytes.clamp(MIN_THRESHOLD, max_threshold) - MIN_THRESHOLD) / (max_threshold - MIN_THRESHOLD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_count_between_the_thresholds() {
        assert_eq!(score_bytes(0, 1), 0);
        assert_eq!(score_bytes(2000 * MEBIBYTE, 1), 100);
        assert_eq!(score_bytes(1023 * MEBIBYTE, 2), 50);
    }

    #[test]
    fn images_without_tag_are_the_latest() {
        assert_eq!(normalized_name("nginx"), "nginx:latest");
        assert_eq!(normalized_name("localhost:5000/nginx"), "localhost:5000/nginx:latest");
        assert_eq!(normalized_name("localhost:5000/nginx:1"), "localhost:5000/nginx:1");
    }
}

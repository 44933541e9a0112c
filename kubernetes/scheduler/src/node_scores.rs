//! How well a node suits a pod, by the node and its pods alone.

use schema::taints;

use crate::{
    amounts::Amounts,
    cluster::{Node, Taken},
    pod::Needs,
};

/// The best score.
pub const BEST: i64 = 100;

/// What is good about a node's use, and of which resources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Strategy {
    pub shape: Shape,
    /// With weights.
    pub resources: Vec<(String, i64)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Much is free.
    Least,
    /// Much is used.
    Most,
    /// Scores at given shares of use, straight lines between.
    Points(Vec<(i64, i64)>),
}

impl Default for Strategy {
    fn default() -> Self {
        Self { shape: Shape::Least, resources: vec![("cpu".into(), 1), ("memory".into(), 1)] }
    }
}

impl Strategy {
    pub fn score(&self, needs: &Needs, node: &Node, taken: &Taken) -> i64 {
        let (mut sum, mut weights) = (0, 0);
        for (name, weight) in &self.resources {
            let amount = |amounts: &Amounts| match name.as_str() {
                "cpu" => amounts.guessed_cpu,
                "memory" => amounts.guessed_memory,
                name => amounts.get(name),
            };
            let (wanted, has) = (amount(&needs.amounts), node.has.get(name));
            // Nodes without GPUs are no better for a pod that wants none.
            if has == 0 || (wanted == 0 && !is_basic(name)) {
                continue;
            }
            let used = amount(&taken.amounts).saturating_add(wanted);
            let score = match &self.shape {
                Shape::Least if used > has => 0,
                Shape::Least => (has - used) * BEST / has,
                Shape::Most => used.min(has) * BEST / has,
                Shape::Points(points) => between(points, if used > has { 100 } else { used * 100 / has }),
            };
            if !matches!(self.shape, Shape::Points(_)) || score > 0 {
                sum += score * weight;
                weights += weight;
            }
        }
        match (&self.shape, weights) {
            (_, 0) => 0,
            (Shape::Points(_), _) => (sum as f64 / weights as f64).round() as i64,
            _ => sum / weights,
        }
    }
}

fn is_basic(resource: &str) -> bool {
    matches!(resource, "cpu" | "memory" | "ephemeral-storage")
}

fn between(points: &[(i64, i64)], share: i64) -> i64 {
    let next = points.iter().position(|(at, _)| share <= *at);
    match next {
        Some(0) => points[0].1,
        Some(next) => {
            let ((from, low), (to, high)) = (points[next - 1], points[next]);
            low + (high - low) * (share - from) / (to - from).max(1)
        }
        None => points.last().map_or(0, |(_, score)| *score),
    }
}

/// Whether the pod brings the used shares of `resources` closer to each other.
pub fn balance(resources: &[String], needs: &Needs, node: &Node, taken: &Taken) -> i64 {
    let (wanted, used) = (&needs.amounts, &taken.amounts);
    if resources.iter().all(|name| wanted.get(name) == 0) {
        return 0;
    }
    let counted = resources.iter().filter(|name| node.has.get(name) > 0 && (is_basic(name) || wanted.get(name) > 0));
    let count = counted.clone().count().max(1) as f64;
    let evenness = |pods: i64| {
        let share = |name: &String| {
            (used.get(name).saturating_add(pods * wanted.get(name)) as f64 / node.has.get(name) as f64).min(1.0)
        };
        let mean = counted.clone().map(share).sum::<f64>() / count;
        let deviation = (counted.clone().map(|name| (share(name) - mean).powi(2)).sum::<f64>() / count).sqrt();
        ((1.0 - deviation) * BEST as f64) as i64
    };
    let (with, without) = (evenness(1), evenness(0));
    BEST / 2 + (BEST / 2 + with - without) / 2
}

/// How many soft taints the pod does not tolerate.
pub fn unloved_taints(needs: &Needs, node: &Node) -> i64 {
    let soft = node.taints.iter().filter(|taint| taint.effect == taints::PREFER_NO_SCHEDULE);
    soft.filter(|taint| !needs.tolerations.iter().any(|toleration| toleration.tolerates(taint))).count() as i64
}

const MEBIBYTE: i64 = 1 << 20;
/// Less on a node is not worth going there.
const IMAGES_MIN: i64 = 23 * MEBIBYTE;
const IMAGE_MAX: i64 = 1000 * MEBIBYTE;

/// `bytes`: the images that are there, each by how common it is.
pub fn images(bytes: i64, containers: i64) -> i64 {
    let most = IMAGE_MAX * containers.max(1);
    BEST * (bytes.clamp(IMAGES_MIN, most) - IMAGES_MIN) / (most - IMAGES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amounts(cpu: i64, memory: i64) -> Amounts {
        Amounts { cpu, memory, guessed_cpu: cpu, guessed_memory: memory, ..Amounts::default() }
    }

    #[test]
    fn free_and_even_nodes_are_better() {
        let node = Node { has: amounts(4000, 10_000), ..Node::default() };
        let needs = Needs { amounts: amounts(3000, 5000), ..Needs::default() };
        let both = ["cpu".to_owned(), "memory".to_owned()];
        let least = |taken: &Taken| Strategy::default().score(&needs, &node, taken);
        assert_eq!(least(&Taken::default()), 37);
        assert_eq!(balance(&both, &needs, &node, &Taken::default()), 50 + (50 + 87 - 100) / 2);
        let taken = Taken { amounts: amounts(1000, 5000), ..Taken::default() };
        assert_eq!(least(&taken), 0);
        let most = Strategy { shape: Shape::Most, ..Strategy::default() };
        assert_eq!(most.score(&needs, &node, &taken), 100);
        let points = Shape::Points(vec![(0, 0), (50, 100), (100, 0)]);
        let points = Strategy { shape: points, resources: vec![("cpu".into(), 1)] };
        assert_eq!(points.score(&needs, &node, &Taken::default()), 50);
        assert_eq!(balance(&both, &needs, &node, &taken), 50 + (50 + 100 - 87) / 2);
        assert_eq!(balance(&both[..1], &needs, &node, &taken), 75);
    }

    #[test]
    fn images_count_between_their_bounds() {
        assert_eq!(images(0, 1), 0);
        assert_eq!(images(2000 * MEBIBYTE, 1), 100);
        assert_eq!(images(1023 * MEBIBYTE, 2), 50);
    }
}

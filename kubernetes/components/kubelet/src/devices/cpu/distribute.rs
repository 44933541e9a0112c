//! `distribute-cpus-across-numa`: a request that needs several NUMA nodes gets the same number of CPUs from each.

use std::collections::BTreeMap;

use super::take;
use crate::hardware::{Cpu, CpuSet};

/// Uses as few nodes as possible, and of those the ones that leave the free CPUs most evenly spread. CPUs are counted
/// in groups of `group`. Returns `None` if no nodes have enough for an even distribution.
pub fn across_numa(cpus: &BTreeMap<u32, Cpu>, available: &CpuSet, count: usize, group: usize) -> Option<CpuSet> {
    if count == 0 || !count.is_multiple_of(group) {
        return None;
    }
    let in_node = |node: &u32| available.iter().copied().filter(|id| cpus[id].node == *node).collect();
    let mut free: Vec<CpuSet> = take::nodes_in_order(cpus, available).iter().map(in_node).collect();
    let sizes: Vec<usize> = free.iter().map(CpuSet::len).collect();
    let node_count = cpus.values().map(|cpu| cpu.node).collect::<CpuSet>().len();
    let fewest = (count / group).div_ceil(cpus.len().div_ceil(group).div_ceil(node_count));
    let all: Vec<usize> = (0..sizes.len()).collect();

    let steps = (fewest..=sizes.len().min(count / group)).find_map(|used| {
        let plans = combinations(&all, used).into_iter().flat_map(|nodes| plans(&sizes, &nodes, count, group));
        // With a fixed sum, the least sum of squares is the least standard deviation.
        plans.min_by_key(|steps| remaining(&sizes, steps).iter().map(|size| size * size).sum::<usize>())
    })?;
    let mut chosen = CpuSet::new();
    for (node, count) in steps {
        let taken = take::packed(cpus, &free[node], count, false);
        free[node].retain(|id| !taken.contains(id));
        chosen.extend(taken);
    }
    Some(chosen)
}

/// The index of a node, and how many CPUs are taken from it.
type Step = (usize, usize);

fn remaining(sizes: &[usize], steps: &[Step]) -> Vec<usize> {
    let mut sizes = sizes.to_vec();
    steps.iter().for_each(|(node, count)| sizes[*node] -= count);
    sizes
}

/// The ways to take an equal share from each of `nodes`, and the remainder from some of them in turn.
fn plans(sizes: &[usize], nodes: &[usize], count: usize, group: usize) -> Vec<Vec<Step>> {
    let share = count / nodes.len() / group * group;
    if nodes.iter().any(|node| sizes[*node] < share) {
        return Vec::new();
    }
    let shares: Vec<Step> = nodes.iter().map(|node| (*node, share)).collect();
    let extra_groups = (count - share * nodes.len()) / group;
    if extra_groups == 0 {
        return vec![shares];
    }
    let spare_groups = |node: usize| (sizes[node] - share) / group;
    let donors: Vec<usize> = nodes.iter().copied().filter(|node| spare_groups(*node) > 0).collect();
    let with_remainder = |donors: Vec<usize>| {
        let round = |round| donors.iter().filter(move |node| spare_groups(**node) > round).map(|node| (*node, group));
        let extra: Vec<Step> = (0..extra_groups).flat_map(round).take(extra_groups).collect();
        (extra.len() == extra_groups).then(|| [shares.as_slice(), &extra].concat())
    };
    (1..=donors.len()).rev().flat_map(|size| combinations(&donors, size)).filter_map(with_remainder).collect()
}

/// All choices of `size` items, in lexicographic order.
fn combinations(items: &[usize], size: usize) -> Vec<Vec<usize>> {
    if size == 0 {
        return vec![Vec::new()];
    }
    let starting_at = |index: usize| {
        combinations(&items[index + 1..], size - 1).into_iter().map(move |rest| [&[items[index]], &rest[..]].concat())
    };
    (0..(items.len() + 1).saturating_sub(size)).flat_map(starting_at).collect()
}

//! Sets of CPUs and of NUMA nodes, and the kernel's list format for them: `0-3,8`.

use std::{
    collections::BTreeSet,
    ops::{BitAnd, BitOr},
};

pub type CpuSet = BTreeSet<u32>;

pub fn parse_list(text: &str) -> Option<CpuSet> {
    let mut numbers = CpuSet::new();
    if text.trim().is_empty() {
        return Some(numbers);
    }
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.trim().parse::<u16>().ok()?..=last.trim().parse().ok()?;
        numbers.extend(Some(range).filter(|range| !range.is_empty())?.map(u32::from));
    }
    Some(numbers)
}

/// `numbers` must be in ascending order.
pub fn format_list(numbers: impl IntoIterator<Item = u32>) -> String {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    let text = |&(first, last): &(u32, u32)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    ranges.iter().map(text).collect::<Vec<_>>().join(",")
}

/// NUMA nodes as a bit mask. Nodes from 64 on cannot be members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NumaSet(u64);

impl NumaSet {
    pub fn of(node: u32) -> Self {
        Self(1_u64.checked_shl(node).unwrap_or(0))
    }

    pub fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub fn nodes(self) -> impl Iterator<Item = u32> {
        (0..u64::BITS - self.0.leading_zeros()).filter(move |node| self.intersects(Self::of(*node)))
    }

    /// All subsets but the empty one: the small ones first, and among those of one size the low nodes.
    pub fn subsets(self) -> Vec<Self> {
        let masks = std::iter::successors(Some(self.0), |mask| mask.checked_sub(1).map(|mask| mask & self.0));
        let mut subsets: Vec<Self> = masks.filter(|mask| *mask != 0).map(Self).collect();
        subsets.sort_by_key(|subset| (subset.len(), *subset));
        subsets
    }
}

impl FromIterator<u32> for NumaSet {
    fn from_iter<I: IntoIterator<Item = u32>>(nodes: I) -> Self {
        nodes.into_iter().map(Self::of).fold(Self::default(), BitOr::bitor)
    }
}

impl BitAnd for NumaSet {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for NumaSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_subsets() {
        assert_eq!(format_list(parse_list("8, 0-2,3,10-11\n").unwrap()), "0-3,8,10-11");
        assert_eq!([parse_list("2-1"), parse_list("1,"), parse_list("a"), parse_list("0-99999")], [const { None }; 4]);
        let subsets = NumaSet::from_iter([0, 2, 63, 64]).subsets();
        let subsets: Vec<String> = subsets.iter().map(|subset| format_list(subset.nodes())).collect();
        assert_eq!(subsets, ["0", "2", "63", "0,2", "0,63", "2,63", "0,2,63"]);
    }
}

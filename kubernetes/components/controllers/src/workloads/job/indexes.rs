//! Sets of completion indexes, in the format of a Job's status and policies: `1,3-5` (upstream's `orderedIntervals`).

use std::fmt;

/// Inclusive intervals in ascending order. No two of them touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes(Vec<(i64, i64)>);

impl Indexes {
    /// Skips malformed intervals and indexes from `end` on.
    pub fn parse(text: &str, end: i64) -> Self {
        let mut indexes = Self::default();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            if let (Ok(first), Ok(last)) = (first.parse::<i64>(), last.parse::<i64>())
                && first < end
            {
                indexes.push(first, last.min(end - 1));
            }
        }
        indexes
    }

    /// The interval must not start before the last one does.
    fn push(&mut self, first: i64, last: i64) {
        match self.0.last_mut() {
            Some((_, end)) if first <= *end + 1 => *end = last.max(*end),
            _ => self.0.push((first, last)),
        }
    }

    pub fn with(&self, more: impl IntoIterator<Item = i64>) -> Self {
        self.union(&Self(more.into_iter().map(|index| (index, index)).collect()))
    }

    pub fn union(&self, other: &Self) -> Self {
        let mut all: Vec<_> = self.0.iter().chain(&other.0).copied().collect();
        all.sort_unstable();
        let mut merged = Self::default();
        all.into_iter().for_each(|(first, last)| merged.push(first, last));
        merged
    }

    pub fn len(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, index: i64) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < index);
        self.0.get(at).is_some_and(|(first, _)| *first <= index)
    }

    /// The size of the intersection.
    pub fn overlap(&self, other: &Self) -> i64 {
        let mut own = self.0.iter().peekable();
        let mut others = other.0.iter().peekable();
        let mut count = 0;
        while let (Some((a, b)), Some((c, d))) = (own.peek(), others.peek()) {
            count += (b.min(d) - a.max(c) + 1).max(0);
            if b <= d {
                own.next();
            } else {
                others.next();
            }
        }
        count
    }

    /// The first `count` indexes below `end` that are not in the set.
    pub fn missing(&self, count: usize, end: i64) -> Vec<i64> {
        let mut missing = Vec::new();
        let mut next = 0;
        for (first, last) in self.0.iter().copied().chain([(end, end)]) {
            let room = count - missing.len();
            missing.extend((next..first.min(end)).take(room));
            next = last + 1;
        }
        missing
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_counted_by_ranges() {
        let indexes = Indexes::parse("1,3-5,7,8,20-30", 25);
        assert_eq!(indexes.to_string(), "1,3-5,7,8,20-24");
        assert_eq!(
            (indexes.len(), indexes.contains(4), indexes.contains(6), indexes.contains(24)),
            (11, true, false, true)
        );
        assert_eq!(indexes.with([0, 2, 6]).to_string(), "0-8,20-24");
        assert_eq!(indexes.missing(4, 25), [0, 2, 6, 9]);
        assert_eq!(Indexes::default().missing(9, 3), [0, 1, 2]);
        assert_eq!(indexes.overlap(&Indexes::parse("0-3,8-21", 25)), 5);
        assert!(Indexes::parse("", 5).is_empty() && Indexes::parse("x,-", 5).is_empty());
    }
}

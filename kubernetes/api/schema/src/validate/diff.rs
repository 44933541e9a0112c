//! Unified diffs with three lines of context, by the algorithm of Python's `difflib`: find the longest matching run of
//! lines, then recurse before and after it.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt::Write;
use std::ops::Range;

use similar::udiff::UnifiedHunkHeader;
use similar::{DiffOp, group_diff_ops};

/// From this many lines on, frequent lines are ignored in the search for a run (`difflib`'s autojunk heuristic).
const LONG: usize = 200;
/// The search can take cubic time. After so many comparisons it ends, and the remaining lines are shown as replaced.
const COMPARISONS_MAX: usize = 500_000;

struct Texts<'a> {
    old: Vec<&'a str>,
    new: Vec<&'a str>,
    /// The indexes of each line in the new text.
    indexes: HashMap<&'a str, Vec<usize>>,
    comparisons: Cell<usize>,
}

#[derive(Clone, Copy)]
struct Run {
    old: usize,
    new: usize,
    len: usize,
}

impl<'a> Texts<'a> {
    fn new(old: &'a str, new: &'a str) -> Self {
        let old: Vec<&str> = old.lines().collect();
        let new: Vec<&str> = new.lines().collect();
        let mut indexes: HashMap<&str, Vec<usize>> = HashMap::new();
        for (at, line) in new.iter().enumerate() {
            indexes.entry(line).or_default().push(at);
        }
        if new.len() >= LONG {
            indexes.retain(|_, indexes| indexes.len() <= new.len() / 100 + 1);
        }
        Texts { old, new, indexes, comparisons: Cell::new(0) }
    }

    fn is_spent(&self) -> bool {
        self.comparisons.get() > COMPARISONS_MAX
    }

    fn longest(&self, old: Range<usize>, new: Range<usize>) -> Run {
        let mut best = Run { old: old.start, new: new.start, len: 0 };
        // The lengths of the runs that end at the previous old line, by their last index in the new text.
        let mut ending: HashMap<usize, usize> = HashMap::new();
        for at in old.clone().take_while(|_| !self.is_spent()) {
            let mut longer = HashMap::new();
            let indexes = self.indexes.get(self.old[at]).map_or(&[][..], Vec::as_slice);
            self.comparisons.set(self.comparisons.get() + 1 + indexes.len());
            for &index in indexes.iter().filter(|index| new.contains(index)) {
                let len = 1 + index.checked_sub(1).and_then(|before| ending.get(&before)).unwrap_or(&0);
                longer.insert(index, len);
                if len > best.len {
                    best = Run { old: at + 1 - len, new: index + 1 - len, len };
                }
            }
            ending = longer;
        }
        while best.old > old.start && best.new > new.start && self.old[best.old - 1] == self.new[best.new - 1] {
            best = Run { old: best.old - 1, new: best.new - 1, len: best.len + 1 };
        }
        let old_rest = &self.old[best.old + best.len..old.end];
        let new_rest = &self.new[best.new + best.len..new.end];
        best.len += old_rest.iter().zip(new_rest).take_while(|(old, new)| old == new).count();
        best
    }

    fn runs(&self, old: Range<usize>, new: Range<usize>, found: &mut Vec<Run>) {
        if old.is_empty() || new.is_empty() || self.is_spent() {
            return;
        }
        let run = self.longest(old.clone(), new.clone());
        if run.len > 0 {
            self.runs(old.start..run.old, new.start..run.new, found);
            match found.last_mut() {
                Some(last) if last.old + last.len == run.old && last.new + last.len == run.new => last.len += run.len,
                _ => found.push(run),
            }
            self.runs(run.old + run.len..old.end, run.new + run.len..new.end, found);
        }
    }

    fn steps(&self) -> Vec<DiffOp> {
        let mut runs = Vec::new();
        self.runs(0..self.old.len(), 0..self.new.len(), &mut runs);
        runs.push(Run { old: self.old.len(), new: self.new.len(), len: 0 });
        let mut steps = Vec::new();
        let mut old_index = 0;
        let mut new_index = 0;
        for run in runs {
            let old_len = run.old - old_index;
            let new_len = run.new - new_index;
            match (old_len, new_len) {
                (0, 0) => {}
                (_, 0) => steps.push(DiffOp::Delete { old_index, old_len, new_index }),
                (0, _) => steps.push(DiffOp::Insert { old_index, new_index, new_len }),
                _ => steps.push(DiffOp::Replace { old_index, old_len, new_index, new_len }),
            }
            if run.len > 0 {
                steps.push(DiffOp::Equal { old_index: run.old, new_index: run.new, len: run.len });
            }
            (old_index, new_index) = (run.old + run.len, run.new + run.len);
        }
        steps
    }
}

pub fn difference(old: &str, new: &str) -> String {
    let texts = Texts::new(old, new);
    let mut rendered = String::new();
    for hunk in group_diff_ops(texts.steps(), 3) {
        let _ = writeln!(rendered, "{}", UnifiedHunkHeader::new(&hunk));
        for (tag, lines) in hunk.iter().flat_map(|step| step.iter_slices(&texts.old[..], &texts.new[..])) {
            lines.iter().for_each(|line| {
                let _ = writeln!(rendered, "{tag}{line}");
            });
        }
    }
    rendered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_run_is_kept_together() {
        assert_eq!(difference("a\nb\n", "a\nc\na\nb\n"), "@@ -1,2 +1,4 @@\n+a\n+c\n a\n b\n");
    }

    #[test]
    fn frequent_lines_start_no_run_in_a_long_text() {
        let long = |middle: &str| {
            let lines: Vec<String> =
                (0..200).map(|at| if at % 2 == 0 { "}".to_owned() } else { at.to_string() }).collect();
            lines[..100].join("\n") + middle + &lines[100..].join("\n")
        };
        assert_eq!(
            difference(&long("\nx\n}\n"), &long("\n}\ny\n")),
            "@@ -98,8 +98,8 @@\n 97\n }\n 99\n-x\n-}\n+}\n+y\n }\n 101\n }\n"
        );
    }
}

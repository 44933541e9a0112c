//! Shrinks a pattern's Unicode classes to a few characters.
//!
//! An automaton over UTF-8 needs hundreds of states for `\p{L}`, and as many again for each repetition. But a pattern
//! can tell only a few groups of characters apart: `^\p{L}{1,256}$` knows letters and others. So each non-ASCII
//! character is replaced by the first one of its group, in the pattern and in the text. The replacement has the same
//! length in UTF-8, so byte offsets stay valid.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};

/// The first characters that take two, three and four bytes in UTF-8.
const LENGTH_STARTS: [char; 3] = ['\u{80}', '\u{800}', '\u{10000}'];

/// The non-ASCII part of a class or literal, as inclusive ranges.
type Ranges = Vec<(char, char)>;

#[derive(Debug)]
pub struct Alphabet {
    /// The first character of each run of equivalent characters, and their replacement, in ascending order.
    runs: Vec<(char, char)>,
}

impl Alphabet {
    /// Returns `None` if the pattern has more than 128 different non-ASCII classes and characters.
    pub fn of(pattern: &Hir) -> Option<Alphabet> {
        let mut sets = BTreeSet::new();
        collect_sets(pattern, &mut sets);
        // Each set has a bit, which flips where one of its ranges starts or ends.
        let mut flips: BTreeMap<char, u128> = LENGTH_STARTS.into_iter().map(|start| (start, 0)).collect();
        for (index, set) in (0..).zip(&sets) {
            let bit = 1u128.checked_shl(index)?;
            for &(first, last) in set {
                for edge in [Some(first), (last..=char::MAX).nth(1)].into_iter().flatten() {
                    *flips.entry(edge).or_default() ^= bit;
                }
            }
        }
        let mut memberships = 0;
        let mut replacements = HashMap::new();
        let runs = flips.into_iter().map(|(start, flipped)| {
            memberships ^= flipped;
            (start, *replacements.entry((memberships, start.len_utf8())).or_insert(start))
        });
        Some(Alphabet { runs: runs.collect() })
    }

    /// Removes the characters that [`Alphabet::translate`] never returns from the pattern's classes.
    pub fn restrict(&self, pattern: Hir) -> Hir {
        let replacements = self.runs.iter().map(|&(_, character)| ClassUnicodeRange::new(character, character));
        restrict(pattern, &ClassUnicode::new(replacements.chain([ClassUnicodeRange::new('\0', '\x7f')])))
    }

    pub fn translate<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if text.is_ascii() {
            return Cow::Borrowed(text);
        }
        let replace = |character: char| match self.runs.partition_point(|(start, _)| *start <= character) {
            0 => character,
            after => self.runs[after - 1].1,
        };
        text.chars().map(replace).collect()
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(self.runs.as_slice())
    }
}

fn collect_sets(pattern: &Hir, sets: &mut BTreeSet<Ranges>) {
    match pattern.kind() {
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            sets.extend(text.chars().filter(|character| !character.is_ascii()).map(|only| vec![(only, only)]));
        }
        HirKind::Class(Class::Unicode(class)) if !class.is_ascii() => {
            let ranges = class.iter().filter(|range| !range.end().is_ascii());
            sets.insert(ranges.map(|range| (range.start().max(LENGTH_STARTS[0]), range.end())).collect());
        }
        other => other.subs().iter().for_each(|part| collect_sets(part, sets)),
    }
}

fn restrict(pattern: Hir, kept: &ClassUnicode) -> Hir {
    let all = |parts: Vec<Hir>| parts.into_iter().map(|part| restrict(part, kept)).collect();
    match pattern.into_kind() {
        HirKind::Class(Class::Unicode(mut class)) if !class.is_ascii() => {
            class.intersect(kept);
            Hir::class(Class::Unicode(class))
        }
        HirKind::Repetition(mut repetition) => {
            *repetition.sub = restrict(*repetition.sub, kept);
            Hir::repetition(repetition)
        }
        HirKind::Capture(capture) => restrict(*capture.sub, kept),
        HirKind::Concat(parts) => Hir::concat(all(parts)),
        HirKind::Alternation(parts) => Hir::alternation(all(parts)),
        HirKind::Class(class) => Hir::class(class),
        HirKind::Literal(literal) => Hir::literal(literal.0),
        HirKind::Look(look) => Hir::look(look),
        HirKind::Empty => Hir::empty(),
    }
}

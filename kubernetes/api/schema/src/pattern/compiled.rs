//! Compiled patterns of bounded size, and the cache through which the whole process shares them.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_syntax::hir::{Class, Hir, HirKind};

use super::alphabet::Alphabet;
use super::{PatternError, Reader, Reason, compile_error};

/// The limit on the estimated size of the automaton, with all repetitions expanded.
const STATES_MAX: usize = 300_000;
/// The limit on its actual size, in case the estimate is too low.
const AUTOMATON_BYTES_MAX: usize = 64 << 20;
/// The least memory that a search may use for its lazy DFA.
const SEARCH_BYTES_MIN: usize = 64 << 10;
const CACHE_BYTES_MAX: usize = 64 << 20;

static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Cache {
    patterns: HashMap<String, Arc<Pattern>>,
    bytes: usize,
}

impl Cache {
    fn insert(&mut self, source: &str, pattern: &Arc<Pattern>) {
        if self.bytes > CACHE_BYTES_MAX {
            *self = Cache::default();
        }
        self.bytes += source.len() + pattern.memory_bytes;
        self.patterns.insert(source.to_owned(), pattern.clone());
    }
}

/// A compiled regular expression in Go's syntax.
#[derive(Debug)]
pub struct Pattern {
    regex: Regex,
    alphabet: Option<Alphabet>,
    positions: usize,
    compile_steps: usize,
    /// An upper bound, which includes what one search allocates.
    memory_bytes: usize,
}

/// Checks that a pattern is valid and not too large, in time proportional to its length.
pub fn validate(source: &str) -> Result<(), PatternError> {
    analyze(&mut Reader { drops_flags: true, ..Reader::new(source) }).map(drop).map_err(PatternError)
}

impl Pattern {
    /// Returns the compiled pattern from the cache, or compiles it. Errors use Go's messages where those are known.
    pub fn get(source: &str) -> Result<Arc<Pattern>, PatternError> {
        let cache = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pattern) = cache().patterns.get(source) {
            return Ok(pattern.clone());
        }
        // Invalid patterns are not cached, so they must fail cheaply.
        validate(source)?;
        let pattern = Arc::new(Pattern::compile(source).map_err(PatternError)?);
        cache().insert(source, &pattern);
        Ok(pattern)
    }

    fn compile(source: &str) -> Result<Pattern, Reason> {
        let mut reader = Reader::new(source);
        let (tree, alphabet, states) = analyze(&mut reader)?;
        let search_bytes = SEARCH_BYTES_MIN + 64 * states;
        let config = Regex::config()
            .which_captures(WhichCaptures::Implicit)
            .nfa_size_limit(Some(AUTOMATON_BYTES_MAX))
            .hybrid_cache_capacity(search_bytes)
            .backtrack(false)
            .onepass(false);
        let regex = Regex::builder().configure(config).build_from_hir(&tree);
        let regex = regex.map_err(|_| Reason::TooLarge(AUTOMATON_BYTES_MAX, "bytes when compiled"))?;
        // Case folding visits each character of a class.
        let class_steps = if reader.ignores_case { 200_000 } else { 10_000 };
        Ok(Pattern {
            positions: expanded_size(&tree, &|_| 1),
            compile_steps: 1000 + 50 * source.len() + 20 * states + class_steps * reader.unicode_classes,
            memory_bytes: regex.memory_usage() + search_bytes + alphabet.as_ref().map_or(0, Alphabet::memory_bytes),
            regex,
            alphabet,
        })
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(&*self.translate(text))
    }

    /// Calls `found` with the byte range of each of the first `limit` matches, until it fails.
    pub fn find_each<E>(
        &self,
        text: &str,
        limit: usize,
        found: impl FnMut(Range<usize>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.regex.find_iter(&*self.translate(text)).take(limit).map(|part| part.range()).try_for_each(found)
    }

    /// The number of characters and classes, with all repetitions expanded. At worst, a search takes this many steps for
    /// each byte of the text.
    pub fn positions(&self) -> usize {
        self.positions
    }

    /// An estimate of the work of compiling the pattern, in steps of some tens of nanoseconds.
    pub fn compile_steps(&self) -> usize {
        self.compile_steps
    }

    fn translate<'t>(&self, text: &'t str) -> Cow<'t, str> {
        self.alphabet.as_ref().map_or(Cow::Borrowed(text), |alphabet| alphabet.translate(text))
    }
}

/// Returns the syntax tree restricted to its alphabet, the alphabet, and the estimated number of states.
fn analyze(reader: &mut Reader<'_>) -> Result<(Hir, Option<Alphabet>, usize), Reason> {
    let source = reader.rest;
    let mut tree = regex_syntax::parse(&reader.translate()?).map_err(|error| compile_error(&error, source))?;
    let alphabet = Alphabet::of(&tree);
    if let Some(alphabet) = &alphabet {
        tree = alphabet.restrict(tree);
    }
    let states = expanded_size(&tree, &|class| match class {
        Class::Unicode(class) => 1 + class.iter().map(|range| range.end().len_utf8() - 1).sum::<usize>(),
        Class::Bytes(_) => 1,
    });
    if states > STATES_MAX { Err(Reason::TooLarge(STATES_MAX, "states")) } else { Ok((tree, alphabet, states)) }
}

fn expanded_size(tree: &Hir, of_class: &dyn Fn(&Class) -> usize) -> usize {
    match tree.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(class) => of_class(class),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            expanded_size(&repetition.sub, of_class).saturating_mul(copies as usize).saturating_add(1)
        }
        other => other.subs().iter().map(|part| expanded_size(part, of_class)).fold(1, usize::saturating_add),
    }
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    #[test]
    fn repeated_unicode_classes_take_little_memory() {
        for class in [r"[\p{L}\p{Z}\p{N}_.:/=+\-@]", r"(?i:\pL)", r"[^\p{C}]", r"(\p{Lu}|\p{Ll}\p{M}*|\p{Lo})", "."] {
            let pattern = Pattern::get(&format!("^{class}{{1,1000}}$")).unwrap();
            assert!(pattern.memory_bytes < 8 << 20, "{class} takes {} bytes", pattern.memory_bytes);
            assert!(pattern.is_match(&"aé漢𐐀".repeat(250)), "{class}");
            assert!(!pattern.is_match(&"é".repeat(1001)) && !pattern.is_match("é\n"), "{class}");
        }
    }

    #[test]
    fn a_pattern_is_compiled_once() {
        assert!(Arc::ptr_eq(&Pattern::get("^once$").unwrap(), &Pattern::get("^once$").unwrap()));
    }

    #[test]
    fn the_cache_is_bounded() {
        let mut cache = Cache::default();
        let pattern = Pattern::get("a").unwrap();
        (0..10_000).for_each(|number| cache.insert(&number.to_string(), &pattern));
        assert!(cache.patterns.len() <= 1 + CACHE_BYTES_MAX / SEARCH_BYTES_MIN);
    }

    #[test]
    fn oversized_patterns_are_refused_with_their_limit() {
        for (source, limit) in [
            ("a".repeat(100_001), "100000 bytes"),
            (r"\pL".repeat(257), "256 Unicode classes"),
            (r"(?i)[\x00-\x{10FFFF}]".repeat(257), "256 Unicode classes"),
            ("((a{1000}){1000}){1000}".to_owned(), "300000 states"),
        ] {
            let error = Pattern::get(&source).unwrap_err().to_string();
            assert_eq!(error, format!("error parsing regexp: expression too large: more than {limit}"));
        }
    }

    #[test]
    fn a_pattern_with_many_different_characters_keeps_its_meaning() {
        let word: String = ('一'..).take(200).collect();
        let pattern = Pattern::get(&format!(r"^{word}\pL$")).unwrap();
        assert!(pattern.is_match(&format!("{word}é")) && !pattern.is_match(&format!("{word}€")));
    }

    proptest::proptest! {
        #[test]
        fn a_restricted_alphabet_gives_the_same_matches(
            source in r"((\\pL|\\p\{Greek\}|\\PN|\[\^é\]|\[à-ω\]|\(\?i:[ké]\)|\\b|\\W|[.aé漢|])[*+?]?){1,5}",
            text in "[akK1 \néÉàωΩ٣€漢\u{212a}\u{d7ff}\u{e000}𐐀\u{10ffff}]{0,12}",
        ) {
            let Ok(plain) = parse(&source) else { return Ok(()) };
            let mut found = Vec::new();
            let each = |range| {
                found.push(range);
                Ok::<_, ()>(())
            };
            Pattern::get(&source).unwrap().find_each(&text, usize::MAX, each).unwrap();
            proptest::prop_assert_eq!(found, plain.find_iter(&text).map(|part| part.range()).collect::<Vec<_>>());
        }
    }
}

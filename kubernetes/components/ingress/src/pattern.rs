//! Regular expressions in PCRE's common syntax, on bytes, as nginx has them.
//!
//! `regex` runs those that it can, in linear time. Look-around, back-references, atomic groups and possessive
//! quantifiers need `fancy-regex`, which backtracks up to a limit.

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, LazyLock, Weak},
    time::Duration,
};

use parking_lot::Mutex;

const MAX_TEXT: usize = 4096;
/// In bytes, for a compiled pattern and for its cache of states. A short pattern cannot be large, so that the limits on
/// what a namespace writes also bound its memory.
const BASE_SIZE: usize = 32 * 1024;
const SIZE_PER_BYTE: usize = 64;
const MAX_BACKTRACKS: usize = 20_000;
/// The longest subject for a pattern that backtracks. It is nginx's limit for a request line.
const MAX_BACKTRACKING_SUBJECT: usize = 8 * 1024;
/// The CPU time that the search for one request's route may spend on routes that backtrack.
const ALLOWANCE: Duration = Duration::from_millis(50);
/// For how many plans a verdict is kept without being asked for. The controller and the node plan at the same time.
const VERDICT_PLANS: u64 = 8;
/// Plans of a few Ingresses do not ask for the others' verdicts, so they count as one only after this many new ones.
const VERDICTS_PER_PLAN: usize = 1000;
/// PCRE's `$` also matches before a final line feed.
const END: &str = r"(?:\n?\z)";

/// Equal texts share one compiled form, however many routes have them.
#[derive(Debug)]
pub struct Pattern(Arc<Engine>);

#[derive(Debug)]
enum Engine {
    Linear(regex::bytes::Regex),
    Backtracking(Box<fancy_regex::Regex>),
}

/// A match was given up. Its request must be refused, since a later route may lack this one's restrictions.
#[derive(Debug, PartialEq)]
pub struct TooCostly;

/// Where the groups 0 to 9 are in the subject. One that took no part is empty.
pub type Groups = [Range<usize>; 10];

static VERDICTS: LazyLock<Mutex<Verdicts>> = LazyLock::new(Mutex::default);

/// Every complete plan asks for all verdicts again, so a cache of any fixed size would miss them all once they do not fit.
#[derive(Default)]
struct Verdicts {
    plans: u64,
    /// Since `plans` last changed.
    inserted: usize,
    /// Each with the value of `plans` when it was last asked for.
    by_text: HashMap<String, (u64, Result<(), String>)>,
}

impl Verdicts {
    fn get(&mut self, text: &str) -> Option<Result<(), String>> {
        let (asked, verdict) = self.by_text.get_mut(text)?;
        *asked = self.plans;
        Some(verdict.clone())
    }

    fn insert(&mut self, text: &str, verdict: Result<(), String>) {
        self.by_text.insert(text.to_owned(), (self.plans, verdict));
        self.inserted += 1;
    }

    fn end_plan(&mut self, is_complete: bool) {
        if !is_complete && self.inserted < VERDICTS_PER_PLAN {
            return;
        }
        self.inserted = 0;
        self.plans += 1;
        self.by_text.retain(|_, (asked, _)| self.plans - *asked <= VERDICT_PLANS);
    }
}

/// Says why a pattern cannot be used. The verdict is remembered for as long as plans ask for it.
pub fn check(text: &str) -> Result<(), String> {
    if let Some(verdict) = VERDICTS.lock().get(text) {
        return verdict;
    }
    let verdict = Engine::new(text).map(drop);
    if text.len() <= MAX_TEXT {
        VERDICTS.lock().insert(text, verdict.clone());
    }
    verdict
}

/// Forgets the verdicts that the last plans have not asked for.
pub fn end_plan(is_complete: bool) {
    VERDICTS.lock().end_plan(is_complete);
}

/// The most bytes that a pattern's compiled form may take.
pub fn max_size(text: &str) -> usize {
    BASE_SIZE + SIZE_PER_BYTE * text.len()
}

/// Bounds the backtracking of many patterns together. It counts CPU time, which a busy machine does not inflate.
#[derive(Default)]
pub struct Allowance(Duration);

impl Allowance {
    pub(crate) fn spend<T>(&mut self, matching: impl FnOnce() -> Result<T, TooCostly>) -> Result<T, TooCostly> {
        if self.0 > ALLOWANCE {
            return Err(TooCostly);
        }
        let start = thread_cpu_time();
        let verdict = matching();
        self.0 += thread_cpu_time().saturating_sub(start);
        verdict
    }
}

fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for the call. Linux always has this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

impl Engine {
    fn new(text: &str) -> Result<Self, String> {
        if text.len() > MAX_TEXT {
            return Err(format!("the pattern is longer than {MAX_TEXT} bytes"));
        }
        let size = max_size(text);
        let Translation { text, backtracks, .. } = Translation::of(text.as_bytes())?;
        // The lines before the last show the translated pattern, which the user has not written.
        let cause = |error: String| error.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
        if backtracks {
            let mut builder = fancy_regex::RegexBuilder::new(&text);
            builder.bytes_mode(fancy_regex::BytesMode::Ascii).backtrack_limit(MAX_BACKTRACKS);
            // Its parts are compiled singly, and each counted repetition can make one of them large.
            let share = size / text.matches('{').count().max(1);
            builder.delegate_size_limit(share).delegate_dfa_size_limit(share);
            builder.build().map(|regex| Self::Backtracking(regex.into())).map_err(|error| cause(error.to_string()))
        } else {
            let mut builder = regex::bytes::RegexBuilder::new(&text);
            builder.unicode(false).size_limit(size).dfa_size_limit(size);
            builder.build().map(Self::Linear).map_err(|error| cause(error.to_string()))
        }
    }
}

impl Pattern {
    pub fn new(text: &str) -> Result<Self, String> {
        static IN_USE: LazyLock<Mutex<HashMap<String, Weak<Engine>>>> = LazyLock::new(Mutex::default);
        if let Some(engine) = IN_USE.lock().get(text).and_then(Weak::upgrade) {
            return Ok(Self(engine));
        }
        let engine = Arc::new(Engine::new(text)?);
        let mut in_use = IN_USE.lock();
        if in_use.len() == in_use.capacity() {
            in_use.retain(|_, engine| engine.strong_count() > 0);
        }
        in_use.insert(text.to_owned(), Arc::downgrade(&engine));
        Ok(Self(engine))
    }

    pub(crate) fn backtracks(&self) -> bool {
        matches!(*self.0, Engine::Backtracking(_))
    }

    pub(crate) fn is_match(&self, subject: &[u8]) -> Result<bool, TooCostly> {
        match &*self.0 {
            Engine::Linear(regex) => Ok(regex.is_match(subject)),
            Engine::Backtracking(_) if subject.len() > MAX_BACKTRACKING_SUBJECT => Err(TooCostly),
            Engine::Backtracking(regex) => regex.is_match(subject).or(Err(TooCostly)),
        }
    }

    pub fn groups(&self, subject: &[u8]) -> Result<Option<Groups>, TooCostly> {
        use std::array::from_fn;
        Ok(match &*self.0 {
            Engine::Linear(regex) => {
                regex.captures(subject).map(|found| from_fn(|index| found.get(index).map_or(0..0, |at| at.range())))
            }
            Engine::Backtracking(_) if subject.len() > MAX_BACKTRACKING_SUBJECT => return Err(TooCostly),
            Engine::Backtracking(regex) => {
                let found = regex.captures(subject).or(Err(TooCostly))?;
                found.map(|found| from_fn(|index| found.get(index).map_or(0..0, |at| at.start()..at.end())))
            }
        })
    }
}

/// A start of all paths that the text may stand for, as a prefix or as a pattern. It has no character that needs an
/// escape.
pub fn literal_start(text: &str) -> &str {
    // An escape or a class may hide a parenthesis.
    let mut depth = 0;
    let has_quoting = text.contains(['\\', '[']);
    let is_alternative = |it: char| {
        depth += i32::from(it == '(') - i32::from(it == ')');
        it == '|' && (depth <= 0 || has_quoting)
    };
    if text.chars().any(is_alternative) || !text.starts_with('/') {
        return "";
    }
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && !"/-_".contains(it)).unwrap_or(text.len());
    // These make the character before them optional.
    let end = end.saturating_sub(usize::from(text[end..].starts_with(['?', '*', '{'])));
    // Requests are compared with their slashes merged.
    &text[..text[..end].find("//").map_or(end, |at| at + 1)]
}

/// A pattern in the libraries' syntax. What they would read differently from PCRE is rewritten or refused.
#[derive(Default)]
struct Translation<'a> {
    rest: &'a [u8],
    text: String,
    backtracks: bool,
}

impl<'a> Translation<'a> {
    fn of(pattern: &'a [u8]) -> Result<Self, String> {
        let mut this = Self { rest: pattern, ..Self::default() };
        while let Some(byte) = this.next() {
            match byte {
                b'\\' => this.escape(false)?,
                b'[' => this.class()?,
                b'(' => this.group()?,
                b'$' => this.text += END,
                b'*' | b'+' | b'?' => this.quantifier(byte, 0)?,
                b'{' => match this.bounds() {
                    Some(length) => this.quantifier(byte, length)?,
                    None => this.literal(byte),
                },
                b'^' | b'.' | b'|' | b')' => this.text.push(byte.into()),
                _ => this.literal(byte),
            }
        }
        Ok(this)
    }

    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn skip(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn copy(&mut self, length: usize) {
        self.text.extend(self.rest[..length].iter().map(|byte| char::from(*byte)));
        self.rest = &self.rest[length..];
    }

    fn literal(&mut self, byte: u8) {
        if byte.is_ascii_alphanumeric() || byte == b'/' {
            self.text.push(byte.into());
        } else {
            self.text += &format!(r"\x{byte:02x}");
        }
    }

    /// Returns the length of `2}`, `2,}` or `2,5}`. Any other brace is a literal.
    fn bounds(&self) -> Option<usize> {
        let end = self.rest.iter().position(|byte| *byte == b'}')?;
        let is_number = |part: &[u8]| part.iter().all(u8::is_ascii_digit);
        let are_numbers = self.rest[..end].splitn(2, |byte| *byte == b',').all(is_number);
        (are_numbers && self.rest[0].is_ascii_digit()).then_some(end + 1)
    }

    fn quantifier(&mut self, first: u8, length: usize) -> Result<(), String> {
        self.text.push(first.into());
        self.copy(length);
        if let Some(mode @ (b'+' | b'?')) = self.rest.first() {
            self.backtracks |= *mode == b'+';
            self.copy(1);
        }
        match self.rest.first() {
            Some(b'*' | b'+' | b'?') => Err("a quantifier follows another".into()),
            _ => Ok(()),
        }
    }

    fn group(&mut self) -> Result<(), String> {
        self.text.push('(');
        if self.rest.starts_with(b"*") {
            return Err("verbs such as (*ACCEPT) are not supported".into());
        }
        if !self.rest.starts_with(b"?") {
            return Ok(());
        }
        let run =
            |from: usize, is_part: fn(&u8) -> bool| from + self.rest[from..].iter().take_while(|b| is_part(b)).count();
        let name = |from| run(from, |byte| byte.is_ascii_alphanumeric() || *byte == b'_');
        let (last, ends, backtracks): (usize, &[u8], bool) = match self.rest[1..] {
            [b'=' | b'!' | b'>', ..] => (1, b"=!>", true),
            [b'<', b'=' | b'!', ..] => (2, b"=!", true),
            [b'<', ..] => (name(2), b">", false),
            [b'P', b'<', ..] => (name(3), b">", false),
            _ => (run(1, |byte| b"isU-".contains(byte)), b":)", false),
        };
        if !self.rest.get(last).is_some_and(|end| ends.contains(end)) {
            return Err("this kind of group or flag is not supported".into());
        }
        self.backtracks |= backtracks;
        self.copy(last + 1);
        Ok(())
    }

    fn escape(&mut self, is_in_class: bool) -> Result<(), String> {
        match self.next().ok_or("the pattern ends with a backslash")? {
            b'Q' => {
                while !self.skip(r"\E")
                    && let Some(byte) = self.next()
                {
                    self.literal(byte);
                }
            }
            b'x' if self.rest.get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) => {
                self.text += r"\x";
                self.copy(2);
            }
            b'Z' if !is_in_class => self.text += END,
            byte @ (b'd' | b'D' | b's' | b'S' | b'w' | b'W' | b'f' | b'n' | b'r' | b't') => {
                self.text.extend(['\\', byte.into()]);
            }
            byte @ (b'A' | b'z' | b'b' | b'B') if !is_in_class => self.text.extend(['\\', byte.into()]),
            byte @ b'1'..=b'9' if !is_in_class && !self.rest.first().is_some_and(u8::is_ascii_digit) => {
                self.backtracks = true;
                self.text.extend(['\\', byte.into()]);
            }
            byte if byte.is_ascii_alphanumeric() => return Err(format!(r"\{} is not supported", char::from(byte))),
            byte => self.literal(byte),
        }
        Ok(())
    }

    /// The libraries have nested classes and operators such as `&&`, which PCRE takes literally.
    fn class(&mut self) -> Result<(), String> {
        let is_set = |rest: &[u8]| matches!(rest, [b'\\', b'd' | b'D' | b's' | b'S' | b'w' | b'W', ..]);
        let is_negated = self.skip("^");
        self.text += if is_negated { "[^" } else { "[" };
        let start = self.text.len();
        let mut may_begin_range = false;
        loop {
            let mut is_single = !is_set(self.rest);
            let is_range_end = self.text.ends_with('-');
            match self.next().ok_or("a character class has no end")? {
                b']' if self.text.len() > start => break,
                b'-' if may_begin_range && !self.rest.starts_with(b"]") && !is_set(self.rest) => {
                    self.text.push('-');
                    is_single = false;
                }
                b'[' => match self.named_class()? {
                    Some(length) => {
                        self.text.push('[');
                        self.copy(length);
                        is_single = false;
                    }
                    None => self.literal(b'['),
                },
                b'\\' => self.escape(true)?,
                byte => self.literal(byte),
            }
            may_begin_range = is_single && !is_range_end;
        }
        self.text.push(']');
        Ok(())
    }

    /// Returns the length of `:alpha:]` and the like.
    fn named_class(&self) -> Result<Option<usize>, String> {
        const NAMES: &str = "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
        let Some(end) = self.rest.iter().position(|byte| *byte == b']') else { return Ok(None) };
        let [b':', name @ .., b':'] = &self.rest[..end] else { return Ok(None) };
        let is_known = NAMES.split(' ').any(|known| known.as_bytes() == name.strip_prefix(b"^").unwrap_or(name));
        if is_known { Ok(Some(end + 1)) } else { Err("a character class has an unknown name".into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_engines_read_patterns_as_pcre_does() {
        for (pattern, matching, other) in [
            (r"(?i)^/api(/|$)(.*)", "/API/x", "/apix"),
            (r"^/a$", "/a\n", "/a\nb"),
            (r"^/{id}/a{2}x{,$", "/{id}/aax{,", "/{id}/ax{,"),
            (r"^\/\<a\>\_ #$", "/<a>_ #", "/a_ #"),
            (r"^[]a[&&~~]+$", "][&~", "b"),
            (r"^[\w-.]+$", "a-.", ","),
            (r"^[a-c-e+--]+$", "b-e,", "d"),
            (r"^[^[:digit:]/]$", "a", "1"),
            (r"^\Q.*\E$", ".*", "ab"),
            (r"^/é..$", "/éü", "/éu"),
            (r"(?i)^/é$", "/é", "/É"),
            (r"^[é]{2}$", "é", "ee"),
            (r"^/(?!admin)(?<name>\w+)", "/user", "/admin"),
            (r"^(a|b)\1$", "aa", "ab"),
            (r"^(a++a|b)", "b", "aaa"),
        ] {
            for pattern in [pattern.to_owned(), format!("(?!z){pattern}")] {
                let compiled = Pattern::new(&pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
                let found = [matching, other].map(|subject| compiled.is_match(subject.as_bytes()));
                assert_eq!(found, [Ok(true), Ok(false)], "{pattern}");
            }
        }
    }

    #[test]
    fn what_is_invalid_unknown_or_huge_is_refused() {
        let long = "a".repeat(MAX_TEXT + 1);
        let unknown = [r"\h", r"\p{L}", "(?x)a", "(?R)", "(*ACCEPT)", "[[:nothing:]]"];
        for pattern in ["(", "(?", "[a", "[]", "a\\", "*", "a**", "(a{999}){999}", &long].into_iter().chain(unknown) {
            assert!(check(pattern).is_err_and(|cause| !cause.is_empty() && !cause.contains('\n')), "{pattern}");
        }
    }

    #[test]
    fn long_patterns_and_usual_repetitions_fit() {
        let uuid = "[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}";
        let long = "/Some-Path".repeat(MAX_TEXT / 10 - 1);
        for pattern in [&long, "/[^/]{1,255}/(.*)", r"/\w{1,64}/\w{1,64}", &format!("/(?!admin){uuid}/{uuid}")] {
            assert_eq!(check(&format!("(?i)^{pattern}")), Ok(()), "{pattern}");
        }
    }

    #[test]
    fn a_literal_start_covers_all_that_a_pattern_matches() {
        let paths = ["/admin(/|$)(.*)", "/api/v[0-9]+", "/files?", "/a|/b", "/a\\(|/b", "/a//b", "/a/", "/é"];
        assert_eq!(paths.map(literal_start), ["/admin", "/api/v", "/file", "", "", "/a/", "/a/", "/"]);
    }

    #[test]
    fn any_number_of_verdicts_is_kept_while_plans_ask_for_them() {
        let mut verdicts = Verdicts::default();
        let texts = Vec::from_iter((0..21_000).map(|it| it.to_string()));
        texts.iter().for_each(|text| verdicts.insert(text, Ok(())));
        verdicts.insert("unused", Ok(()));
        for _ in 0..=VERDICT_PLANS {
            assert!(texts.iter().all(|text| verdicts.get(text).is_some()));
            verdicts.end_plan(true);
            (0..=VERDICT_PLANS).for_each(|_| verdicts.end_plan(false));
        }
        assert_eq!((verdicts.by_text.len(), verdicts.get("unused")), (texts.len(), None));
    }

    #[test]
    fn equal_patterns_are_compiled_once() {
        let [first, second] = ["^/shared"; 2].map(|text| Pattern::new(text).unwrap());
        assert!(Arc::ptr_eq(&first.0, &second.0));
    }

    #[test]
    fn a_match_over_the_limits_is_an_error() {
        let pattern = Pattern::new(r"^(a|a(?=a)|aa)+\1b$").unwrap();
        assert_eq!(pattern.is_match(format!("{}cb", "a".repeat(60)).as_bytes()), Err(TooCostly));
        assert_eq!(pattern.groups(&[b'b'; MAX_BACKTRACKING_SUBJECT + 1]), Err(TooCostly));
    }
}

//! Wording that the checks share, and the treatment of other people's text.

use std::fmt::Display;

use api_types::{Labels, Time};

/// The path of the request that tries a port, which the program may log as an error.
pub const TRIAL_PATH: &str = "/rudder-why";
const LINE_CHARS_MAX: usize = 1000;
const PARAGRAPH_WIDTH: usize = 100;
const NAMES_MAX: usize = 5;
const ERROR_WORDS: [&str; 14] = [
    "error",
    "exception",
    "fatal",
    "panic",
    "emerg",
    "fail",
    "denied",
    "refused",
    "cannot",
    "can't",
    "unable to",
    "no such",
    "not found",
    "timed out",
];

/// Makes text from a log, an event or a name safe for a terminal: one line of bounded length, without colors, and with
/// control characters and those that reorder or hide text written as escapes. Passwords in URLs are masked.
pub fn printable(text: &str) -> String {
    let text = without_passwords(text);
    let mut line = String::new();
    let mut rest = text.trim_end();
    for _ in 0..LINE_CHARS_MAX {
        while let Some(after) = skip_color(rest) {
            rest = after;
        }
        let Some(letter) = rest.chars().next() else { break };
        match letter {
            '\n' | '\t' => line.push(' '),
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => line.extend(letter.escape_default()),
            '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{e0000}'..='\u{e007f}' => {
                line.extend(letter.escape_default());
            }
            _ if letter.is_control() => line.extend(letter.escape_default()),
            _ => line.push(letter),
        }
        rest = &rest[letter.len_utf8()..];
    }
    if rest.is_empty() { line } else { line + "…" }
}

/// A program that cannot connect often logs its whole connection string, and people share the answer to get help.
fn without_passwords(text: &str) -> String {
    let mut parts = text.split("://");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let authority = part.split(|letter: char| letter.is_whitespace() || "/\"".contains(letter)).next();
        let login = authority.and_then(|it| it.rsplit_once('@')).map_or("", |(login, _)| login);
        match login.split_once(':') {
            Some((user, _)) => masked.extend(["://", user, ":***", &part[login.len()..]]),
            None => masked.extend(["://", part]),
        }
    }
    masked
}

fn skip_color(text: &str) -> Option<&str> {
    let is_parameter = |letter: char| letter.is_ascii_digit() || letter == ';';
    text.strip_prefix("\x1b[")?.trim_start_matches(is_parameter).strip_prefix('m')
}

/// Quotes a word of a command that the user may paste into a shell.
pub fn shell_word(word: &str) -> String {
    if word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._/:".contains(letter)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// `a, b, c, d, e and 7 more`.
pub fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let mut items = items.into_iter();
    let first: Vec<String> = items.by_ref().take(NAMES_MAX).map(|item| item.to_string()).collect();
    match items.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// `TITLE: a; b.` after an empty line, wrapped between the items. It is empty without items.
pub fn paragraph(title: &str, items: &[String]) -> String {
    let Some((first, rest)) = items.split_first() else { return String::new() };
    let mut text = format!("\n{title}: {first}");
    for item in rest {
        let used = text.len() - text.rfind('\n').unwrap_or(0);
        text.extend([if used + item.len() < PARAGRAPH_WIDTH { "; " } else { ";\n  " }, item]);
    }
    text + ".\n"
}

/// `1 pod`, `2 pods`.
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// `app=web,tier=front`.
pub fn labels(labels: &Labels) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// Negative for a time in the future, and zero for none.
pub fn seconds_since(time: Option<Time>) -> i64 {
    time.map_or(0, |time| (schema::time::now() - time.datetime()).whole_seconds())
}

/// The time since then, as kubectl prints an age.
pub fn age(time: Option<Time>) -> String {
    schema::time::human_duration(seconds_since(time).max(0))
}

/// Whether a line of a log seems to state an error. That selects lines to show, and is no finding by itself.
pub fn is_error(line: &str) -> bool {
    let lowercase = line.to_lowercase();
    // The frames of a stack trace are indented.
    !line.starts_with(char::is_whitespace) && ERROR_WORDS.iter().any(|word| lowercase.contains(*word))
}

/// The last lines of a log that pass the test, as details of a finding.
pub fn quote_last(lines: &[&str], count: usize, is_wanted: fn(&str) -> bool) -> Vec<String> {
    let wanted: Vec<&str> = lines.iter().copied().filter(|line| is_wanted(line)).collect();
    wanted[wanted.len().saturating_sub(count)..].iter().map(|line| format!("| {line}")).collect()
}

/// The text between `before` and the next `after`, or the end.
pub fn between<'a>(text: &'a str, before: &str, after: char) -> Option<&'a str> {
    text.split_once(before)?.1.split(after).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_control_the_terminal() {
        assert_eq!(printable("\x1b[1;31m\x1b[4mred\x1b[0m\n"), "red");
        assert_eq!(printable("a\x1b]0;title\x07\r\nb\u{9b}2J\u{202e}ü"), r"a\u{1b}]0;title\u{7}\r b\u{9b}2J\u{202e}ü");
        assert_eq!(printable(&"é".repeat(5000)).chars().count(), LINE_CHARS_MAX + 1);
    }

    #[test]
    fn a_name_stays_one_word_of_a_command() {
        assert_eq!(shell_word("role/system:web-1"), "role/system:web-1");
        assert_eq!(shell_word("role/$(id) 'a'"), r"'role/$(id) '\''a'\'''");
    }

    #[test]
    fn invisible_characters_are_shown() {
        assert_eq!(printable("a\u{200f}b\u{200b}c\u{e0041}"), r"a\u{200f}b\u{200b}c\u{e0041}");
    }

    #[test]
    fn passwords_in_urls_are_masked() {
        let line = "no postgres://app:p@ss:1@db:5432/shop, and no redis://:secret@cache";
        assert_eq!(printable(line), "no postgres://app:***@db:5432/shop, and no redis://:***@cache");
        for line in ["tcp://10.0.0.1:80 of a@b.test", "https://r.test:5000/a@sha256:1", "ssh://git@host:22", "://"] {
            assert_eq!(printable(line), line);
        }
    }
}

//! Splits the text of a Corefile into directives.

use std::mem::take;

/// The deepest nesting that CoreDNS has is a plugin's options in a server block.
const MAX_DEPTH: usize = 3;

/// The words of one line, and the block that the line opens.
#[derive(Debug, Default)]
pub struct Directive {
    pub line: usize,
    /// There is at least one.
    words: Vec<String>,
    pub block: Vec<Directive>,
}

impl Directive {
    pub fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }
}

/// The lines that are not applied, each with its number and the cause.
#[derive(Default)]
pub struct Faults(pub Vec<(usize, String)>);

impl Faults {
    pub fn add(&mut self, line: usize, cause: impl Into<String>) {
        self.0.push((line, cause.into()));
    }

    pub fn check(&mut self, directive: &Directive, result: Result<(), String>) {
        if let Err(cause) = result {
            self.add(directive.line, cause);
        }
    }
}

enum Token {
    Word(String),
    Open,
    Close,
    EndOfLine,
}

/// Returns what can be read. Blocks that are still open at the end of the text end there.
pub fn parse(text: &str, faults: &mut Faults) -> Vec<Directive> {
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        match split(line) {
            Some(found) => tokens.extend(found.into_iter().map(|token| (number, token))),
            None => faults.add(number, "a quotation mark is not closed on its line"),
        }
    }
    parse_block(&mut tokens.into_iter(), 0, faults).0
}

/// Returns the directives, and whether a brace has closed their block.
fn parse_block(
    tokens: &mut impl Iterator<Item = (usize, Token)>,
    depth: usize,
    faults: &mut Faults,
) -> (Vec<Directive>, bool) {
    let mut directives: Vec<Directive> = Vec::new();
    let mut begins_directive = true;
    while let Some((line, token)) = tokens.next() {
        let is_word = matches!(token, Token::Word(_));
        match (token, directives.last_mut()) {
            (Token::Word(word), Some(last)) if !begins_directive => last.words.push(word),
            (Token::Word(word), _) => directives.push(Directive { line, words: vec![word], block: Vec::new() }),
            (Token::Open, Some(last)) if depth < MAX_DEPTH => {
                let (block, is_closed) = parse_block(tokens, depth + 1, faults);
                last.block.extend(block);
                if !is_closed {
                    faults.add(line, "this block has no closing brace");
                }
            }
            (Token::Close, _) if depth > 0 => return (directives, true),
            (Token::Open | Token::Close, _) => faults.add(line, "a brace is out of place"),
            (Token::EndOfLine, _) => {}
        }
        begins_directive = !is_word;
    }
    (directives, false)
}

/// Returns `None` if the line ends in quoted text.
fn split(line: &str) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut word = String::new();
    let mut characters = line.chars().chain([' ']);
    while let Some(character) = characters.next() {
        if character == '"' && word.is_empty() {
            tokens.push(Token::Word(quoted(&mut characters)?));
        } else if character.is_whitespace() || character == '#' {
            match take(&mut word).as_str() {
                "" => {}
                "{" => tokens.push(Token::Open),
                "}" => tokens.push(Token::Close),
                word => tokens.push(Token::Word(word.to_owned())),
            }
            if character == '#' {
                break;
            }
        } else {
            word.push(character);
        }
    }
    tokens.push(Token::EndOfLine);
    Some(tokens)
}

/// Reads up to the closing quotation mark. A backslash escapes only that mark, so regular expressions keep theirs.
fn quoted(characters: &mut impl Iterator<Item = char>) -> Option<String> {
    let mut text = String::new();
    loop {
        match characters.next()? {
            '"' => return Some(text),
            '\\' => match characters.next()? {
                '"' => text.push('"'),
                other => text.extend(['\\', other]),
            },
            other => text.push(other),
        }
    }
}

/// Compiles a regular expression. The error is the last line of the library's message, which names the cause.
pub fn regex(pattern: &str) -> Result<regex::Regex, String> {
    let cause = |error: regex::Error| error.to_string().lines().last().unwrap_or_default().replace("error: ", "");
    regex::Regex::new(pattern).map_err(|error| format!("invalid regular expression: {}", cause(error)))
}

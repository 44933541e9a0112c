//! YAML as people save it, parsed into a tree in which every value knows its file and line.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use serde_json::Value as Json;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

use crate::{mistakes::Mistakes, spelling};

const MAX_DEPTH: usize = 64;
/// The most values that aliases may expand to.
const MAX_ALIASED: usize = 100_000;
/// The most valid names that an error lists.
const MAX_LISTED: usize = 100;

#[derive(Clone, Debug)]
pub struct Place {
    pub file: Arc<str>,
    pub line: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.file, self.line)
    }
}

#[derive(Clone)]
pub struct Node {
    /// For the value of a mapping's entry, this is the place of the key.
    pub place: Place,
    pub value: Value,
}

#[derive(Clone)]
pub enum Value {
    Null,
    /// The text as written, so `0755` and `no` stay what they are.
    Scalar {
        text: String,
        is_quoted: bool,
    },
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

/// The values may be passwords.
impl fmt::Debug for Node {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "YAML at {}", self.place)
    }
}

/// Reads UTF-8, or UTF-16 with a byte order mark, and converts line ends to `\n`.
pub fn read_text(path: &Path) -> anyhow::Result<String> {
    read_text_up_to(path, host::text::MAX_MEBIBYTES)
}

/// Like [`read_text`], with another size limit.
pub fn read_text_up_to(path: &Path, mebibytes: u64) -> anyhow::Result<String> {
    let text = host::text::read_up_to(path, mebibytes).map_err(|error| match error {
        // The I/O error itself must be among the causes, because a denied permission gets a message of its own.
        host::text::ReadError::Io(error) => anyhow::Error::from(error),
        error => error.into(),
    });
    let text = text.with_context(|| path.display().to_string())?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

pub fn read(path: &Path) -> anyhow::Result<Node> {
    parse(&path.display().to_string(), &read_text(path)?)
}

/// Parses one document; empty ones do not count. No error quotes a value.
pub fn parse(file: &str, text: &str) -> anyhow::Result<Node> {
    let file: Arc<str> = file.into();
    let at = |line| Place { file: file.clone(), line };
    // Each open collection, with its anchor and the key that waits for its value.
    let mut open: Vec<(Node, usize, Option<Node>)> = Vec::new();
    let mut anchors = HashMap::<usize, Node>::new();
    let mut aliased = 0;
    let mut root = None;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| anyhow!("{}: {}", at(error.marker().line()), error.info()))?;
        let place = at(span.start.line());
        ensure!(open.len() < MAX_DEPTH, "{place}: nested too deeply");
        let (mut node, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                ensure!(tag.is_none(), "{place}: put a value that starts with ! in quotes");
                let is_quoted = style != ScalarStyle::Plain;
                let is_null = !is_quoted && ["", "~", "null", "Null", "NULL"].contains(&&*text);
                let value = if is_null { Value::Null } else { Value::Scalar { text: text.into_owned(), is_quoted } };
                (Node { place, value }, anchor)
            }
            Event::Alias(anchor) => {
                let node = anchors.get(&anchor).with_context(|| format!("{place}: an alias refers to itself"))?;
                aliased += node.size();
                ensure!(aliased <= MAX_ALIASED, "{place}: aliases expand to too many values");
                (node.clone(), 0)
            }
            Event::SequenceStart(_, anchor, _) => {
                open.push((Node { place, value: Value::List(Vec::new()) }, anchor, None));
                continue;
            }
            Event::MappingStart(_, anchor, _) => {
                open.push((Node { place, value: Value::Map(Vec::new()) }, anchor, None));
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => match open.pop() {
                Some((node, anchor, _)) => (node, anchor),
                None => continue,
            },
            _ => continue,
        };
        if anchor != 0 {
            anchors.insert(anchor, node.clone());
        }
        match open.last_mut() {
            Some((Node { value: Value::List(items), .. }, ..)) => items.push(node),
            Some((Node { value: Value::Map(entries), .. }, _, waiting)) => match waiting.take() {
                None => *waiting = Some(node),
                Some(Node { place, value: Value::Scalar { text: key, .. } }) => {
                    if let Some((_, first)) = entries.iter().find(|(other, _)| *other == key) {
                        bail!("{place}: {} is already set in line {}", shown(&key), first.place.line);
                    }
                    node.place = place;
                    entries.push((key, node));
                }
                Some(key) => bail!("{}: a key must be text", key.place),
            },
            _ if node.is_null() => {}
            _ if root.is_some() => bail!("{}: the file has a second document", node.place),
            _ => root = Some(node),
        }
    }
    Ok(root.unwrap_or(Node { place: at(1), value: Value::Null }))
}

impl Node {
    pub fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    fn size(&self) -> usize {
        1 + match &self.value {
            Value::List(items) => items.iter().map(Self::size).sum(),
            Value::Map(entries) => entries.iter().map(|(_, node)| node.size()).sum(),
            Value::Null | Value::Scalar { .. } => 0,
        }
    }

    /// The error for a value of the wrong type. `name` says what the value is for.
    pub fn expected(&self, name: &str, wanted: &str) -> anyhow::Error {
        let found = match self.value {
            Value::Null => "an empty value",
            Value::Scalar { .. } => "a single value",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
        };
        anyhow!("{}: {name}: expected {wanted}, found {found}", self.place)
    }

    pub fn text(&self, name: &str) -> anyhow::Result<&str> {
        match &self.value {
            Value::Scalar { text, .. } => Ok(text),
            _ => Err(self.expected(name, "a single value")),
        }
    }

    pub(crate) fn boolean(&self, name: &str) -> anyhow::Result<bool> {
        match self.text(name)?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(true),
            "false" | "no" | "off" | "0" => Ok(false),
            _ => bail!("{}: {name}: expected true or false", self.place),
        }
    }

    /// The items of a list. Any other value counts as a list of one.
    pub fn items(&self) -> &[Self] {
        match &self.value {
            Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    pub fn entries(&self, name: &str) -> anyhow::Result<&[(String, Self)]> {
        match &self.value {
            Value::Null => Ok(&[]),
            Value::Map(entries) => Ok(entries),
            _ => Err(self.expected(name, "lines of the form `key: value`")),
        }
    }

    /// The values of the keys `known`, in their order. Any other key is an error.
    pub fn fields<const N: usize>(&self, name: &str, known: [&str; N]) -> anyhow::Result<[Option<&Self>; N]> {
        let others = self.entries(name)?.iter().filter(|(key, _)| !known.contains(&key.as_str()));
        Mistakes::check(others.map(|(key, node)| anyhow!("{}: {name}: {}", node.place, unknown("key", key, known))))?;
        Ok(known.map(|key| self.get(key).filter(|node| !node.is_null())))
    }

    pub fn get(&self, key: &str) -> Option<&Self> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find(|(other, _)| other == key).map(|(_, node)| node)
    }

    /// Appends to lists and adds to mappings, at every level. Other values are replaced.
    pub fn merge(&mut self, more: Self) {
        match (&mut self.value, more.value) {
            (Value::List(items), Value::List(more)) => items.extend(more),
            (Value::Map(entries), Value::Map(more)) => {
                for (key, node) in more {
                    match entries.iter_mut().find(|(other, _)| *other == key) {
                        Some((_, old)) => old.merge(node),
                        None => entries.push((key, node)),
                    }
                }
            }
            (_, value) => *self = Self { place: more.place, value },
        }
    }

    pub fn to_json(&self) -> Json {
        match &self.value {
            Value::Null => Json::Null,
            Value::Scalar { text, is_quoted: true } => text.as_str().into(),
            Value::Scalar { text, .. } => match text.parse::<serde_json::Number>() {
                Ok(number) => number.into(),
                Err(_) => self.boolean("").map_or_else(|_| text.as_str().into(), Json::Bool),
            },
            Value::List(items) => items.iter().map(Self::to_json).collect(),
            Value::Map(entries) => entries.iter().map(|(key, node)| (key.clone(), node.to_json())).collect(),
        }
    }
}

/// The message for a name that is none of `known`: with the one that it is a misspelling of, or else with all of them.
pub fn unknown<'a>(what: &str, name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let known: BTreeSet<&str> = known.into_iter().collect();
    let advice = match spelling::closest(name, known.iter().copied()) {
        Some(close) => format!("the nearest valid one is \"{close}\""),
        None if known.len() > MAX_LISTED => format!("none of the {} valid ones is spelled alike", known.len()),
        None => format!("the valid ones are {}", Vec::from_iter(known).join(", ")),
    };
    format!("unknown {what} {}; {advice}", shown(name))
}

/// Quotes a key. After a missing space, as in `password:secret`, the rest may be a value, so it is left out.
pub(crate) fn shown(key: &str) -> String {
    let is_plain = |letter: &char| letter.is_alphanumeric() || "-_.+/*".contains(*letter);
    let start: String = key.chars().take_while(is_plain).take(64).collect();
    format!("\"{start}{}\"", if start.len() < key.len() { "…" } else { "" })
}

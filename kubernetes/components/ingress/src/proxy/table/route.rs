//! One route: which requests it takes, and which of its targets gets each.

use std::sync::Arc;

use http::{HeaderName, request::Parts};

use crate::{
    config::{self, PathMatch, Source},
    pattern::{Groups, Pattern, TooCostly},
    proxy::{
        backend::hash,
        filters::{Filters, Shared, TextMatch, Turns},
        headers,
        metrics::Counters,
    },
};

pub struct Route {
    pub config: config::Route,
    pub filters: Filters,
    pub targets: Targets,
    pub standbys: Vec<Target>,
    pub counters: Arc<Counters>,
    pub backtracks: bool,
    pattern: Option<Pattern>,
    conditions: Vec<Condition>,
}

enum Condition {
    Method(String),
    Header(HeaderName, TextMatch),
    Query(String, TextMatch),
    Cookie(String, TextMatch),
    Path(PathMatch, Option<Pattern>),
    NotStart(Vec<u8>),
}

impl Route {
    /// The plan has checked all patterns and names. If one is invalid all the same, the route refuses all that it may
    /// have covered.
    pub fn new(config: config::Route, shared: &Shared) -> Self {
        let pattern = compile(&config.path);
        let conditions: Option<Vec<_>> = config.conditions.iter().map(Condition::new).collect();
        let is_valid = pattern.is_some() && conditions.is_some();
        let mut patterns = pattern.iter().flatten().chain(conditions.iter().flatten().filter_map(Condition::pattern));
        Self {
            backtracks: patterns.any(Pattern::backtracks),
            filters: if is_valid { Filters::new(&config.filters, &config.source, shared) } else { Filters::closed() },
            targets: Targets::new(&config.targets, &config.source, shared),
            standbys: config.standbys.iter().map(|it| Target::new(it, 0, &config.source, shared)).collect(),
            counters: Counters::of(&config.source),
            pattern: pattern.flatten(),
            conditions: conditions.unwrap_or_default(),
            config,
        }
    }

    pub fn matches(&self, path: &[u8], head: &Parts) -> Result<bool, TooCostly> {
        let mut holds = takes(&self.config.path, self.pattern.as_ref(), path)?;
        for condition in &self.conditions {
            holds = holds && condition.holds(path, head)?;
        }
        Ok(holds)
    }

    pub fn groups(&self, path: &[u8]) -> Result<Option<Groups>, TooCostly> {
        self.pattern.as_ref().map_or(Ok(None), |pattern| pattern.groups(path))
    }
}

/// Returns the pattern of a path that has one. It fails if that is invalid.
fn compile(path: &PathMatch) -> Option<Option<Pattern>> {
    match path {
        PathMatch::Pattern(text) => Pattern::new(text).ok().map(Some),
        _ => Some(None),
    }
}

fn takes(expected: &PathMatch, pattern: Option<&Pattern>, path: &[u8]) -> Result<bool, TooCostly> {
    Ok(match expected {
        PathMatch::Any => true,
        PathMatch::Exact(exact) => path == exact,
        PathMatch::Prefix(prefix) => matches!(path.strip_prefix(&prefix[..]), Some([] | [b'/', ..])),
        PathMatch::Start(start) => path.starts_with(start),
        PathMatch::Pattern(_) => pattern.map_or(Ok(true), |pattern| pattern.is_match(path))?,
    })
}

impl Condition {
    fn new(config: &config::Condition) -> Option<Self> {
        Some(match config {
            config::Condition::Method(method) => Self::Method(method.clone()),
            config::Condition::Header(name, value) => Self::Header(name.parse().ok()?, TextMatch::new(value)?),
            config::Condition::Query(name, value) => Self::Query(name.clone(), TextMatch::new(value)?),
            config::Condition::Cookie(name, value) => Self::Cookie(name.clone(), TextMatch::new(value)?),
            config::Condition::Path(path) => Self::Path(path.clone(), compile(path)?),
            config::Condition::NotStart(start) => Self::NotStart(start.clone()),
        })
    }

    fn pattern(&self) -> Option<&Pattern> {
        if let Self::Path(_, pattern) = self {
            return pattern.as_ref();
        }
        let (Self::Header(_, value) | Self::Query(_, value) | Self::Cookie(_, value)) = self else { return None };
        if let TextMatch::Pattern(pattern) = value { Some(pattern) } else { None }
    }

    /// A repeated header counts as the list of its values. Of a repeated parameter or cookie, the first counts.
    fn holds(&self, path: &[u8], head: &Parts) -> Result<bool, TooCostly> {
        let (found, expected) = match self {
            Self::Method(method) => return Ok(head.method == **method),
            Self::Path(expected, pattern) => return takes(expected, pattern.as_ref(), path),
            Self::NotStart(start) => return Ok(!path.starts_with(start)),
            Self::Header(name, value) => (headers::value(head, name), value),
            Self::Cookie(name, value) => (headers::cookie(&head.headers, name).map(Into::into), value),
            Self::Query(name, value) => {
                let mut pairs = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
                return pairs
                    .find(|(key, _)| key == name)
                    .map_or(Ok(false), |(_, found)| value.holds(found.as_bytes()));
            }
        };
        found.map_or(Ok(false), |found| expected.holds(&found))
    }
}

pub struct Targets {
    /// Those that have a weight.
    all: Vec<Target>,
    turns: Turns,
}

pub struct Target {
    pub backend: Option<String>,
    pub filters: Filters,
    /// Stands for the backend in an affinity cookie, on all nodes.
    pub id: u64,
    /// The sum of the weights up to this one.
    weight_end: u64,
}

impl Target {
    fn new(config: &config::Target, weight_end: u64, source: &Source, shared: &Shared) -> Self {
        let filters = Filters::new(&config.filters, source, shared);
        Self { backend: config.backend.clone(), filters, id: hash(&config.backend), weight_end }
    }
}

impl Targets {
    pub fn new(targets: &[config::Target], source: &Source, shared: &Shared) -> Self {
        let mut weight_end = 0;
        let all = targets.iter().filter(|target| target.weight > 0).map(|target| {
            weight_end += u64::from(target.weight);
            Target::new(target, weight_end, source, shared)
        });
        Self { all: all.collect(), turns: Turns::default() }
    }

    pub fn next(&self) -> Option<&Target> {
        if let [only] = &self.all[..] { Some(only) } else { self.by_hash(self.turns.next()) }
    }

    /// Each target has its weight's share of all hashes.
    pub(crate) fn by_hash(&self, hash: u64) -> Option<&Target> {
        let point = Turns::scale(hash, self.all.last()?.weight_end);
        self.all.iter().find(|target| point < target.weight_end)
    }

    pub(crate) fn by_id(&self, id: u64) -> Option<&Target> {
        self.all.iter().find(|target| target.id == id)
    }
}

//! Which requests a path of an Ingress takes, and before which other paths.

use std::cmp::Reverse;

use api_types::networking::{HTTPIngressPath, PathType};

use super::{
    annotations::Reach,
    policy::{Policy, Strictness},
};
use crate::{config::PathMatch, path, pattern};

const CHALLENGES: &str = "/.well-known/acme-challenge";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    ExactChallenge,
    Challenge,
    /// What holds for a host whatever its paths are.
    Host,
    Exact,
    ByLength,
    Default,
}

pub struct Location {
    pub path: PathMatch,
    pub tier: Tier,
    /// The path as it is ranked.
    pub key: Vec<u8>,
    pub role: Role,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    /// The path itself. Two equal ones conflict.
    Main,
    /// Further requests for the path's backend.
    Extra,
    /// A redirect to the same path with a slash, as nginx makes.
    Slash,
    /// It closes all that a restricted pattern may stand for.
    Guard,
}

impl Location {
    pub fn new(path: PathMatch, tier: Tier, key: &[u8], role: Role) -> Self {
        Self { path, tier, key: key.to_vec(), role }
    }

    /// ingress-nginx's order: the longest first, and of equally long ones the last in the alphabet.
    pub fn rank(&self, is_guest: bool, strictness: Strictness) -> impl Ord + use<> {
        let is_exact = matches!(self.path, PathMatch::Exact(_));
        let is_prefix = matches!(self.path, PathMatch::Prefix(_));
        let openness = Reverse(strictness);
        let ties = (self.role == Role::Slash, !is_exact, is_guest, self.role != Role::Main, openness, !is_prefix);
        (self.tier, Reverse((self.key.len(), self.key.clone())), ties)
    }

    pub(crate) fn is_challenge(&self) -> bool {
        self.tier <= Tier::Challenge
    }
}

pub fn text_of(path: &HTTPIngressPath) -> &str {
    path.path.non_empty().unwrap_or("/")
}

pub fn may_be_pattern(text: &str) -> bool {
    text.contains(['*', '(', '[', '{', '|', '$', '^', '+', '?', '\\']) || text.starts_with("/~")
}

pub fn is_challenge(text: &str) -> bool {
    !may_be_pattern(text) && text.strip_prefix(CHALLENGES).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether the path makes ingress-nginx read all paths of its host as patterns.
pub fn needs_patterns(path: &HTTPIngressPath, policy: &Policy<'_>) -> bool {
    let rewrite = policy.nginx().and_then(|nginx| nginx.edits.rewrite.as_ref());
    policy.nginx().is_some_and(|nginx| nginx.uses_regex) || rewrite.is_some_and(|rewrite| rewrite.text != text_of(path))
}

/// Returns the path's locations, and why it is not served if so. `has_patterns` is [`needs_patterns`] for its host.
pub fn locate(path: &HTTPIngressPath, policy: &Policy<'_>, has_patterns: bool) -> (Vec<Location>, Option<String>) {
    let text = text_of(path);
    let is_odd = may_be_pattern(text);
    let is_challenge = is_challenge(text);
    let is_pattern = has_patterns && policy.nginx().is_some() && !is_challenge;
    let found = if is_pattern { as_pattern(path) } else { as_literal(path, policy) };
    let (mut locations, error) = found.map_or_else(|cause| (Vec::new(), Some(cause)), |found| (found, None));
    for location in &mut locations {
        location.tier = match location.tier {
            Tier::Exact if is_challenge => Tier::ExactChallenge,
            _ if is_challenge && location.role == Role::Main => Tier::Challenge,
            Tier::Exact if has_patterns => Tier::ByLength,
            tier => tier,
        };
    }
    let is_understood = error.is_none() && (!is_odd || (is_pattern && policy.closes < Some(Reach::ForeignPaths)));
    if policy.is_restricted && !is_understood {
        let start = pattern::literal_start(text);
        let key = start.strip_suffix('/').unwrap_or(start).as_bytes();
        locations.push(Location::new(any_case(start), Tier::Host, key, Role::Guard));
    }
    (locations, error)
}

fn as_pattern(path: &HTTPIngressPath) -> Result<Vec<Location>, String> {
    let text = text_of(path);
    let is_exact = path.path_type == Some(PathType::Exact);
    let pattern = format!("(?i)^{text}");
    pattern::check(&pattern)?;
    let pattern = if text == "/" { PathMatch::Prefix(Vec::new()) } else { PathMatch::Pattern(pattern) };
    let location = |path, role| Location::new(path, Tier::ByLength, text.as_bytes(), role);
    // The pattern of an exact path yields to that of an equal prefix, but the path itself does not.
    Ok(if is_exact {
        vec![location(PathMatch::Exact(text.into()), Role::Main), location(pattern, Role::Extra)]
    } else {
        vec![location(pattern, Role::Main)]
    })
}

fn as_literal(path: &HTTPIngressPath, policy: &Policy<'_>) -> Result<Vec<Location>, String> {
    let text = text_of(path);
    if text.contains(['?', '#']) || text.contains(char::is_control) {
        return Err("the path has '?', '#' or a control character".into());
    }
    let whole = path::canonical(text)?.into_owned();
    let prefix = whole.strip_suffix(b"/").unwrap_or(&whole);
    let is_prefix = path.path_type == Some(PathType::Prefix);
    let location = |path, key: &[u8], role| Location::new(path, Tier::ByLength, key, role);
    let redirects = policy.nginx().is_some() && !prefix.is_empty() && prefix.len() < whole.len();
    let redirect = redirects.then(|| location(PathMatch::Exact(prefix.into()), prefix, Role::Slash));
    if path.path_type == Some(PathType::Exact) {
        let exact = Location::new(PathMatch::Exact(whole.clone()), Tier::Exact, &whole, Role::Main);
        return Ok(redirect.into_iter().chain([exact]).collect());
    }
    if !is_prefix && text.contains(['*', '(', '[', '{', '|', '$', '^']) {
        return Err(format!("a pattern needs the annotation {}use-regex", super::annotations::NGINX));
    }
    let by_segments = location(PathMatch::Prefix(prefix.into()), prefix, Role::Main);
    // Some servers end a segment at these, so an open rule must not get such a path.
    let starts = [b";", b"\\"].map(|end| [prefix, end].concat()).into_iter().filter(|_| policy.is_restricted);
    let starts = starts.map(|start| location(PathMatch::Start(start.clone()), &start, Role::Extra));
    Ok(if prefix.is_empty() {
        vec![by_segments]
    } else if policy.closes.is_some() {
        // Some other controllers ignore the case.
        let is_any_case = policy.closes >= Some(Reach::ForeignPaths);
        let start =
            if is_any_case { any_case(&String::from_utf8_lossy(prefix)) } else { PathMatch::Start(prefix.into()) };
        vec![by_segments, location(start, prefix, Role::Extra)]
    } else if let Some(redirect) = redirect {
        starts.chain([location(PathMatch::Start(whole.clone()), &whole, Role::Main), redirect]).collect()
    } else if policy.nginx().is_some() && !is_prefix {
        vec![location(PathMatch::Start(whole.clone()), &whole, Role::Main)]
    } else {
        starts.chain([by_segments]).collect()
    })
}

fn any_case(start: &str) -> PathMatch {
    PathMatch::Pattern(format!("(?i)^{}", regex::escape(start)))
}

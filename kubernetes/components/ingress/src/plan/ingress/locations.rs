//! Puts the `location` blocks of snippets among the paths of Ingresses, in nginx's order of precedence.
//!
//! nginx takes an exact location if one matches. Otherwise it finds the longest prefix, and takes that at once if it
//! has the modifier `^~`. Otherwise it takes the first pattern that matches, and only without one that longest prefix.

use std::{collections::BTreeSet, ops::Bound};

use api_types::networking::PathType;

use super::{
    annotations::NGINX,
    hosts::{Action, Entry, Host},
    nginx::snippet::{self, Block, Kind},
    paths::{Location, Role, Tier},
};
use crate::{
    config::{Condition, PathMatch},
    plan::Plan,
};

/// Adds the locations of the host's `server-snippet` to its entries, which must be in their order.
pub fn merge<'a>(name: &'a str, host: &mut Host<'a>, plan: &mut Plan) {
    let Some(policy) = host.server else { return };
    let Some(block) = policy.server_snippet().filter(|block| !block.locations.is_empty()) else { return };
    let mut starts = starts_of(block);
    if !host.has_patterns {
        starts.extend(host.entries.iter().filter(|entry| entry.location.role == Role::Main).filter_map(start_of));
    }
    let of_kind = |kind| block.locations.iter().filter(move |location| location.kind == kind);
    let entry = |location: &'a snippet::Location| {
        let tier = if location.kind == Kind::Exact { Tier::Exact } else { Tier::ByLength };
        let action = Action::Answer(location, exceptions(location, &starts));
        let location = Location::new(location.path.clone(), tier, location.text.as_bytes(), Role::Extra);
        Entry { policy, host: name, path: None, location, action }
    };

    let entries = &mut host.entries;
    let mut rest = entries.split_off(entries.partition_point(|entry| entry.location.tier < Tier::ByLength));
    let first_exact = entries.partition_point(|entry| entry.location.tier < Tier::Exact);
    entries.splice(first_exact..first_exact, of_kind(Kind::Exact).map(entry));
    if !host.has_patterns {
        entries.extend(implied_exact(&rest, &starts));
    }
    entries.extend(of_kind(Kind::FinalPrefix).chain(of_kind(Kind::Pattern)).map(entry));
    for location in of_kind(Kind::Prefix) {
        // With patterns, ingress-nginx has one for `/`, which always matches.
        if host.has_patterns {
            let cause = "the host's paths are patterns, which come first. Write it with ^~";
            let message = format!("{NGINX}server-snippet's location {:.60} has no effect: {cause}", location.text);
            plan.warn(policy.ingress, "PathConflict", message);
            continue;
        }
        let prefix = location.text.as_bytes();
        // nginx adds a missing slash only if the path is no location's prefix.
        rest.retain(|other| other.location.role != Role::Slash || other.location.key != prefix);
        let is_shorter = |other: &Entry<'_>| start_of(other).is_some_and(|start| prefix.starts_with(&start));
        rest.insert(rest.iter().position(is_shorter).unwrap_or(rest.len()), entry(location));
    }
    entries.extend(rest);
}

/// Returns the locations of a `configuration-snippet` in their order, each with its further conditions.
pub fn nested(block: &Block) -> impl Iterator<Item = (&snippet::Location, Vec<Condition>)> {
    let starts = starts_of(block);
    block.locations.iter().map(move |location| (location, exceptions(location, &starts)))
}

fn starts_of(block: &Block) -> BTreeSet<Vec<u8>> {
    let prefixes = block.locations.iter().filter(|it| matches!(it.kind, Kind::FinalPrefix | Kind::Prefix));
    prefixes.map(|location| location.text.as_bytes().to_vec()).collect()
}

/// Returns the prefix that nginx has for the entry.
fn start_of(entry: &Entry<'_>) -> Option<Vec<u8>> {
    match &entry.location.path {
        PathMatch::Any => Some(Vec::new()),
        PathMatch::Prefix(prefix) => Some([prefix, &b"/"[..]].concat()),
        PathMatch::Start(start) => Some(start.clone()),
        PathMatch::Exact(_) | PathMatch::Pattern(_) => None,
    }
}

/// A location with `^~` comes before the patterns, but must leave the requests for longer prefixes to those.
fn exceptions(location: &snippet::Location, starts: &BTreeSet<Vec<u8>>) -> Vec<Condition> {
    if location.kind != Kind::FinalPrefix {
        return Vec::new();
    }
    let start = location.text.as_bytes();
    let later = starts.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
    let mut longer = Vec::from_iter(later.take_while(|other| other.starts_with(start)));
    longer.dedup_by(|next, kept| next.starts_with(kept));
    longer.into_iter().cloned().map(Condition::NotStart).collect()
}

/// Returns the entries for single paths that come before any pattern. ingress-nginx writes an exact location for the
/// text of each `Prefix`, and nginx redirects a path that only lacks a location's last slash.
fn implied_exact<'a>(entries: &[Entry<'a>], starts: &BTreeSet<Vec<u8>>) -> Vec<Entry<'a>> {
    let is_prefix = |entry: &Entry<'_>| {
        entry.location.role == Role::Main && entry.path.is_some_and(|path| path.path_type == Some(PathType::Prefix))
    };
    let mut exact = Vec::new();
    // Of the entries with the same text, the first one has the request for that text.
    for equal in entries.chunk_by(|one, other| one.location.key == other.location.key) {
        let first = &equal[0];
        let text = &first.location.key;
        let redirects = first.location.role == Role::Slash && !starts.contains(text);
        if !text.is_empty() && (redirects || equal.iter().any(is_prefix)) {
            let location = Location::new(PathMatch::Exact(text.clone()), Tier::Exact, text, Role::Extra);
            exact.push(Entry { location, action: first.action.clone(), ..*first });
        }
    }
    exact
}

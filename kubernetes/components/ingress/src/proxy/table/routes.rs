//! A site's routes, with an index that spares a request most of them.

use std::{collections::HashMap, sync::Arc};

use http::request::Parts;

use super::Route;
use crate::{
    config::PathMatch,
    pattern::{Allowance, TooCostly},
};

/// Up to this many routes, trying each is faster than the index.
const MAX_UNINDEXED: usize = 16;

pub struct Routes {
    all: Vec<Arc<Route>>,
    /// The positions of the routes for an exact path or a prefix, by that path.
    by_path: HashMap<Vec<u8>, Vec<usize>>,
    longest_path: usize,
    others: Vec<usize>,
}

impl Routes {
    pub fn new(all: Vec<Arc<Route>>) -> Self {
        let mut by_path = HashMap::<_, Vec<_>>::new();
        let mut others = Vec::new();
        for (position, route) in all.iter().enumerate() {
            match &route.config.path {
                PathMatch::Exact(path) | PathMatch::Prefix(path) if all.len() > MAX_UNINDEXED => {
                    by_path.entry(path.clone()).or_default().push(position);
                }
                _ => others.push(position),
            }
        }
        Self { longest_path: by_path.keys().map(Vec::len).max().unwrap_or(0), all, by_path, others }
    }

    pub fn all(&self) -> &[Arc<Route>] {
        &self.all
    }

    /// Has the same result as trying each route in turn.
    pub fn find(&self, path: &[u8], head: &Parts, allowance: &mut Allowance) -> Result<Option<&Arc<Route>>, TooCostly> {
        let ends = (0..=path.len().min(self.longest_path)).filter(|end| matches!(path.get(*end), None | Some(b'/')));
        let mut first = self.all.len();
        let mut found = Ok(None);
        for positions in ends.filter_map(|end| self.by_path.get(&path[..end])).chain([&self.others]) {
            for &position in &positions[..positions.partition_point(|position| *position < first)] {
                let route = &self.all[position];
                let matching = || route.matches(path, head);
                let verdict = if route.backtracks { allowance.spend(matching) } else { matching() };
                if verdict != Ok(false) {
                    (first, found) = (position, verdict.map(|_| Some(route)));
                    break;
                }
            }
        }
        found
    }
}

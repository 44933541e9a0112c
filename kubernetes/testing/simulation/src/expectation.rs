//! What a scene expects of the stored objects.

use std::{fmt, sync::Arc};

use anyhow::{Result, bail};
use schema::{Object, ObjectExt};
use serde::Deserialize;
use serde_json::json;

use crate::{
    objects::Objects,
    pattern::{self, Selection},
};

/// The number of things that a step expects. Without any bound it is 1.
#[derive(Clone, Copy)]
pub struct Bounds {
    least: usize,
    most: usize,
}

impl Bounds {
    pub fn new(count: Option<usize>, at_least: Option<usize>, at_most: Option<usize>) -> Self {
        let count = count.or((at_least.is_none() && at_most.is_none()).then_some(1));
        Self { least: count.or(at_least).unwrap_or(0), most: count.or(at_most).unwrap_or(usize::MAX) }
    }

    pub fn contains(self, number: usize) -> bool {
        (self.least..=self.most).contains(&number)
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self { least, most } if least == most => write!(f, "{least}"),
            Self { least, most: usize::MAX } => write!(f, "at least {least}"),
            Self { least, most } => write!(f, "{least} to {most}"),
        }
    }
}

/// The objects of the selection `of` that match the [pattern](pattern::matches) `where` are within the [`Bounds`], and
/// each matches the pattern `has`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Expectation {
    of: String,
    #[serde(rename = "where")]
    filter: Option<Object>,
    count: Option<usize>,
    at_least: Option<usize>,
    at_most: Option<usize>,
    has: Option<Object>,
    /// The seconds that `expect` may wait in a run without faults.
    pub within: Option<u64>,
}

impl Expectation {
    pub fn none_of(of: String) -> Self {
        Self { of, count: Some(0), ..Self::default() }
    }

    fn bounds(&self) -> Bounds {
        Bounds::new(self.count, self.at_least, self.at_most)
    }

    pub fn selection(&self) -> Result<Selection<'_>> {
        Selection::parse(&self.of)
    }

    pub fn holds(&self, selection: &Selection, objects: &Objects) -> bool {
        let mut found = selection.find(objects);
        found.retain(|object| self.filter.as_ref().is_none_or(|filter| pattern::matches(filter, object)));
        self.bounds().contains(found.len())
            && self.has.as_ref().is_none_or(|has| found.iter().all(|object| pattern::matches(has, object)))
    }

    /// The error shows what the selected objects have instead.
    pub fn check(&self, objects: &Objects) -> Result<()> {
        let selection = self.selection()?;
        if self.holds(&selection, objects) {
            return Ok(());
        }
        let [filter, has] = [&self.filter, &self.has].map(|pattern| pattern.clone().unwrap_or_else(|| json!({})));
        let show = |object: &Arc<Object>| {
            let [filter, has] = [&filter, &has].map(|pattern| pattern::project(pattern, object));
            format!("\n  {}: {filter} {has}", object.name())
        };
        let found = selection.find(objects);
        let shown: String = found.iter().map(show).collect();
        bail!("{} where {filter} are {} with {has}; there are {}{shown}", self.of, self.bounds(), found.len())
    }
}

//! All local and aggregated API groups and versions, in discovery order.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use crate::{
    catalog::{Catalog, priorities, priority},
    outbound::extension_server::ExtensionServer,
};

pub struct Group<'a> {
    pub name: &'a str,
    /// The preferred version comes first.
    pub versions: Vec<Version<'a>>,
}

pub struct Version<'a> {
    pub name: &'a str,
    /// `None` for a local version.
    pub remote: Option<&'a ExtensionServer>,
    /// The group priority and the version priority.
    priorities: (i64, i64),
}

/// An aggregated version replaces a local version of the same name.
pub fn groups<'a>(catalog: &'a Catalog, remotes: &'a [Arc<ExtensionServer>]) -> Vec<Group<'a>> {
    let mut all: BTreeMap<&str, BTreeMap<&str, Version<'a>>> = BTreeMap::new();
    for resource in catalog.resources() {
        let group = resource.group.as_ref();
        let name = resource.version.as_ref();
        let priorities = priorities::of(group, name).unwrap_or((-priorities::rank(group).0, priorities::CUSTOM.1));
        all.entry(group).or_default().insert(name, Version { name, remote: None, priorities });
    }
    for remote in remotes {
        let version = Version { name: &remote.version, remote: Some(remote), priorities: remote.priorities() };
        all.entry(&remote.group).or_default().insert(&remote.version, version);
    }
    let mut groups: Vec<Group<'a>> =
        all.into_iter().map(|(name, versions)| Group { name, versions: versions.into_values().collect() }).collect();
    for group in &mut groups {
        group.versions.sort_by_key(|version| Reverse((version.priorities.1, priority(version.name))));
    }
    groups.sort_by_key(|group| Reverse(group.versions.iter().map(|version| version.priorities.0).max()));
    groups
}

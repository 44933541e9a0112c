//! Checks an audit Policy. The API server takes any YAML for one, so a misspelt key would silently change what it
//! records.

use std::path::Path;

use anyhow::{Context as _, ensure};

use crate::yaml::{self, Node};

const LEVELS: [&str; 4] = ["None", "Metadata", "Request", "RequestResponse"];
const RULE: [&str; 9] = [
    "level",
    "resources",
    "users",
    "userGroups",
    "verbs",
    "namespaces",
    "nonResourceURLs",
    "omitStages",
    "omitManagedFields",
];

pub fn check(path: &Path) -> anyhow::Result<()> {
    let policy = yaml::read(path)?;
    let [rules, ..] =
        policy.fields("Policy", ["rules", "apiVersion", "kind", "metadata", "omitStages", "omitManagedFields"])?;
    let rules = rules.map_or(&[][..], Node::items);
    ensure!(!rules.is_empty(), "{} has no rules", path.display());
    for rule in rules {
        let [level, resources, ..] = rule.fields("rules", RULE)?;
        let level = level.with_context(|| format!("{}: the rule has no level", rule.place))?;
        let name = level.text("level")?;
        ensure!(LEVELS.contains(&name), "{}: {}", level.place, yaml::unknown("level", name, LEVELS));
        for group in resources.map_or(&[][..], Node::items) {
            group.fields("resources", ["group", "resources", "resourceNames"])?;
        }
    }
    Ok(())
}

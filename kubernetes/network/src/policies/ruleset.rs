//! The chains and sets of a table as data, and the commands that turn one state into the next.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use crate::kernel::Family;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruleset {
    pub chains: BTreeMap<String, Vec<String>>,
    pub sets: BTreeMap<String, Set>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// `set` or `map`.
    pub keyword: &'static str,
    pub kind: String,
    /// The keys with their values. In a set, the values are empty.
    pub elements: BTreeMap<String, String>,
}

impl Ruleset {
    /// Returns the commands that replace the whole table. `base` creates its base chains.
    pub fn create(&self, family: Family, table: &str, base: &str) -> String {
        let ip = family.name();
        let mut text = format!("table {ip} {table}\ndelete table {ip} {table}\nadd table {ip} {table}\n");
        text += &Self::default().diff(self, family, table);
        text + base
    }

    /// Returns the commands that turn this state into `next`. Unused chains and sets are only emptied, because the
    /// kernel may still refer to them. They disappear when the table is replaced.
    pub fn diff(&self, next: &Self, family: Family, table: &str) -> String {
        let ip = family.name();
        let (mut declarations, mut updates, mut cleanup) = (String::new(), String::new(), String::new());
        for (name, set) in &next.sets {
            if self.sets.get(name).is_none_or(|old| old.kind != set.kind) {
                let _ = writeln!(declarations, "add {} {ip} {table} {name} {{ {}; }}", set.keyword, set.kind);
            }
        }
        for (name, rules) in &next.chains {
            match self.chains.get(name) {
                Some(old) if old == rules => continue,
                Some(_) => {}
                None => {
                    let _ = writeln!(declarations, "add chain {ip} {table} {name}");
                }
            }
            let _ = writeln!(updates, "flush chain {ip} {table} {name}");
            for rule in rules {
                let _ = writeln!(updates, "add rule {ip} {table} {name} {rule}");
            }
        }
        let empty = BTreeMap::new();
        let names: BTreeSet<&String> = self.sets.keys().chain(next.sets.keys()).collect();
        for name in names {
            let old = self.sets.get(name).map_or(&empty, |set| &set.elements);
            let new = next.sets.get(name).map_or(&empty, |set| &set.elements);
            let removed = old.iter().filter(|(key, value)| new.get(*key) != Some(value)).map(|(key, _)| key.clone());
            let added = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
            let added =
                added.map(|(key, value)| if value.is_empty() { key.clone() } else { format!("{key} : {value}") });
            for (verb, elements) in [("delete", removed.collect::<Vec<_>>()), ("add", added.collect())] {
                if !elements.is_empty() {
                    let _ = writeln!(updates, "{verb} element {ip} {table} {name} {{ {} }}", elements.join(", "));
                }
            }
        }
        for name in self.chains.keys().filter(|name| !next.chains.contains_key(*name)) {
            let _ = writeln!(cleanup, "flush chain {ip} {table} {name}");
        }
        declarations + &updates + &cleanup
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ruleset(pods: &[&str], rules: &[&str]) -> Ruleset {
        let elements = pods.iter().map(|pod| ((*pod).to_owned(), "goto a".to_owned())).collect();
        let set = Set { keyword: "map", kind: "type ipv4_addr : verdict".into(), elements };
        let rules = rules.iter().map(|rule| (*rule).to_owned()).collect();
        Ruleset { chains: BTreeMap::from([("a".into(), rules)]), sets: BTreeMap::from([("pods".into(), set)]) }
    }

    #[test]
    fn a_diff_has_only_the_changes() {
        let old = ruleset(&["10.0.0.1", "10.0.0.2"], &["drop"]);
        assert_eq!(old.diff(&old, Family::V4, "t"), "");
        let moved = old.diff(&ruleset(&["10.0.0.2", "10.0.0.3"], &["drop"]), Family::V4, "t");
        assert_eq!(moved, "delete element ip t pods { 10.0.0.1 }\nadd element ip t pods { 10.0.0.3 : goto a }\n");
        let changed = old.diff(&ruleset(&["10.0.0.1", "10.0.0.2"], &["accept"]), Family::V4, "t");
        assert_eq!(changed, "flush chain ip t a\nadd rule ip t a accept\n");
        let removed = old.diff(&Ruleset::default(), Family::V4, "t");
        assert_eq!(removed, "delete element ip t pods { 10.0.0.1, 10.0.0.2 }\nflush chain ip t a\n");
    }
}

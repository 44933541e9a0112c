//! Kubernetes' feature gates, from `tables/gates.tsv`, and the fields that depend on them.

mod fields;

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use fields::drop_disabled_fields;

/// A feature gate.
#[derive(Debug)]
pub struct Gate {
    /// The name in `--feature-gates`.
    pub name: &'static str,
    /// Whether upstream turns the feature on unless told otherwise.
    pub is_on_by_default: bool,
    /// Whether the default is the only value that is accepted.
    pub is_locked: bool,
    /// The release of Kubernetes that added the gate, or `""` if Rudder has always known it.
    since: &'static str,
    /// `implemented`, `missing` or `no effect`.
    support: &'static str,
}

impl Gate {
    /// Whether Rudder lacks the feature, and users would notice.
    pub fn is_missing(&self) -> bool {
        self.support == "missing"
    }

    /// The reason why the gate cannot be turned on. The gates that Rudder has always known stay accepted, and so does a
    /// default.
    pub fn refusal(&self) -> Option<String> {
        let is_refused = self.is_missing() && !self.is_on_by_default && !self.since.is_empty();
        is_refused.then(|| format!("Rudder does not implement {}; remove the gate or set it to false", self.name))
    }
}

static GATES: LazyLock<BTreeMap<&'static str, Gate>> = LazyLock::new(|| {
    let rows = include_str!("../tables/gates.tsv").lines().skip(1);
    rows.map(read).map(|gate| (gate.name, gate)).collect()
});

fn read(line: &'static str) -> Gate {
    let cell = |at: usize| line.split('\t').nth(at).unwrap_or_default();
    Gate {
        name: cell(0),
        is_on_by_default: cell(2) == "true",
        is_locked: cell(3) == "yes",
        since: cell(4),
        support: cell(5),
    }
}

/// Returns all gates, sorted by name.
pub fn all() -> impl Iterator<Item = &'static Gate> {
    GATES.values()
}

/// Looks up a gate by its name.
pub fn gate(name: &str) -> Option<&'static Gate> {
    GATES.get(name)
}

/// Whether upstream turns the feature on unless told otherwise. An unknown gate is off.
pub fn is_on_by_default(name: &str) -> bool {
    gate(name).is_some_and(|gate| gate.is_on_by_default)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(condition: impl Fn(&Gate) -> bool) -> Vec<&'static str> {
        all().filter(|gate| condition(gate)).map(|gate| gate.name).collect()
    }

    #[test]
    fn every_gate_is_classified() {
        let unclassified = names(|gate| !["implemented", "missing", "no effect"].contains(&gate.support));
        assert!(unclassified.is_empty(), "set the support of these gates in gates.tsv: {unclassified:?}");
    }

    #[test]
    fn a_missing_gate_that_is_on_by_default_is_a_listed_difference() {
        let differences = include_str!("../../../../docs/rudder/differences.md");
        let is_listed = |gate: &Gate| differences.contains(&format!("`{}`", gate.name));
        let unlisted = names(|gate| gate.is_on_by_default && gate.is_missing() && !is_listed(gate));
        assert!(unlisted.is_empty(), "implement these gates, or name them in differences.md: {unlisted:?}");
    }

    #[test]
    fn only_a_missing_gate_that_no_release_has_accepted_is_refused() {
        let is_refused = |row| read(row).refusal().is_some();
        assert!(is_refused("A\tAlpha\tfalse\tno\t1.37\tmissing"));
        assert!(!is_refused("A\tAlpha\tfalse\tno\t\tmissing"));
        assert!(!is_refused("A\tAlpha\tfalse\tno\t1.37\tno effect"));
        assert!(!is_refused("A\tBeta\ttrue\tno\t1.37\tmissing"));
    }
}

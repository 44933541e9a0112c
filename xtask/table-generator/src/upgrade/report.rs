//! The list of what a person must still do.

use std::{collections::BTreeMap, fmt};

/// A heading of the report, after its position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic(u8, &'static str);

pub const ADDED_RESOURCES: Topic = Topic(0, "New versions of resources: check their added rows in resources.tsv");
pub const NEW_RESOURCES: Topic = Topic(1, "Resources that are not served: implement those that are on by default");
pub const NEW_FIELDS: Topic = Topic(2, "New fields: implement them, or check that gated-fields.tsv drops them");
pub const CHANGED_FIELDS: Topic = Topic(3, "Changed fields: check that stored objects and api-types stay compatible");
pub const ENUMS: Topic = Topic(4, "Changed enums: keep the values that stored objects may have in api-types' ENUMS");
pub const REMOVED: Topic = Topic(5, "Removed by upstream, and kept in types.txt");
pub const GATES: Topic = Topic(6, "Feature gates: set their support in gates.tsv");
pub const UNKNOWN_MARKERS: Topic = Topic(7, "Markers that name no gate: add rows to gated-fields.tsv");
pub const ROLES: Topic = Topic(8, "Default roles and bindings: update default_policy.txt");
pub const MARKERS: Topic = Topic(9, "Validation markers: update schema/src/validate");
pub const VALIDATIONS: Topic = Topic(10, "Validation code: update schema/src/validate");
pub const DEFAULTS: Topic = Topic(11, "Defaults: update defaults.tsv and schema/src/defaults");
pub const COLUMNS: Topic = Topic(12, "Columns: update columns.txt and schema/src/table");
pub const SPECS: Topic = Topic(13, "Conformance specs: run them");
pub const NOT_CHECKED: Topic = Topic(14, "Not checked, because the source lacks the files");

#[derive(Default)]
pub struct Report(BTreeMap<Topic, Vec<String>>);

impl Report {
    pub fn add(&mut self, topic: Topic, line: String) {
        self.0.entry(topic).or_default().push(line);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (Topic(_, heading), lines) in &self.0 {
            writeln!(f, "\n{heading} ({})", lines.len())?;
            lines.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        }
        Ok(())
    }
}

//! Adds the fields with a `+featureGate` marker to `gated-fields.tsv`. A field that has a row keeps it, so rows can be
//! added and corrected by hand.

use std::{collections::BTreeMap, fmt};

use anyhow::{Result, bail, ensure};

use super::{
    gates::Gates,
    report::{self, Report},
};
use crate::{go::Body, source::Source};

const HEADER: &str = "type\tfield\tgates";
/// Instead of gates: the field has a marker, but is not simply dropped.
const NONE: &str = "-";

/// The gates by type and field.
pub struct GatedFields(BTreeMap<(String, String), String>);

impl GatedFields {
    pub fn parse(text: &str) -> Result<Self> {
        let mut lines = text.lines().filter(|line| !line.is_empty());
        ensure!(lines.next() == Some(HEADER), "the first line is not {HEADER:?}");
        let mut rows = BTreeMap::new();
        for line in lines {
            let [type_name, field, gates] = line.split('\t').collect::<Vec<&str>>()[..] else {
                bail!("the row {line:?} does not have three cells");
            };
            rows.insert((type_name.to_owned(), field.to_owned()), gates.to_owned());
        }
        Ok(Self(rows))
    }

    pub fn gates_of(&self, type_name: &str, field: &str) -> Vec<&str> {
        let gates = self.0.get(&(type_name.to_owned(), field.to_owned())).filter(|gates| *gates != NONE);
        gates.into_iter().flat_map(|gates| gates.split(',')).collect()
    }

    /// Only gates that are or were off by default count. The components cannot turn the other features off.
    pub fn merge(&mut self, source: &Source, old_gates: &Gates, gates: &Gates, report: &mut Report) {
        let listed: Vec<String> = self.0.values().flat_map(|gates| gates.split(',')).map(str::to_owned).collect();
        let counts = |gate: &&str| {
            let is_or_was_off = [gates, old_gates].iter().any(|table| table.is_on(gate) == Some(false));
            is_or_was_off || listed.iter().any(|known| known == gate)
        };
        for (type_name, declaration) in source.declarations() {
            let Body::Struct(fields) = &declaration.body else { continue };
            for field in fields {
                let Some(name) = field.json_name() else { continue };
                let key = (type_name.clone(), name.to_owned());
                if self.0.contains_key(&key) {
                    continue;
                }
                let marked: Vec<&str> = field.markers.all("featureGate").flat_map(|list| list.split(',')).collect();
                for unknown in marked.iter().filter(|gate| gates.is_on(gate).is_none()) {
                    report.add(report::UNKNOWN_MARKERS, format!("{type_name}.{name}: {unknown}"));
                }
                let counted: Vec<&str> = marked.into_iter().filter(counts).collect();
                if !counted.is_empty() {
                    self.0.insert(key, counted.join(","));
                }
            }
        }
    }
}

impl fmt::Display for GatedFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}")?;
        self.0.iter().try_for_each(|((type_name, field), gates)| writeln!(f, "{type_name}\t{field}\t{gates}"))
    }
}

//! Merges upstream's list of feature gates into `gates.tsv`. No gate is removed and no known gate is locked, so that
//! released command lines keep working.

use std::{collections::BTreeMap, fmt, path::Path};

use anyhow::{Result, bail, ensure};
use serde::Deserialize;

use super::{
    files,
    report::{self, Report},
    version::Version,
};

const LIST: &str = "test/compatibility_lifecycle/reference/versioned_feature_list.yaml";
const HEADER: &str = "name\tstage\tdefault\tlocked\tsince\tsupport";

#[derive(Clone)]
pub struct Gates(BTreeMap<String, Gate>);

#[derive(Clone)]
struct Gate {
    stage: String,
    is_on: bool,
    is_locked: bool,
    since: String,
    /// Kept by hand.
    support: String,
}

/// An entry of upstream's list.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listed {
    name: String,
    versioned_specs: Vec<Spec>,
}

/// The state of a gate from a release on.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    default: bool,
    lock_to_default: bool,
    pre_release: String,
    version: String,
    min_compatibility_version: Option<String>,
}

impl Spec {
    /// A component's minimum compatibility version is the previous release by default.
    fn applies_to(&self, version: Version) -> bool {
        let is_compatible = |minimum: &String| version.previous().includes(minimum);
        version.includes(&self.version) && self.min_compatibility_version.as_ref().is_none_or(is_compatible)
    }
}

impl Gates {
    pub fn parse(text: &str) -> Result<Self> {
        let mut lines = text.lines().filter(|line| !line.is_empty());
        ensure!(lines.next() == Some(HEADER), "the first line is not {HEADER:?}");
        let mut gates = BTreeMap::new();
        for line in lines {
            let [name, stage, default, locked, ref rest @ ..] = line.split('\t').collect::<Vec<&str>>()[..] else {
                bail!("the row {line:?} is too short");
            };
            // Editors remove the tabs before empty cells at the end of a line.
            let cell = |at: usize| rest.get(at).copied().unwrap_or_default().to_owned();
            let is_on = default == "true";
            let gate =
                Gate { stage: stage.into(), is_on, is_locked: locked == "yes", since: cell(0), support: cell(1) };
            gates.insert(name.to_owned(), gate);
        }
        Ok(Self(gates))
    }

    /// The default of a known gate.
    pub fn is_on(&self, name: &str) -> Option<bool> {
        self.0.get(name).map(|gate| gate.is_on)
    }

    pub fn merged(&self, tree: &Path, version: Version, report: &mut Report) -> Result<Self> {
        let mut gates = self.clone();
        match files::yaml::<Vec<Listed>>(tree, LIST)? {
            Some(list) => {
                ensure!(!list.is_empty(), "{LIST} lists no gate");
                for listed in list {
                    let Some(spec) = listed.versioned_specs.iter().rfind(|spec| spec.applies_to(version)) else {
                        continue;
                    };
                    gates.0.insert(listed.name.clone(), next(self.0.get(&listed.name), spec, version));
                }
            }
            None => report.add(report::NOT_CHECKED, format!("feature gates: {LIST}")),
        }
        for (name, gate) in &gates.0 {
            let state = if gate.is_on { "on" } else { "off" };
            let change = match self.is_on(name) {
                None => format!("new, and {state} by default"),
                Some(was_on) if was_on != gate.is_on => format!("now {state} by default"),
                Some(_) if gate.support.is_empty() => format!("{state} by default"),
                Some(_) => continue,
            };
            let support = if gate.support.is_empty() { "unclassified" } else { &gate.support };
            report.add(report::GATES, format!("{name}: {change}; {support}"));
        }
        Ok(gates)
    }
}

fn next(known: Option<&Gate>, spec: &Spec, version: Version) -> Gate {
    // A lock stays only with the value that it had, which released command lines may name.
    let may_lock = known.is_none_or(|known| known.is_locked && known.is_on == spec.default);
    Gate {
        stage: if spec.pre_release.is_empty() { "GA".to_owned() } else { spec.pre_release.clone() },
        is_on: spec.default,
        is_locked: spec.lock_to_default && may_lock,
        since: known.map_or_else(|| version.release(), |known| known.since.clone()),
        support: known.map(|known| known.support.clone()).unwrap_or_default(),
    }
}

impl fmt::Display for Gates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}")?;
        for (name, gate) in &self.0 {
            let locked = if gate.is_locked { "yes" } else { "no" };
            writeln!(f, "{name}\t{}\t{}\t{locked}\t{}\t{}", gate.stage, gate.is_on, gate.since, gate.support)?;
        }
        Ok(())
    }
}

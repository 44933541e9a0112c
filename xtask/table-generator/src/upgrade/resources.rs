//! Adds rows to `resources.tsv` for new versions of known resources, and reports the other new resources.

use std::{collections::BTreeSet, fmt};

use anyhow::{Context, Result, bail, ensure};

use super::{
    INTRODUCED,
    report::{self, Report},
    type_table::TypeTable,
    version::{Version, is_stable},
};
use crate::source::Source;

const GROUP: usize = 0;
const VERSION: usize = 1;
const PLURAL: usize = 2;
const KIND: usize = 4;
const STORED: usize = 10;
const SERVED: usize = 20;

pub struct Resources {
    header: String,
    rows: Vec<Vec<String>>,
}

/// What decides whether a resource is new, and whether it can be served without new code.
pub struct Change<'a> {
    pub source: &'a Source,
    pub old_types: &'a TypeTable,
    pub types: &'a TypeTable,
    /// The text of `defaults.tsv`.
    pub defaults: &'a str,
}

impl Resources {
    pub fn parse(text: &str) -> Result<Self> {
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let header = lines.next().context("the table is empty")?.to_owned();
        ensure!(header.split('\t').nth(SERVED) == Some("served"), "the columns have moved");
        let rows: Vec<Vec<String>> = lines.map(|line| line.split('\t').map(str::to_owned).collect()).collect();
        if let Some(row) = rows.iter().find(|row| row.len() <= SERVED) {
            bail!("the row {:?} is too short", row.join("\t"));
        }
        Ok(Self { header, rows })
    }

    /// Whether a resource is served in a package such as `apps/v1`.
    pub fn serves(&self, package: &str) -> bool {
        self.rows.iter().any(|row| package.split_once('/') == Some((&row[GROUP], &row[VERSION])))
    }

    pub fn merge(&mut self, change: &Change<'_>, version: Version, report: &mut Report) {
        for (name, declaration) in change.source.declarations() {
            // Upstream generates a client for exactly those kinds that are resources.
            if !declaration.markers.has("genclient") || self.rows.iter().any(|row| type_name(row) == name) {
                continue;
            }
            if change.old_types.get(&name).is_none() {
                match self.add_version(&name, change) {
                    Ok(()) => report.add(report::ADDED_RESOURCES, name),
                    Err(reason) => report.add(report::NEW_RESOURCES, format!("{name}: {reason}")),
                }
            } else if declaration.markers.get(INTRODUCED) == Some(&version.release()) {
                report.add(report::NEW_RESOURCES, name);
            }
        }
    }

    /// Copies the row of the stored version. The stored version stays, so that the previous release can read all objects.
    fn add_version(&mut self, name: &str, change: &Change<'_>) -> Result<()> {
        let (package, kind) = name.rsplit_once('.').context("it has no package")?;
        let (group, api_version) = package.split_once('/').context("it has no group")?;
        let is_stored = |row: &&Vec<String>| row[STORED] == format!("{group}/{}", row[VERSION]);
        let mut versions = self.rows.iter().filter(|row| row[GROUP] == group && row[KIND] == kind);
        let stored = versions.find(is_stored).context("no other version of it is stored")?;
        change.check_fits(name, &type_name(stored), &mut BTreeSet::new())?;

        let mut row = stored.clone();
        api_version.clone_into(&mut row[VERSION]);
        let option = (!is_stable(api_version)).then(|| format!("--runtime-config={package}=true"));
        let gates = stored[SERVED].split(' ').filter(|flag| flag.starts_with("--feature-gates="));
        let flags: Vec<&str> = option.as_deref().into_iter().chain(gates).collect();
        row[SERVED] = if flags.is_empty() { "default".to_owned() } else { flags.join(" ") };

        let is_later = |other: &Vec<String>| other[GROUP] == group && other[..=PLURAL] > row[..=PLURAL];
        let end_of_group = self.rows.iter().rposition(|other| other[GROUP] == group).map_or(0, |last| last + 1);
        let position = self.rows.iter().position(is_later).unwrap_or(end_of_group);
        self.rows.insert(position, row);
        Ok(())
    }
}

fn type_name(row: &[String]) -> String {
    format!("{}/{}.{}", row[GROUP], row[VERSION], row[KIND])
}

impl Change<'_> {
    /// Checks that a value of the type `new` needs no conversion to be stored as `stored`, and no defaults of its own.
    fn check_fits(&self, new: &str, stored: &str, seen: &mut BTreeSet<(String, String)>) -> Result<()> {
        if new == stored || !seen.insert((new.to_owned(), stored.to_owned())) {
            return Ok(());
        }
        let new_type = self.types.get(new).with_context(|| format!("{new} is not {stored}"))?;
        let stored_type = self.types.get(stored).with_context(|| format!("{new} is not {stored}"))?;
        let has_defaults = self.defaults.lines().any(|line| line.split('\t').next() == Some(stored));
        ensure!(!has_defaults, "it needs the rows of {stored} in defaults.tsv");
        let package = |name: &str| name.rsplit_once('.').map_or("", |(package, _)| package).to_owned();
        let containers = |form: &str| form.matches(['[', '<']).collect::<String>();
        for field in &new_type.fields {
            let known = stored_type.fields.iter().find(|known| known.is_same(field));
            let known = known.with_context(|| format!("{stored} lacks {}", field.name))?;
            ensure!(containers(&field.form) == containers(&known.form), "{stored}.{} has another form", field.name);
            self.check_fits(&field.target(&package(new)), &known.target(&package(stored)), seen)?;
        }
        Ok(())
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.header)?;
        self.rows.iter().try_for_each(|row| writeln!(f, "{}", row.join("\t")))
    }
}

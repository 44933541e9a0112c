//! Merges the generated types with the previous `types.txt`: additions get `since=`, and what upstream removed stays
//! with `removed=`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use anyhow::{Context, Result, bail, ensure};

use super::{
    report::{self, Report},
    version::{Version, is_stable},
};

#[derive(Default)]
pub struct TypeTable {
    header: String,
    packages: BTreeMap<String, Package>,
}

#[derive(Default)]
struct Package {
    openapi_prefix: String,
    types: BTreeMap<String, Type>,
}

#[derive(Clone, Default)]
pub struct Type {
    marks: Marks,
    pub fields: Vec<Field>,
}

#[derive(Clone)]
pub struct Field {
    /// `.` for an embedded struct.
    pub name: String,
    number: String,
    pub form: String,
    marks: Marks,
}

#[derive(Clone, Default)]
struct Marks(Vec<String>);

impl Marks {
    fn new(columns: &[&str]) -> Self {
        Self(columns.iter().map(|mark| (*mark).to_owned()).collect())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find_map(|mark| mark.strip_prefix(name)?.strip_prefix('='))
    }

    /// Adds `removed=`, and returns whether it was absent.
    fn set_removed(&mut self, release: &str) -> bool {
        let is_new = self.get("removed").is_none();
        if is_new {
            self.0.push(format!("removed={release}"));
        }
        is_new
    }

    /// Refuses a source that still has what an earlier one lacked.
    fn check_not_removed(&self, name: &str) -> Result<()> {
        let Some(release) = self.get("removed") else { return Ok(()) };
        bail!("the source is older than the tables: it has {name}, which was removed in {release}")
    }
}

impl Field {
    /// Whether both describe the same field of a type. An embedded struct has only its form to tell.
    pub fn is_same(&self, other: &Field) -> bool {
        self.name == other.name && (self.name != "." || self.form == other.form)
    }

    /// The name of the type behind any lists and maps, for a field in `package`.
    pub fn target(&self, package: &str) -> String {
        let element = self.form.rsplit([']', '<']).next().unwrap_or_default().trim_end_matches('>');
        if element.starts_with('.') { format!("{package}{element}") } else { element.to_owned() }
    }

    fn enum_values(&self) -> BTreeSet<&str> {
        self.marks.get("enum").into_iter().flat_map(|values| values.split(',')).collect()
    }

    /// The number, the form and the marks that upstream decides, except for the enum's values.
    fn definition(&self) -> BTreeSet<String> {
        let marks = self.marks.0.iter().filter(|mark| !mark.starts_with("enum=") && !mark.starts_with("since="));
        marks.cloned().chain([format!("number {}", self.number), self.form.clone()]).collect()
    }

    fn report_changes(&self, old: &Field, name: &str, report: &mut Report) {
        if let Some(change) = difference(&old.enum_values(), &self.enum_values()) {
            report.add(report::ENUMS, format!("{name}: {change}"));
        }
        if let Some(change) = difference(&old.definition(), &self.definition()) {
            report.add(report::CHANGED_FIELDS, format!("{name}: {change}"));
        }
    }
}

/// The added and the removed items, as in `+new -old`.
fn difference<T: Ord + fmt::Display>(old: &BTreeSet<T>, new: &BTreeSet<T>) -> Option<String> {
    let added = new.difference(old).map(|item| format!("+{item}"));
    let removed = old.difference(new).map(|item| format!("-{item}"));
    (old != new).then(|| added.chain(removed).collect::<Vec<String>>().join(" "))
}

impl Type {
    fn merge(&mut self, old: &Type, name: &str, release: &str, report: &mut Report) -> Result<()> {
        old.marks.check_not_removed(name)?;
        for field in &mut self.fields {
            let Some(known) = old.fields.iter().find(|known| known.is_same(field)) else {
                field.marks.0.push(format!("since={release}"));
                continue;
            };
            let name = format!("{name}.{}", field.name);
            known.marks.check_not_removed(&name)?;
            field.report_changes(known, &name, report);
            field.marks.0.extend(known.marks.get("since").map(|since| format!("since={since}")));
        }
        for known in &old.fields {
            if self.fields.iter().any(|field| field.is_same(known)) {
                continue;
            }
            let mut kept = known.clone();
            // Clients of the new version neither send the field nor expect it.
            kept.marks.0.retain(|mark| mark != "shown" && mark != "required");
            if kept.marks.set_removed(release) {
                report.add(report::REMOVED, format!("{name}.{}", kept.name));
            }
            self.fields.push(kept);
        }
        Ok(())
    }
}

impl TypeTable {
    pub fn parse(text: &str) -> Result<Self> {
        let mut table = Self::default();
        let mut package_name = "";
        let mut type_name = "";
        for line in text.lines().filter(|line| !line.is_empty()) {
            let columns: Vec<&str> = line.trim_start().split('\t').collect();
            let bad_line = || format!("unexpected line {line:?}");
            match (line.len() - line.trim_start().len(), &columns[..]) {
                _ if line.starts_with('#') => line.clone_into(&mut table.header),
                (0, &[name, prefix]) => {
                    package_name = name;
                    prefix.clone_into(&mut table.packages.entry(name.to_owned()).or_default().openapi_prefix);
                }
                (1, &[name, ref marks @ ..]) => {
                    type_name = name;
                    let package = table.packages.get_mut(package_name).with_context(bad_line)?;
                    package.types.insert(name.to_owned(), Type { marks: Marks::new(marks), fields: Vec::new() });
                }
                (2, &[name, number, form, ref marks @ ..]) => {
                    let package = table.packages.get_mut(package_name).with_context(bad_line)?;
                    let field =
                        Field { name: name.into(), number: number.into(), form: form.into(), marks: Marks::new(marks) };
                    package.types.get_mut(type_name).with_context(bad_line)?.fields.push(field);
                }
                _ => bail!(bad_line()),
            }
        }
        Ok(table)
    }

    /// Looks up a type by a name such as `apps/v1.Deployment`.
    pub fn get(&self, name: &str) -> Option<&Type> {
        let (package, name) = name.rsplit_once('.')?;
        self.packages.get(package)?.types.get(name)
    }

    /// The fields that this version's release added to known types, each after the name of its type.
    pub fn fields_since(&self, version: Version) -> Vec<(String, &str)> {
        let release = version.release();
        let mut found = Vec::new();
        for (package_name, package) in &self.packages {
            for (name, type_) in &package.types {
                let fields = type_.fields.iter().filter(|field| field.marks.get("since") == Some(&release));
                found.extend(fields.map(|field| (format!("{package_name}.{name}"), field.name.as_str())));
            }
        }
        found
    }

    /// Adds the history in `old` to a table that was just generated.
    pub fn merge(&mut self, old: &Self, version: Version, report: &mut Report) -> Result<()> {
        let release = version.release();
        for (package_name, old_package) in &old.packages {
            let package = self.packages.entry(package_name.clone()).or_default();
            let is_gone = package.types.is_empty() && !old_package.types.is_empty();
            let api_version = package_name.rsplit('/').next().unwrap_or_default();
            ensure!(!(is_gone && is_stable(api_version)), "the source is incomplete: it lacks {package_name}");
            if package.openapi_prefix.is_empty() {
                package.openapi_prefix.clone_from(&old_package.openapi_prefix);
            }
            let mut removed = Vec::new();
            for (name, old_type) in &old_package.types {
                if let Some(type_) = package.types.get_mut(name) {
                    type_.merge(old_type, &format!("{package_name}.{name}"), &release, report)?;
                    continue;
                }
                let mut kept = old_type.clone();
                if kept.marks.set_removed(&release) {
                    removed.push(name.as_str());
                }
                package.types.insert(name.clone(), kept);
            }
            if !removed.is_empty() {
                let names = if is_gone { "all types".to_owned() } else { removed.join(", ") };
                report.add(report::REMOVED, format!("{package_name}: {names}"));
            }
        }
        Ok(())
    }
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|mark| write!(f, "\t{mark}"))
    }
}

impl fmt::Display for TypeTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.header)?;
        for (name, package) in &self.packages {
            writeln!(f, "{name}\t{}", package.openapi_prefix)?;
            for (name, type_) in &package.types {
                writeln!(f, " {name}{}", type_.marks)?;
                for field in &type_.fields {
                    writeln!(f, "  {}\t{}\t{}{}", field.name, field.number, field.form, field.marks)?;
                }
            }
        }
        Ok(())
    }
}

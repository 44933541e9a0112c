//! `upstream.txt`: the names and checksums of the watched items, from the last source that had their file.

use std::{collections::BTreeMap, fmt};

use anyhow::{Context, Result, bail};

use super::{
    report::{self, Report},
    version::Version,
    watched::{Items, Part},
};

const HEADER: &str = "# part, upstream's file, version / item, checksum. README.md beside this explains it.";
/// The report names this many absent files of a part.
const ABSENT_FILES_MAX: usize = 3;

/// The files by part and path.
pub struct Checksums(BTreeMap<String, BTreeMap<String, File>>);

struct File {
    version: Version,
    /// By the item's name.
    checksums: BTreeMap<String, String>,
}

impl Checksums {
    pub fn parse(text: &str) -> Result<Self> {
        let mut parts: BTreeMap<String, BTreeMap<String, File>> = BTreeMap::new();
        let mut current = None;
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.trim_start().split('\t').collect::<Vec<&str>>()[..] {
                [part, path, version] => {
                    let file = File { version: version.parse()?, checksums: BTreeMap::new() };
                    current = Some(parts.entry(part.to_owned()).or_default().entry(path.to_owned()).or_insert(file));
                }
                [name, checksum] => {
                    let file = current.as_mut().with_context(|| format!("{name} is not below a file"))?;
                    file.checksums.insert(name.to_owned(), checksum.to_owned());
                }
                _ => bail!("unexpected line {line:?}"),
            }
        }
        Ok(Self(parts))
    }

    /// A file that the source lacks keeps its checksums, so that a later source is still compared with them.
    pub fn merge(&mut self, parts: Vec<Part>, version: Version, report: &mut Report) {
        for part in parts {
            let known = self.0.entry(part.name.to_owned()).or_default();
            let absent: Vec<&str> =
                known.keys().filter(|path| !part.files.contains_key(*path)).map(|path| &**path).collect();
            if !absent.is_empty() || part.files.is_empty() {
                report.add(report::NOT_CHECKED, format!("{}: {}", part.name, abbreviated(&absent)));
            }
            for (path, items) in part.files {
                match known.get(&path) {
                    Some(file) => {
                        file.changes(&items).for_each(|change| report.add(part.topic, format!("{path}: {change}")));
                    }
                    None => report.add(part.topic, format!("{path}: new file")),
                }
                let checksums = items.into_iter().map(|(name, item)| (name, item.checksum)).collect();
                known.insert(path, File { version, checksums });
            }
        }
    }
}

fn abbreviated(paths: &[&str]) -> String {
    match paths.split_at_checked(ABSENT_FILES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ if paths.is_empty() => "all files".to_owned(),
        _ => paths.join(", "),
    }
}

impl File {
    fn changes(&self, items: &Items) -> impl Iterator<Item = String> {
        let since = self.version;
        let present = items.iter().filter_map(move |(name, item)| match self.checksums.get(name) {
            None => Some(format!("new since {since}: {}", item.label)),
            Some(known) if *known != item.checksum => Some(format!("changed since {since}: {}", item.label)),
            Some(_) => None,
        });
        let gone = self.checksums.keys().filter(|name| !items.contains_key(*name));
        present.chain(gone.map(move |name| format!("gone since {since}: {name}")))
    }
}

impl fmt::Display for Checksums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}")?;
        for (part, files) in &self.0 {
            for (path, file) in files {
                writeln!(f, "{part}\t{path}\t{}", file.version)?;
                file.checksums.iter().try_for_each(|(name, checksum)| writeln!(f, " {name}\t{checksum}"))?;
            }
        }
        Ok(())
    }
}

//! `xtask/packaging/notices`: the crates that are compiled into some packages, and each of their licence texts once.

use std::{
    collections::{BTreeSet, HashSet},
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::command;

const LICENCE_PREFIXES: [&str; 4] = ["license", "licence", "copying", "notice"];

pub fn run(packages: &[String]) -> Result<()> {
    ensure!(!packages.is_empty(), "usage: xtask/packaging/notices PACKAGE…");
    let mut tree = Command::new("cargo");
    tree.args(["tree", "--locked", "--edges", "normal", "--prefix", "none", "--format", "{p}: {l}"]);
    let tree = command::output(tree.args(packages.iter().flat_map(|name| ["-p", name])))?;
    // The project's own crates are listed with their paths.
    let is_foreign = |line: &&str| !line.is_empty() && !line.contains(" (/");
    let crates: BTreeSet<&str> = tree.lines().filter(is_foreign).map(|line| line.trim_end_matches(" (*)")).collect();

    let mut metadata = Command::new("cargo");
    metadata.args(["metadata", "--locked", "--format-version", "1", "--filter-platform", "host-tuple"]);
    let metadata: Value = serde_json::from_str(&command::output(&mut metadata)?)?;
    let mut stdout = io::stdout().lock();
    crates.iter().try_for_each(|line| writeln!(stdout, "{line}"))?;
    let mut printed = HashSet::new();
    for line in crates {
        let directory = directory_of(line, &metadata).with_context(|| format!("cargo has no source of {line}"))?;
        // RocksDB and other C libraries are in a directory of their crate.
        for file in licence_files(directory, 1)? {
            let text = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
            if printed.insert(text.clone()) {
                let name = file.strip_prefix(directory.parent().unwrap_or(directory))?;
                writeln!(stdout, "\n==== {}\n", name.display())?;
                stdout.write_all(&text)?;
            }
        }
    }
    Ok(())
}

/// The source of the crate in a line such as `bytes v1.12.0: MIT`.
fn directory_of<'a>(line: &str, metadata: &'a Value) -> Option<&'a Path> {
    let (name, rest) = line.split_once(" v")?;
    let version = rest.split([' ', ':']).next()?;
    let mut packages = metadata["packages"].as_array()?.iter();
    let package = packages.find(|package| package["name"] == name && package["version"] == version)?;
    Path::new(package["manifest_path"].as_str()?).parent()
}

/// Looks into `levels` of subdirectories too.
fn licence_files(directory: &Path, levels: u8) -> Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        let kind = entry.file_type()?;
        if kind.is_dir() && levels > 0 {
            files.extend(licence_files(&entry.path(), levels - 1)?);
        } else if kind.is_file() && LICENCE_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            files.insert(entry.path());
        }
    }
    Ok(files)
}

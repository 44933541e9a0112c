//! `script/long-run simulation planted`: checks that the control plane's simulation finds the bugs of `planted.toml`.
//!
//! It plants all of them in a copy of the source, builds that once, and makes one active for each run.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use toml_edit::{Document, Item, Table};

use crate::command::{self, caller_directory, target_directory};

const USAGE: &str = "Usage: script/long-run simulation planted [--program PROGRAM] [NAME…]

  NAME               a bug of kubernetes/testing/simulation/planted.toml; by default all
  --program PROGRAM  a rudder-simulate in which the bugs are planted already";
/// Names the bug that is active.
const VARIABLE: &str = "RUDDER_PLANTED";

/// `planted.toml` describes the fields.
struct Bug {
    name: String,
    arguments: String,
    complaint: String,
    edits: Vec<Edit>,
}

struct Edit {
    file: PathBuf,
    old: String,
    new: String,
}

pub fn run(arguments: &[String]) -> Result<()> {
    let mut program = None;
    let mut names = Vec::new();
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        match argument.split_once('=').map_or((argument, None), |(flag, value)| (flag, Some(value))) {
            ("--help" | "-h", _) => {
                println!("{USAGE}");
                return Ok(());
            }
            ("--program", value) => program = Some(value.or_else(|| arguments.next()).context(USAGE)?),
            _ => names.push(argument),
        }
    }
    let bugs = bugs(Path::new("."))?;
    let known: Vec<&str> = bugs.iter().map(|bug| bug.name.as_str()).collect();
    for name in &names {
        ensure!(known.contains(name), "there is no bug {name}; the bugs are {}", known.join(", "));
    }
    let program = match program {
        Some(program) => caller_directory().join(program),
        None => build(&bugs)?,
    };
    let mut missed = Vec::new();
    for bug in bugs.iter().filter(|bug| names.is_empty() || names.contains(&bug.name.as_str())) {
        if !is_found(&program, bug)? {
            missed.push(bug.name.as_str());
        }
    }
    ensure!(missed.is_empty(), "not found: {}", missed.join(", "));
    Ok(())
}

fn bugs(root: &Path) -> Result<Vec<Bug>> {
    let path = root.join("kubernetes/testing/simulation/planted.toml");
    let document = Document::parse(read(&path)?).with_context(|| format!("cannot parse {}", path.display()))?;
    let bug = |name: &str, bug: &Item| -> Option<Bug> {
        let text = |table: &Table, key: &str| Some(table.get(key)?.as_str()?.to_owned());
        let edit = |edit: &Table| {
            let file = Path::new("kubernetes").join(text(edit, "file")?);
            Some(Edit { file, old: text(edit, "old")?, new: text(edit, "new")? })
        };
        let bug = bug.as_table()?;
        let edits = bug.get("edits")?.as_array_of_tables()?.iter().map(edit).collect::<Option<_>>()?;
        Some(Bug {
            name: name.to_owned(),
            arguments: text(bug, "arguments")?,
            complaint: text(bug, "complaint")?,
            edits,
        })
    };
    document.iter().map(|(name, item)| bug(name, item).with_context(|| format!("{name} lacks a field"))).collect()
}

/// The edited files with their new contents.
fn plant<'a>(bugs: &'a [Bug], root: &Path) -> Result<BTreeMap<&'a Path, String>> {
    let mut files = BTreeMap::new();
    for Bug { name, edits, .. } in bugs {
        let is_active = format!("::std::env::var({VARIABLE:?}).is_ok_and(|active| active == {name:?})");
        for Edit { file, old, new } in edits {
            let text = files.remove(file.as_path()).map_or_else(|| read(&root.join(file)), Ok)?;
            let count = text.matches(old).count();
            ensure!(count == 1, "{name}: {} has {old:?} {count} times; update planted.toml", file.display());
            files.insert(file.as_path(), text.replace(old, &new.replace("PLANTED", &is_active)));
        }
    }
    Ok(files)
}

fn build(bugs: &[Bug]) -> Result<PathBuf> {
    let planted = plant(bugs, Path::new("."))?;
    // Its own build directory keeps the bugs out of every other program.
    let directory = target_directory()?.join("planted");
    let copy = directory.join("source");
    let target = directory.join("target");
    command::remove_directory(&copy)?;
    let files = command::output(Command::new("git").args(["ls-files", "-z", "-co", "--exclude-standard"]))?;
    for file in files.split('\0').map(Path::new).filter(|file| file.is_file()) {
        let to = copy.join(file);
        fs::create_dir_all(to.parent().unwrap_or(&copy))?;
        let written = match planted.get(file) {
            Some(text) => fs::write(&to, text),
            None => fs::copy(file, &to).map(drop),
        };
        written.with_context(|| format!("cannot write {}", to.display()))?;
    }
    let mut build = Command::new("cargo");
    build.args(["build", "--locked", "-p", "simulation"]);
    command::run(build.current_dir(copy).env("CARGO_TARGET_DIR", &target))?;
    Ok(target.join("debug/rudder-simulate"))
}

fn is_found(program: &Path, bug: &Bug) -> Result<bool> {
    let mut simulate = Command::new(program);
    simulate
        .args(["--scenes", "kubernetes/testing/simulation/scenes", "--fail-fast"])
        .args(bug.arguments.split_whitespace());
    let output = simulate.env(VARIABLE, &bug.name).stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("cannot start {}", program.display()))?;
    let output = String::from_utf8_lossy(&output.stdout);
    let failures = || output.lines().filter(|line| line.starts_with("FAILED"));
    let expected = failures().find(|line| line.contains(&bug.complaint));
    println!("{}: {}", bug.name, if expected.is_some() { "found" } else { "NOT FOUND" });
    if let Some(failure) = expected.or_else(|| failures().next()) {
        println!("  {failure}");
    }
    Ok(expected.is_some())
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_can_be_planted_in_the_current_source() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let bugs = bugs(&root).unwrap();
        let planted = plant(&bugs, &root).unwrap();
        assert!(!bugs.is_empty());
        for Bug { name, .. } in &bugs {
            assert!(planted.values().any(|text| text.contains(&format!("active == \"{name}\""))), "{name}");
        }
    }
}

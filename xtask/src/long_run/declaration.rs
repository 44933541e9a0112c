//! Reads what a long run declares in the comment at the top of its program.
//!
//! ```text
//! #!/usr/bin/env bash
//! # What it tests: script/long-run NAME ARGUMENTS
//! #
//! # Inputs: kubectl helm
//! # Tools: openssl
//! # All: DIR DIR/chart
//! ```
//!
//! Each line `All` has the arguments of one case of `--all`, where `DIR` is the user's directory. The case needs the
//! paths among its arguments, and the `Inputs` (files in `DIR`) and `Tools` (programs on the `PATH`) above its line.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    path::Path,
};

use anyhow::{Context as _, Result, ensure};

#[derive(Debug)]
pub struct Run {
    pub name: String,
    pub purpose: String,
    /// The synopsis of its arguments.
    pub usage: String,
    /// Never empty. The last one has all the `Inputs` and `Tools`.
    pub cases: Vec<Case>,
}

#[derive(Clone, Debug, Default)]
pub struct Case {
    pub arguments: Vec<String>,
    inputs: Vec<String>,
    tools: Vec<String>,
}

/// The runs in `directory`, by name. Every entry must be one.
pub fn read_all(directory: &Path) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))? {
        let entry = entry?;
        let path = entry.path().join("run");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let run = parse(&entry.file_name().to_string_lossy(), &text);
        runs.push(run.with_context(|| format!("{} does not declare a run", path.display()))?);
    }
    runs.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(runs)
}

fn parse(name: &str, text: &str) -> Result<Run> {
    let mut header = text.lines().skip(1).map_while(|line| line.strip_prefix('#')).map(str::trim);
    let command = format!(": script/long-run {name} ");
    let summary = header.next().and_then(|line| line.split_once(&command));
    let (purpose, usage) = summary.with_context(|| format!("its second line must be `# PURPOSE{command}ARGUMENTS`"))?;
    let mut cases = Vec::new();
    let mut needs = Case::default();
    for (key, value) in header.filter_map(|line| line.split_once(':')) {
        let words = value.split_whitespace().map(str::to_owned);
        match key {
            "Inputs" => needs.inputs.extend(words),
            "Tools" => needs.tools.extend(words),
            "All" => cases.push(Case { arguments: words.collect(), ..needs.clone() }),
            _ => {}
        }
    }
    let last = cases.last().context("it has no line `# All:`")?;
    ensure!(last.inputs == needs.inputs && last.tools == needs.tools, "its needs must precede a line `# All:`");
    Ok(Run { name: name.to_owned(), purpose: purpose.to_owned(), usage: usage.to_owned(), cases })
}

impl Case {
    /// Paths relative to the user's directory.
    pub fn inputs(&self) -> impl Iterator<Item = &str> {
        let paths = self.arguments.iter().filter_map(|argument| argument.strip_prefix("DIR/"));
        self.inputs.iter().map(String::as_str).chain(paths)
    }

    pub fn tools(&self) -> impl Iterator<Item = &str> {
        self.tools.iter().map(String::as_str)
    }

    /// What neither `directory` nor `search_path`, the value of `PATH`, provides.
    pub fn missing(&self, directory: &Path, search_path: &OsStr) -> Vec<String> {
        let inputs = self.inputs().filter(|input| !directory.join(input).exists());
        let tools = self.tools().filter(|tool| !env::split_paths(search_path).any(|place| place.join(tool).is_file()));
        inputs.map(|input| format!("DIR/{input}")).chain(tools.map(str::to_owned)).collect()
    }

    pub fn arguments_with(&self, directory: &Path) -> Vec<OsString> {
        let expand = |argument: &String| match argument.strip_prefix("DIR/") {
            Some(path) => directory.join(path).into(),
            None if argument == "DIR" => directory.into(),
            None => argument.into(),
        };
        self.arguments.iter().map(expand).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_needs_its_paths_and_what_is_declared_above_it() {
        let text = "#!/bin/sh\n# Tests: script/long-run a X\n#\n# Inputs: one\n# All: DIR/tree\n# Tools: two\n# All: 7\n\
                    true\n# All: no part of the header\n";
        let cases = parse("a", text).unwrap().cases;
        let missing = cases.iter().map(|case| case.missing(Path::new("/nonexistent"), OsStr::new("/nonexistent")));
        assert_eq!(missing.collect::<Vec<_>>(), [["DIR/one", "DIR/tree"], ["DIR/one", "two"]]);
    }

    #[test]
    fn an_incomplete_declaration_is_refused() {
        let refusal = |header: &str| parse("a", &format!("#!/bin/sh\n{header}")).unwrap_err().to_string();
        assert!(refusal("# Tests: script/long-run b X\n# All:\n").contains("second line"));
        assert!(refusal("# Tests: script/long-run a X\n").contains("no line"));
        assert!(refusal("# Tests: script/long-run a X\n# All:\n# Tools: late\n").contains("must precede"));
    }

    #[test]
    fn a_file_outside_a_run_is_refused() {
        let runs = tempfile::tempdir().unwrap();
        fs::write(runs.path().join("loose"), "#!/bin/sh\n").unwrap();
        assert!(read_all(runs.path()).unwrap_err().to_string().contains("loose"));
    }
}

//! `script/lint`: rustfmt, and a linter for each language. A warning fails, unless `xtask/unlinted` names its file.

use std::{
    collections::HashSet,
    env,
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::{
    command::{self, setup, test_build},
    workspace,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    Shell,
    Python,
    JavaScript,
    Go,
}

pub fn run() -> Result<()> {
    setup(&["--lint"])?;
    let exempt = fs::read_to_string("xtask/unlinted").context("cannot read xtask/unlinted")?;
    let exempt: HashSet<&str> = exempt.lines().collect();
    let format = command::run(Command::new("cargo").args(["fmt", "--all", "--check"]));
    let results = [format, scripts(&exempt), rust(&exempt)];
    let failures: Vec<String> = results.into_iter().filter_map(|result| Some(format!("{:#}", result.err()?))).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn scripts(exempt: &HashSet<&str>) -> Result<()> {
    let listed = command::output(Command::new("git").args(["ls-files", "-z", "-co", "--exclude-standard"]))?;
    let mut files = Vec::new();
    for file in listed.split('\0').filter(|file| !exempt.contains(file) && Path::new(file).is_file()) {
        let mut start = Vec::new();
        let read = File::open(file).and_then(|file| file.take(200).read_to_end(&mut start));
        read.with_context(|| format!("cannot read {file}"))?;
        files.extend(language(file, &String::from_utf8_lossy(&start)).map(|language| (language, file)));
    }
    let installed = PathBuf::from(env::var_os("PINTLE_LINTERS").context("script/env sets PINTLE_LINTERS")?).join("bin");
    let mut failed = Vec::new();
    for (language, file) in files {
        for mut linter in linters(language, file, &installed) {
            if command::run(linter.arg(file).env("DENO_NO_UPDATE_CHECK", "1")).is_err() {
                failed.push(format!("{} on {file}", linter.get_program().display()));
            }
        }
    }
    ensure!(failed.is_empty(), "these failed: {}", failed.join(", "));
    Ok(())
}

/// By the file's extension, or by the interpreter in the first line of its `start`.
fn language(file: &str, start: &str) -> Option<Language> {
    let line = start.lines().next().unwrap_or_default();
    let words = line.strip_prefix("#!").or(line.strip_prefix("# shellcheck shell=")).unwrap_or_default();
    let extension = Path::new(file).extension().and_then(|extension| extension.to_str());
    extension.into_iter().chain(words.split([' ', '/'])).find_map(|word| match word {
        "sh" | "bash" | "dash" => Some(Language::Shell),
        "py" | "python" | "python3" => Some(Language::Python),
        "js" | "mjs" | "cjs" | "node" => Some(Language::JavaScript),
        "go" => Some(Language::Go),
        _ => None,
    })
}

fn linters(language: Language, file: &str, installed: &Path) -> Vec<Command> {
    let linter = |program: &Path, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments);
        command
    };
    let is_test =
        file.split('/').any(|part| part == "tests" || part.starts_with("test_") || part.ends_with("_test.py"));
    match language {
        Language::Shell => vec![linter(Path::new("shellcheck"), &["--external-sources", "--source-path=SCRIPTDIR"])],
        // `go vet` would need the other projects' source, in which the adapters are compiled.
        Language::Go => vec![linter(Path::new("sh"), &["-c", r#"gofmt "$0" | diff "$0" -"#])],
        Language::JavaScript => {
            // The pages run in a browser, and the clients' checks on Node.js.
            let arguments =
                ["lint", "--quiet", "--no-config", "--rules-exclude=no-window,no-window-prefix,no-process-global"];
            vec![linter(&installed.join("deno"), &arguments)]
        }
        Language::Python => {
            // Beside ruff's default rules: likely bugs, and missing type annotations.
            let ruff = linter(&installed.join("ruff"), &["check", "--quiet", "--no-cache", "--extend-select=B,ANN"]);
            // The files that it imports may be exempt.
            let arguments =
                ["--strict", "--follow-imports=silent", "--ignore-missing-imports", "--cache-dir=/dev/null"];
            [ruff].into_iter().chain((!is_test).then(|| linter(&installed.join("mypy"), &arguments))).collect()
        }
    }
}

fn rust(exempt: &HashSet<&str>) -> Result<()> {
    let mut messages = String::new();
    let mut has_compiled = true;
    for targets in workspace::all_code(&workspace::packages(Path::new("."))?) {
        let clippy = test_build("clippy")
            .args(["--workspace", "--keep-going", "--no-deps", "--message-format", "json"])
            .args(targets)
            .args(["--", "--cap-lints", "warn"])
            .stderr(std::io::stderr())
            .output()
            .context("cannot start clippy")?;
        messages += &String::from_utf8_lossy(&clippy.stdout);
        has_compiled &= clippy.status.success();
    }
    let findings = findings(&messages, exempt);
    findings.iter().for_each(|finding| eprintln!("{finding}"));
    ensure!(has_compiled, "clippy has failed");
    ensure!(findings.is_empty(), "clippy has {} warnings", findings.len());
    Ok(())
}

/// The errors, and the warnings outside `exempt`, in cargo's JSON messages. A file that several targets compile has its
/// findings listed once.
fn findings(messages: &str, exempt: &HashSet<&str>) -> Vec<String> {
    let mut findings: Vec<String> = Vec::new();
    for line in messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let message = &line["message"];
        let mut spans = message["spans"].as_array().into_iter().flatten();
        let file = spans.find(|span| span["is_primary"] == true).and_then(|span| span["file_name"].as_str());
        let counts = message["level"] == "error" || file.is_some_and(|file| !exempt.contains(file));
        if let Some(text) = message["rendered"].as_str()
            && counts
            && !findings.iter().any(|finding| finding == text)
        {
            findings.push(text.to_owned());
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_script_is_known_by_its_name_or_its_first_line() {
        assert_eq!(language("script/new", "#!/usr/bin/env bash\n"), Some(Language::Shell));
        assert_eq!(language("script/library", "# shellcheck shell=bash\r\n"), Some(Language::Shell));
        assert_eq!(language("testbed/new", "#!/usr/bin/python3 -u\n"), Some(Language::Python));
        assert_eq!(language("page/new.js", ""), Some(Language::JavaScript));
        assert_eq!(language("main.rs", "#![allow(unused)]\n"), None);
    }

    #[test]
    fn python_tests_are_linted_but_not_type_checked() {
        let count = |file: &str| linters(Language::Python, file, Path::new("bin")).len();
        assert_eq!([count("testbed/new.py"), count("a/tests/new.py"), count("test_new.py")], [2, 1, 1]);
    }

    #[test]
    fn only_warnings_of_exempt_files_are_dropped() {
        let message = |level: &str, file: &str| -> String {
            let spans = json!([{"is_primary": false, "file_name": "new.rs"}, {"is_primary": true, "file_name": file}]);
            json!({"message": {"level": level, "spans": spans, "rendered": format!("{level} {file}")}}).to_string()
        };
        let messages = [
            message("warning", "old.rs"),
            message("warning", "new.rs"),
            message("warning", "new.rs"),
            message("error", "old.rs"),
            json!({"reason": "build-finished"}).to_string(),
        ];
        assert_eq!(findings(&messages.join("\n"), &HashSet::from(["old.rs"])), ["warning new.rs", "error old.rs"]);
    }
}

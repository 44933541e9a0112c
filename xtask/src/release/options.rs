//! The command line of `script/release`.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// In the order in which they run: the quick ones first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Dependencies,
    Features,
    MinimumRust,
    Package,
    Distributions,
    Upgrade,
    Conformance,
    Suites,
    Installation,
    Arm64,
    Record,
}

const STEPS: [(Step, &str, &str); 11] = [
    (Step::Dependencies, "dependencies", "cargo deny: advisories, licences and sources"),
    (Step::Features, "features", "Rudder and its tests compile without the embedded store"),
    (Step::MinimumRust, "minimum-rust", "everything compiles with the Rust version that Cargo.toml declares"),
    (Step::Package, "package", "builds the programs and packages for x86-64 and arm64, which the next steps test"),
    (Step::Distributions, "distributions", "all kinds of package in a container, and the programs on glibc 2.28"),
    (Step::Upgrade, "upgrade", "a rolling upgrade from the last release"),
    (Step::Conformance, "conformance", "Kubernetes' conformance specs; needs --programs and --source"),
    (Step::Suites, "suites", "the other projects' test suites that --programs has"),
    (Step::Installation, "installation", "the Debian package on an emulated machine; needs --programs"),
    (Step::Arm64, "arm64", "the arm64 programs on an emulated machine"),
    (Step::Record, "record", "only if named: the last release writes the data that script/test opens"),
];

impl Step {
    pub fn name(self) -> &'static str {
        STEPS.iter().find(|(step, ..)| *step == self).expect("every step has a row").1
    }
}

pub fn help() -> String {
    let steps: Vec<String> = STEPS.iter().map(|(_, name, purpose)| format!("  {name:<19}{purpose}\n")).collect();
    format!(
        "Usage: script/release [OPTION…] [STEP…]\n\nSteps, by default all:\n{}\nOptions:
  --programs DIR     upstream's programs, as for script/long-run conformance, and a directory for each suite
  --source DIR       a tree of Kubernetes, likewise
  --previous RUDDER  the last release's program; by default it is built from the commit in xtask/last-release
  --optimized        packages the profile-guided build for x86-64
  --plain            packages the plain release build, which is the default\n",
        steps.concat()
    )
}

#[derive(Debug, Default)]
pub struct Options {
    pub steps: Vec<Step>,
    pub programs: Option<PathBuf>,
    pub source: Option<PathBuf>,
    pub previous: Option<PathBuf>,
    pub is_optimized: bool,
}

impl Options {
    /// Relative paths are below `caller`.
    pub fn parse(arguments: &[String], caller: &Path) -> Result<Self> {
        let mut options = Self::default();
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            let mut path =
                || arguments.next().map(|path| caller.join(path)).with_context(|| format!("{argument} needs a path"));
            match argument.as_str() {
                "--programs" => options.programs = Some(path()?),
                "--source" => options.source = Some(path()?),
                "--previous" => options.previous = Some(path()?),
                "--optimized" => options.is_optimized = true,
                "--plain" => options.is_optimized = false,
                _ => {
                    let row = STEPS.iter().find(|(_, name, _)| name == argument);
                    options.steps.push(row.with_context(|| format!("{argument} is no step or option; see --help"))?.0);
                }
            }
        }
        if options.steps.is_empty() {
            options.steps = STEPS.iter().map(|(step, ..)| *step).filter(|step| *step != Step::Record).collect();
        }
        options.steps.sort();
        options.steps.dedup();
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        Options::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>(), Path::new("/caller"))
    }

    #[test]
    fn the_packages_are_built_before_they_are_tested() {
        let options = parse("upgrade --previous old/rudder package --source /k8s upgrade").unwrap();
        assert_eq!(options.steps, [Step::Package, Step::Upgrade]);
        assert_eq!((options.previous, options.source), (Some("/caller/old/rudder".into()), Some("/k8s".into())));
    }

    #[test]
    fn by_default_everything_is_checked_and_nothing_recorded() {
        let steps = parse("--plain").unwrap().steps;
        assert!(steps.len() == STEPS.len() - 1 && !steps.contains(&Step::Record), "{steps:?}");
    }

    #[test]
    fn a_misspelt_step_or_a_missing_path_is_refused() {
        assert_eq!(parse("feature").unwrap_err().to_string(), "feature is no step or option; see --help");
        assert_eq!(parse("--source").unwrap_err().to_string(), "--source needs a path");
    }
}

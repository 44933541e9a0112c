//! `script/release`: builds the packages once, and runs the checks that are too slow for `script/test`.

mod last_release;
mod options;

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context as _, Result, bail, ensure};

use self::{
    last_release::LastRelease,
    options::{Options, Step},
};
use crate::{
    command::{self, setup, target_directory, test_build},
    long_run, suites, workspace,
};

/// What `script/long-run conformance` needs in the directory of `--programs`.
const CONFORMANCE_PROGRAMS: [&str; 7] = ["e2e.test", "ginkgo", "kubectl", "agnhost", "nnp", "sample-apiserver", "etcd"];
/// The only default feature in the workspace.
const STORE_FEATURE: &str = "embedded-store";

pub fn run(arguments: &[String]) -> Result<()> {
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        print!("{}", options::help());
        return Ok(());
    }
    let caller = command::caller_directory();
    let release =
        Release { options: Options::parse(arguments, &caller)?, directory: target_directory()?.join("release-check") };
    // A run takes hours, so everything that is missing is named before the first step.
    let missing: Vec<String> = (release.options.steps.iter())
        .filter_map(|step| Some(format!("{}: {:#}", step.name(), release.check_prerequisites(*step).err()?)))
        .collect();
    ensure!(missing.is_empty(), "nothing was run, because prerequisites are missing:\n{}", missing.join("\n"));

    let mut failed = Vec::new();
    for step in &release.options.steps {
        println!("==== {}", step.name());
        let began = Instant::now();
        let result = release.run(*step);
        let minutes = began.elapsed().as_secs() / 60;
        match result {
            Ok(()) => println!("==== {} passed in {minutes} min", step.name()),
            Err(error) => {
                println!("==== {} FAILED after {minutes} min: {error:#}", step.name());
                failed.push(step.name());
            }
        }
    }
    ensure!(failed.is_empty(), "these steps failed: {}", failed.join(", "));
    Ok(())
}

struct Release {
    options: Options,
    /// Holds the packages, and the builds that no other script uses.
    directory: PathBuf,
}

impl Release {
    fn check_prerequisites(&self, step: Step) -> Result<()> {
        // All steps after the packages are built.
        if step > Step::Package {
            ensure!(fs::metadata("/proc/self")?.uid() == 0, "this step needs root");
        }
        match step {
            Step::Dependencies | Step::Features | Step::MinimumRust => return Ok(()),
            Step::Package => {
                let changes = command::output(Command::new("git").args(["status", "--porcelain"]))?;
                ensure!(changes.is_empty(), "the programs would name a commit that lacks the uncommitted changes");
                ensure!(std::env::consts::ARCH == "x86_64", "a release is built on x86-64");
                // Without the compilers, `script/package` would build for this machine's glibc.
                ["aarch64", "x86_64"].iter().try_for_each(|architecture| setup(&["--portable", architecture]))?;
                if self.options.is_optimized {
                    command::run(Command::new("xtask/packaging/optimize").arg("--check"))
                        .context("leave out --optimized")?;
                }
                return Ok(());
            }
            Step::Record => return self.check_previous(),
            Step::Distributions | Step::Arm64 => {}
            Step::Upgrade => self.check_previous()?,
            Step::Conformance => {
                CONFORMANCE_PROGRAMS.iter().try_for_each(|name| self.upstream_program(name).map(drop))?;
                self.kubernetes_source()?;
            }
            Step::Suites => drop(suites::selected_suites(&suites::Options::new(self.upstream_programs()?)?)?),
            Step::Installation => drop(self.upstream_program("kubectl")?),
        }
        if !self.options.steps.contains(&Step::Package) {
            self.rudder()?;
        }
        Ok(())
    }

    fn run(&self, step: Step) -> Result<()> {
        match step {
            Step::Dependencies => {
                setup(&["--release", "cargo-deny"])?;
                command::run(Command::new("cargo").args(["deny", "--locked", "check"]))
            }
            Step::Features => self.check_without_store(),
            Step::MinimumRust => self.check_with_minimum_rust(),
            Step::Package => {
                // No later step may take the programs of an earlier run for those of this one.
                command::remove_directory(&self.packages())?;
                let kind = if self.options.is_optimized { "--optimized" } else { "--plain" };
                command::run(Command::new("script/package").arg(kind).arg(self.packages()))?;
                command::run(Command::new("script/package").args(["--arch", "arm64"]).arg(self.packages()))
            }
            Step::Distributions => {
                self.rudder()?;
                command::run(long_run::program("packages").arg(self.packages()))
            }
            Step::Upgrade => {
                let next = self.rudder()?;
                self.scenario("upgrade::", ("RUDDER_TEST_NEXT", &next))
            }
            Step::Conformance => {
                let mut conformance = long_run::program("conformance");
                conformance.env("RUDDER", self.rudder()?).arg(self.upstream_programs()?).arg(self.kubernetes_source()?);
                command::run(&mut conformance)
            }
            Step::Suites => {
                let mut options = suites::Options::new(self.upstream_programs()?)?;
                options.rudder = Some(self.rudder()?);
                options.pintle = Some(self.packages().join("pintle"));
                suites::run(&options)
            }
            Step::Installation => command::run(
                long_run::program("install").arg(self.debian_package()?).arg(self.upstream_program("kubectl")?),
            ),
            Step::Arm64 => {
                self.rudder()?;
                command::run(long_run::program("arm64").arg(self.packages().join("arm64")).arg(self.packages()))
            }
            Step::Record => self.scenario("releases::", ("RUDDER_TEST_RECORD", Path::new(&last_release::name()?))),
        }
    }

    /// Only the packages that have the feature, because any other that needs the store would turn it on for all.
    fn check_without_store(&self) -> Result<()> {
        let mut packages = workspace::packages(Path::new("."))?;
        packages.retain(|package| package["features"][STORE_FEATURE].is_array());
        ensure!(!packages.is_empty(), "no package has the feature {STORE_FEATURE}");
        workspace::all_code(&packages).iter().try_for_each(|targets| {
            let mut check = Command::new("script/build");
            check.args(["check", "--locked", "--keep-going", "--no-default-features"]).args(targets);
            check.args(packages.iter().flat_map(|package| ["-p", workspace::name(package)]));
            command::run(check.env("CARGO_TARGET_DIR", self.directory.join("features")))
        })
    }

    fn check_with_minimum_rust(&self) -> Result<()> {
        setup(&["--release", "minimum-rust"])?;
        workspace::all_code(&workspace::packages(Path::new("."))?).iter().try_for_each(|targets| {
            let mut check = Command::new("script/build");
            check.arg(concat!("+", env!("CARGO_PKG_RUST_VERSION")));
            check.args(["check", "--locked", "--keep-going", "--workspace"]).args(targets);
            command::run(check.env("CARGO_TARGET_DIR", self.directory.join("minimum-rust")))
        })
    }

    /// Runs the scenario of `kubernetes/rudder/tests/servers` that `filter` selects, with the last release's program.
    fn scenario(&self, filter: &str, (variable, value): (&str, &Path)) -> Result<()> {
        setup(&["--test"])?;
        let previous = match &self.options.previous {
            Some(program) => program.clone(),
            None => LastRelease::find(&self.directory)?.build_rudder()?,
        };
        let test = || {
            let mut test = test_build("test");
            test.args(["-p", "rudder", "--test", "servers", "--", filter]);
            test
        };
        // A filter that selects nothing would pass.
        ensure!(command::output(test().arg("--list"))?.contains(filter), "no scenario matches {filter}");
        command::run(test().env("RUDDER_TEST_PREVIOUS", previous).env(variable, value))
    }

    fn check_previous(&self) -> Result<()> {
        let Some(program) = &self.options.previous else { return LastRelease::find(&self.directory).map(drop) };
        let version = command::output(Command::new(program).arg("--version")).context("--previous")?;
        let name = last_release::name()?;
        ensure!(
            last_release::is_version_of(&version, &name),
            "--previous: {} is `{}`, and not the last release, {name}",
            program.display(),
            version.trim()
        );
        Ok(())
    }

    fn packages(&self) -> PathBuf {
        self.directory.join("package")
    }

    /// The program that the step `package` has built of the current commit.
    fn rudder(&self) -> Result<PathBuf> {
        let program = self.packages().join("rudder");
        ensure!(program.is_file(), "{} is missing: run `script/release package`", program.display());
        let commit = std::env::var("PINTLE_COMMIT").context("the source is not a git repository")?;
        let version = command::output(Command::new(&program).arg("--version"))?;
        ensure!(
            version.contains(&commit),
            "{} is `{}`, and not of the commit {commit}: run `script/release package`",
            program.display(),
            version.trim()
        );
        Ok(program)
    }

    fn debian_package(&self) -> Result<PathBuf> {
        self.rudder()?;
        for entry in fs::read_dir(self.packages())? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if name.starts_with("rudder_") && name.ends_with("_amd64.deb") {
                return Ok(path);
            }
        }
        bail!("{} has no rudder_*_amd64.deb: run `script/release package`", self.packages().display())
    }

    fn upstream_programs(&self) -> Result<&Path> {
        self.options.programs.as_deref().context("give --programs, a directory with upstream's programs")
    }

    fn upstream_program(&self, name: &str) -> Result<PathBuf> {
        let program = self.upstream_programs()?.join(name);
        ensure!(program.is_file(), "--programs: {} is missing", program.display());
        Ok(program)
    }

    fn kubernetes_source(&self) -> Result<&Path> {
        let source = self.options.source.as_deref().context("give --source, a tree of Kubernetes")?;
        ensure!(source.join("test/images").is_dir(), "--source: {} has no test/images", source.display());
        Ok(source)
    }
}

//! The source and the program of the release whose commit `xtask/last-release` names.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};

use crate::command;

const FILE: &str = "xtask/last-release";

pub struct LastRelease {
    commit: String,
    directory: PathBuf,
}

fn commit(root: &Path) -> Result<String> {
    let commit = fs::read_to_string(root.join(FILE)).with_context(|| format!("cannot read {FILE}"))?.trim().to_owned();
    let is_commit = commit.len() == 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    ensure!(is_commit, "{FILE} must hold a whole commit id, and holds {commit:?}");
    Ok(commit)
}

/// The commit as the programs abbreviate it.
pub fn name() -> Result<String> {
    Ok(commit(Path::new("."))?[..8].to_owned())
}

/// Whether `version` is what `rudder --version` prints in the release `name`. Until 0.2.0 it printed no commit.
pub fn is_version_of(version: &str, name: &str) -> bool {
    version.contains(&format!("+{name}")) || name == "d3538a11" && version.starts_with("rudder 0.1.0 ")
}

impl LastRelease {
    /// Its source and builds will be kept in a directory below `parent`.
    pub fn find(parent: &Path) -> Result<Self> {
        let commit = commit(Path::new("."))?;
        let mut exists = Command::new("git");
        exists.args(["cat-file", "-e", &commit]).stderr(Stdio::null());
        command::run(&mut exists)
            .with_context(|| format!("this clone lacks the last release, {commit}: run `git fetch --unshallow`"))?;
        Ok(Self { commit, directory: parent.join(name()?) })
    }

    /// The root of its source, which is extracted at the first use.
    fn source(&self) -> Result<PathBuf> {
        let source = self.directory.join("source");
        if !source.exists() {
            let archive = self.directory.join("source.tar");
            let partial = self.directory.join("source.partial");
            command::remove_directory(&partial)?;
            fs::create_dir_all(&partial).with_context(|| format!("cannot create {}", partial.display()))?;
            command::run(Command::new("git").args(["archive", &self.commit, "-o"]).arg(&archive))?;
            command::run(Command::new("tar").arg("-C").arg(&partial).arg("-xf").arg(&archive))?;
            fs::remove_file(archive)?;
            fs::rename(partial, &source)?;
        }
        Ok(source)
    }

    /// In the current build directory, cargo would mistake one tree's crates for the other's if their versions are equal.
    fn target(&self) -> PathBuf {
        self.directory.join("target")
    }

    pub fn build_rudder(&self) -> Result<PathBuf> {
        let mut build = Command::new(self.source()?.join("script/build"));
        build.args(["build", "--release", "--locked", "-p", "rudder"]);
        command::run(build.env("CARGO_TARGET_DIR", self.target()).env("PINTLE_COMMIT", name()?))?;
        Ok(self.target().join("release/rudder"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_of_another_commit_is_not_the_release() {
        let old = "rudder 0.1.0 (Kubernetes v1.36.2)";
        let new = "rudder 0.2.0+12345678 (Kubernetes v1.36.2)";
        assert!(is_version_of(old, "d3538a11") && is_version_of(new, "12345678"));
        assert!(!is_version_of(new, "d3538a11") && !is_version_of(old, "12345678"));
    }

    #[test]
    fn the_last_release_has_recorded_its_data() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let name = &commit(&root).unwrap()[..8];
        let archive = root.join(format!("kubernetes/rudder/tests/servers/releases/{name}.tar.gz"));
        assert!(archive.is_file(), "{} is missing: run `script/release record`", archive.display());
    }
}

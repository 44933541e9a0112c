//! Tests the settings that `portable` in `script/env` gives the builds of packages.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use crate::command;

/// The build directory for `architecture`. This machine's compiler stands in for the portable one.
fn build_directory(cache: &Path, architecture: &str) -> PathBuf {
    let compiler = cache.join("pintle/gcc").join(architecture);
    fs::create_dir_all(compiler.join("bin")).unwrap();
    fs::write(compiler.join("installed"), "").unwrap();
    for tool in ["gcc", "g++"] {
        let program = compiler.join(format!("bin/{architecture}-conda-linux-gnu-{tool}"));
        symlink("/usr/bin/g++", program).unwrap();
    }
    let mut shell = Command::new("bash");
    shell.args(["-c", r#". ../script/env; portable "$0"; printf %s "$CARGO_TARGET_DIR""#, architecture]);
    shell.current_dir(env!("CARGO_MANIFEST_DIR")).env("XDG_CACHE_HOME", cache).env_remove("CARGO_TARGET_DIR");
    command::output(&mut shell).unwrap().into()
}

#[test]
fn the_architectures_do_not_share_a_build_directory() {
    let cache = tempfile::tempdir().unwrap();
    let [x86, arm] = ["x86_64", "aarch64"].map(|architecture| build_directory(cache.path(), architecture));
    assert_ne!(x86, arm);
    // The workflow `release` caches this directory.
    let cached = cache.path().join("pintle/target/portable");
    assert!(x86.starts_with(&cached) && arm.starts_with(&cached), "{x86:?} and {arm:?}");
}

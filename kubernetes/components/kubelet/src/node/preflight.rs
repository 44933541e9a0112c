//! Checks at startup that the machine meets the kubelet's settings.

#![allow(clippy::disallowed_methods, reason = "runs when the kubelet starts")]

use std::{fs, path::Path};

use tracing::warn;

use crate::{Error, Options};

/// Upstream sets these unless `protectKernelDefaults` forbids it. This kubelet never changes them.
const SYSCTLS: [(&str, &str); 6] = [
    ("vm.overcommit_memory", "1"),
    ("vm.panic_on_oom", "0"),
    ("kernel.panic", "10"),
    ("kernel.panic_on_oops", "1"),
    ("kernel.keys.root_maxkeys", "1000000"),
    ("kernel.keys.root_maxbytes", "25000000"),
];

/// `root` is the directory that contains `proc` and `sys`.
pub fn check(options: &Options, root: &Path) -> Result<(), Error> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    // The first line is a heading.
    if options.fail_swap_on && read("proc/swaps").lines().count() > 1 {
        return Err(Error::Preflight("swap is on: turn it off, or set failSwapOn (--fail-swap-on) to false".into()));
    }
    if options.fail_cgroup_v1 && !root.join("sys/fs/cgroup/cgroup.controllers").exists() {
        return Err(Error::Preflight("this machine has cgroup v1, and failCgroupV1 (--fail-cgroupv1) is set".into()));
    }
    let wrong =
        SYSCTLS.iter().filter(|(name, value)| read(&format!("proc/sys/{}", name.replace('.', "/"))).trim() != *value);
    let wrong: Vec<String> = wrong.map(|(name, value)| format!("{name}={value}")).collect();
    if options.protect_kernel_defaults && !wrong.is_empty() {
        return Err(Error::Preflight(format!("protectKernelDefaults needs the sysctls {}", wrong.join(", "))));
    }
    Ok(())
}

/// Makes the OOM killer choose pods before this process. Containers do not inherit it: each gets a score of its own.
pub fn adjust_oom_score(options: &Options) {
    if let Err(error) = fs::write("/proc/self/oom_score_adj", options.oom_score_adj.to_string()) {
        warn!(%error, score = options.oom_score_adj, "oomScoreAdj is not applied");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_their_setting() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            fs::write(root.path().join(path), text).unwrap();
        };
        let strict =
            Options { fail_swap_on: true, fail_cgroup_v1: true, protect_kernel_defaults: true, ..Options::default() };
        let error = || check(&strict, root.path()).unwrap_err().to_string();
        write("proc/swaps", "Filename Type\n/swap file\n");
        check(&Options::default(), root.path()).unwrap();
        assert!(error().contains("--fail-swap-on"));
        write("proc/swaps", "Filename Type\n");
        assert!(error().contains("failCgroupV1"));
        write("sys/fs/cgroup/cgroup.controllers", "");
        assert!(error().contains("kernel.panic=10"));
        for (name, value) in SYSCTLS {
            write(&format!("proc/sys/{}", name.replace('.', "/")), &format!("{value}\n"));
        }
        check(&strict, root.path()).unwrap();
    }
}

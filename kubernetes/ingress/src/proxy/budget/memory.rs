//! The memory that the proxy may use if no setting says so.

use std::{fs, path::Path};

/// For a machine whose size cannot be read.
const FALLBACK: u64 = 512 << 20;

/// Returns half of the machine's memory, or the lowest limit of the process's cgroups.
pub fn available() -> u64 {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let machine = total(&read("/proc/meminfo")).map_or(FALLBACK, |total| total / 2);
    cgroup_limit(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup")).map_or(machine, |limit| limit.min(machine))
}

fn total(meminfo: &str) -> Option<u64> {
    let kibibytes = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
    kibibytes.trim().parse::<u64>().ok()?.checked_mul(1024)
}

fn cgroup_limit(root: &Path, memberships: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (root, file, path) = match line.split_once(':')?.1.split_once(":/")? {
            ("", path) => (root.to_owned(), "memory.max", path),
            ("memory", path) => (root.join("memory"), "memory.limit_in_bytes", path),
            _ => return None,
        };
        let read = |cgroup: &Path| fs::read_to_string(root.join(cgroup).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(path).ancestors().filter_map(read).min()
    };
    memberships.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        for (cgroup, limit) in [("a", "300\n"), ("a/b", "max\n"), ("a/b/c", "500\n"), ("d", "max\n")] {
            fs::create_dir_all(root.path().join(cgroup)).unwrap();
            fs::write(root.path().join(cgroup).join("memory.max"), limit).unwrap();
        }
        assert_eq!(cgroup_limit(root.path(), "3:cpu:/d\n0::/a/b/c\n"), Some(300));
        assert_eq!(cgroup_limit(root.path(), "0::/d\n"), None);
        assert_eq!(total("MemTotal:       2 kB\nMemFree: 1 kB\n"), Some(2048));
    }
}

//! Measures the memory of this process, from files that the kernel serves without I/O.

use std::{fs::read_to_string, path::Path};

/// In bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// Without mapped files, which the kernel can drop.
    pub used: u64,
    pub machine: u64,
    /// The machine's memory, or the lowest limit of the process's cgroup and its ancestors.
    pub limit: u64,
}

impl Memory {
    /// `root` is the directory that has `proc` and `sys`.
    pub fn read(root: &Path) -> Option<Memory> {
        let read = |path: &str| read_to_string(root.join(path)).ok();
        let status = read("proc/self/status")?;
        let used = field(&status, "RssAnon:")? + field(&status, "VmSwap:").unwrap_or(0);
        let machine = field(&read("proc/meminfo")?, "MemTotal:")?;
        let cgroups = read("proc/self/cgroup").unwrap_or_default();
        let limits = cgroups.lines().filter_map(|line| cgroup_limit(&root.join("sys/fs/cgroup"), line));
        Some(Memory { used, machine, limit: limits.fold(machine, u64::min) })
    }

    pub fn percent(self) -> u64 {
        self.used * 100 / self.limit.max(1)
    }
}

/// The bytes of a line such as `MemTotal: 1024 kB`.
fn field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// The limit in the hierarchy that a line of `/proc/self/cgroup` names.
fn cgroup_limit(mounts: &Path, line: &str) -> Option<u64> {
    let (controllers, cgroup) = line.split_once(':')?.1.split_once(":/")?;
    let file = match controllers {
        "" => "memory.max",
        "memory" => "memory.limit_in_bytes",
        _ => return None,
    };
    let files = Path::new(cgroup).ancestors().map(|cgroup| mounts.join(controllers).join(cgroup).join(file));
    files.filter_map(|path| read_to_string(path).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_limit_is_the_lowest_of_the_machine_and_the_cgroups() {
        let root = tempfile::tempdir().unwrap();
        let limit_after = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            Memory::read(root.path()).inspect(|memory| assert_eq!(memory.used, 3072)).map(|memory| memory.limit)
        };
        assert_eq!(limit_after("proc/self/status", "VmRSS:\t 9 kB\nRssAnon:\t 2 kB\nVmSwap:\t 1 kB\n"), None);
        assert_eq!(limit_after("proc/meminfo", "MemTotal:   8 kB\n"), Some(8192));
        assert_eq!(limit_after("proc/self/cgroup", "3:cpu:/a\n2:memory:/old\n0::/a/b\n"), Some(8192));
        assert_eq!(limit_after("sys/fs/cgroup/a/b/memory.max", "max\n"), Some(8192));
        assert_eq!(limit_after("sys/fs/cgroup/a/memory.max", "7000\n"), Some(7000));
        assert_eq!(limit_after("sys/fs/cgroup/memory/old/memory.limit_in_bytes", "9223372036854771712\n"), Some(7000));
        assert_eq!(limit_after("sys/fs/cgroup/memory/memory.limit_in_bytes", "6000\n"), Some(6000));

        let own = Memory::read(Path::new("/")).unwrap();
        assert!(0 < own.used && own.used < own.limit, "{own:?}");
    }
}

//! Reads a cgroup's counters, in v1 and v2.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use super::Cgroups;

/// The usage of a cgroup's processes. A counter that the machine lacks is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The CPU time since the cgroup was created, in nanoseconds.
    pub cpu: u64,
    pub memory: u64,
    /// The memory usage without inactive file pages, which the kernel can drop at once.
    pub working_set: u64,
    pub rss: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
    /// Zero if there is no limit.
    pub memory_limit: u64,
    pub processes: u64,
    pub threads: u64,
    /// The number of processes that the OOM killer has killed.
    pub oom_kills: u64,
    pub swap: u64,
}

/// cgroup v1 reports the absence of a limit as a value above this.
const UNLIMITED: u64 = 1 << 62;

impl Cgroups {
    pub fn usage(&self, path: &str) -> io::Result<Usage> {
        let directory = |controller: &str| {
            if self.unified { self.root.join(path) } else { self.root.join(controller).join(path) }
        };
        let cpu = directory("cpuacct");
        let memory = directory("memory");
        let pids = directory("pids");
        if !memory.exists() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let stat = read(&memory.join("memory.stat")).unwrap_or_default();
        let counted = |name: &str| field(&stat, name);
        let processes = processes(&memory);
        let threads = number(&pids.join("pids.current"));
        let oom_kills = if self.unified { "memory.events" } else { "memory.oom_control" };
        let oom_kills = field(&read(&memory.join(oom_kills)).unwrap_or_default(), "oom_kill");
        if self.unified {
            let used = number(&memory.join("memory.current"));
            let cpu = read(&cpu.join("cpu.stat")).unwrap_or_default();
            return Ok(Usage {
                cpu: field(&cpu, "usage_usec").saturating_mul(1000),
                memory: used,
                working_set: used.saturating_sub(counted("inactive_file")),
                rss: counted("anon"),
                page_faults: counted("pgfault"),
                major_page_faults: counted("pgmajfault"),
                memory_limit: number(&memory.join("memory.max")),
                swap: number(&memory.join("memory.swap.current")),
                processes,
                threads,
                oom_kills,
            });
        }
        let used = number(&memory.join("memory.usage_in_bytes"));
        Ok(Usage {
            cpu: number(&cpu.join("cpuacct.usage")),
            memory: used,
            working_set: used.saturating_sub(counted("total_inactive_file")),
            rss: counted("total_rss"),
            page_faults: counted("total_pgfault"),
            major_page_faults: counted("total_pgmajfault"),
            memory_limit: Some(number(&memory.join("memory.limit_in_bytes")))
                .filter(|limit| *limit < UNLIMITED)
                .unwrap_or(0),
            swap: counted("total_swap"),
            processes,
            threads,
            oom_kills,
        })
    }

    /// The path of the cgroup of all pods.
    pub(crate) fn pods_path(&self) -> String {
        self.path(&[])
    }

    /// The working set of all pods together. It reads only two files, so it can be polled.
    pub(crate) fn pods_working_set(&self) -> u64 {
        let (directory, used, inactive) = if self.unified {
            (self.root.join(self.path(&[])), "memory.current", "inactive_file")
        } else {
            (self.root.join("memory").join(self.path(&[])), "memory.usage_in_bytes", "total_inactive_file")
        };
        // Without the statistics, the whole page cache would count and pods would be evicted for it.
        let Ok(stat) = read(&directory.join("memory.stat")) else { return 0 };
        // The kernel frees its dentry and inode caches at the limit. Only cgroup v2 reports them.
        let reclaimable = field(&stat, inactive).saturating_add(field(&stat, "slab_reclaimable"));
        number(&directory.join(used)).saturating_sub(reclaimable)
    }

    /// The path of the cgroup that the runtime has created for a container below its pod's.
    pub fn container_path(&self, pod: &str, id: &str) -> Option<String> {
        let tree = if self.unified { self.root.clone() } else { self.root.join("memory") };
        let names =
            [id.to_owned(), format!("cri-containerd-{id}.scope"), format!("crio-{id}"), format!("crio-{id}.scope")];
        names.into_iter().map(|name| format!("{pod}/{name}")).find(|path| tree.join(path).exists())
    }

    /// The first result that `inspect` has for a process in this cgroup or below it.
    pub(crate) fn find_in_processes<T>(&self, path: &str, inspect: fn(u32) -> Option<T>) -> Option<T> {
        let directory = if self.unified { self.root.join(path) } else { self.root.join("memory").join(path) };
        find_below(&directory, inspect)
    }
}

/// With systemd, crun keeps a container's processes one level below its scope.
fn find_below<T>(cgroup: &Path, inspect: fn(u32) -> Option<T>) -> Option<T> {
    let pids = read(&cgroup.join("cgroup.procs")).unwrap_or_default();
    let own = pids.lines().find_map(|pid| inspect(pid.parse().ok()?));
    own.or_else(|| children(cgroup).find_map(|child| find_below(&child, inspect)))
}

/// Counts the processes of the cgroup and its descendants.
fn processes(directory: &Path) -> u64 {
    let own = read(&directory.join("cgroup.procs")).unwrap_or_default().lines().count() as u64;
    own + children(directory).map(|path| processes(&path)).sum::<u64>()
}

/// The child cgroups. The type comes from the directory entry: a `stat` of each of a cgroup's dozens of files would
/// make the kernel create an inode for it.
pub(super) fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path())
}

/// Reads a cgroup's file. It reports no size, so `fs::read_to_string` would begin with reads of 32 bytes.
fn read(path: &Path) -> io::Result<String> {
    let mut text = String::with_capacity(4096);
    File::open(path)?.take(u64::MAX).read_to_string(&mut text)?;
    Ok(text)
}

/// Reads a number. It is zero for `max` and for a missing file.
fn number(path: &Path) -> u64 {
    read(path).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

pub(super) fn field(text: &str, name: &str) -> u64 {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_passes_over_processes_without_a_result() {
        let inspect: fn(u32) -> Option<u32> = |pid| (pid > 8).then_some(pid);
        let pod = tempfile::tempdir().unwrap();
        let add = |cgroup: &str, processes: &str| {
            fs::create_dir_all(pod.path().join(cgroup)).unwrap();
            fs::write(pod.path().join(cgroup).join("cgroup.procs"), processes).unwrap();
        };
        add("crio-conmon-a.scope", "7\n");
        add("crio-a.scope", "");
        assert_eq!(find_below(pod.path(), inspect), None);
        add("crio-a.scope/container", "8\n9\n");
        assert_eq!(find_below(pod.path(), inspect), Some(9));
    }
}

//! A cgroup's limits, throttling, memory details and block I/O, in v1 and v2. Only `/metrics/cadvisor` reads them.

use std::{collections::BTreeMap, fs};

use super::{Cgroups, usage::field};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttling {
    /// The enforcement periods in which the cgroup ran.
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_nanoseconds: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockIo {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// A field is `None` if the cgroup has no such limit, or the kernel no such counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Details {
    pub shares: Option<u64>,
    pub quota_microseconds: Option<u64>,
    pub period_microseconds: Option<u64>,
    pub user_nanoseconds: u64,
    pub system_nanoseconds: u64,
    pub memory_peak: Option<u64>,
    pub memory_limit_hits: u64,
    pub mapped_file_bytes: u64,
    pub threads_max: Option<u64>,
}

impl Cgroups {
    pub fn details(&self, path: &str) -> Details {
        let word = |controller, file, index| {
            self.read(controller, path, file).split_whitespace().nth(index)?.parse::<u64>().ok()
        };
        if self.unified {
            let stat = self.read("", path, "cpu.stat");
            return Details {
                shares: word("", "cpu.weight", 0).map(|weight| 2 + weight.saturating_sub(1) * 262_142 / 9999),
                quota_microseconds: word("", "cpu.max", 0),
                period_microseconds: word("", "cpu.max", 1),
                user_nanoseconds: field(&stat, "user_usec").saturating_mul(1000),
                system_nanoseconds: field(&stat, "system_usec").saturating_mul(1000),
                memory_peak: word("", "memory.peak", 0),
                memory_limit_hits: field(&self.read("", path, "memory.events"), "max"),
                mapped_file_bytes: field(&self.read("", path, "memory.stat"), "file_mapped"),
                threads_max: word("", "pids.max", 0),
            };
        }
        // It counts hundredths of a second.
        let stat = self.read("cpuacct", path, "cpuacct.stat");
        Details {
            shares: word("cpu", "cpu.shares", 0),
            quota_microseconds: word("cpu", "cpu.cfs_quota_us", 0),
            period_microseconds: word("cpu", "cpu.cfs_period_us", 0),
            user_nanoseconds: field(&stat, "user").saturating_mul(10_000_000),
            system_nanoseconds: field(&stat, "system").saturating_mul(10_000_000),
            memory_peak: word("memory", "memory.max_usage_in_bytes", 0),
            memory_limit_hits: word("memory", "memory.failcnt", 0).unwrap_or(0),
            mapped_file_bytes: field(&self.read("memory", path, "memory.stat"), "total_mapped_file"),
            threads_max: word("pids", "pids.max", 0),
        }
    }

    /// Returns `None` if the cgroup has never run under a CPU limit.
    pub(crate) fn throttling(&self, path: &str) -> Option<Throttling> {
        let stat = self.read("cpu", path, "cpu.stat");
        let throttled_nanoseconds = if self.unified {
            field(&stat, "throttled_usec").saturating_mul(1000)
        } else {
            field(&stat, "throttled_time")
        };
        let periods = field(&stat, "nr_periods");
        (periods > 0).then(|| Throttling {
            periods,
            throttled_periods: field(&stat, "nr_throttled"),
            throttled_nanoseconds,
        })
    }

    /// The I/O of the cgroup and its descendants, by the device's `major:minor`.
    pub(crate) fn block_io(&self, path: &str) -> BTreeMap<String, BlockIo> {
        let mut devices = BTreeMap::<String, BlockIo>::new();
        let mut add = |device: &str, key: &str, value: &str| {
            let counter: fn(&mut BlockIo) -> &mut u64 = match key {
                "rios" => |io| &mut io.reads,
                "wios" => |io| &mut io.writes,
                "rbytes" => |io| &mut io.read_bytes,
                "wbytes" => |io| &mut io.written_bytes,
                _ => return,
            };
            *counter(devices.entry(device.to_owned()).or_default()) = value.parse().unwrap_or(0);
        };
        if self.unified {
            // `8:0 rbytes=1 wbytes=2 rios=3 wios=4`. The line of a device without I/O may run into the next one.
            let stat = self.read("", path, "io.stat");
            let mut device = "";
            for word in stat.split_whitespace() {
                match word.split_once('=') {
                    Some((key, value)) => add(device, key, value),
                    None => device = word,
                }
            }
            return devices;
        }
        for (file, read, write) in [("io_serviced", "rios", "wios"), ("io_service_bytes", "rbytes", "wbytes")] {
            for line in self.read("blkio", path, &format!("blkio.throttle.{file}_recursive")).lines() {
                match line.split(' ').collect::<Vec<_>>()[..] {
                    [device, "Read", value] => add(device, read, value),
                    [device, "Write", value] => add(device, write, value),
                    _ => {}
                }
            }
        }
        devices
    }

    /// A missing file reads as empty. `controller` matters only in v1.
    fn read(&self, controller: &str, path: &str, file: &str) -> String {
        let hierarchy = if self.unified { self.root.clone() } else { self.root.join(controller) };
        fs::read_to_string(hierarchy.join(path.trim_start_matches('/')).join(file)).unwrap_or_default()
    }
}

/// The path in `/dev` of the block device `major:minor`.
pub fn device_path(number: &str) -> Option<String> {
    let link = fs::read_link(format!("/sys/dev/block/{number}")).ok()?;
    Some(format!("/dev/{}", link.file_name()?.to_str()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_give_the_same_counters() {
        let v1 = [
            ("cpu/pod/cpu.shares", "998\n"),
            ("cpu/pod/cpu.cfs_quota_us", "500\n"),
            ("cpu/pod/cpu.cfs_period_us", "1000\n"),
            ("cpu/other/cpu.cfs_quota_us", "-1\n"),
            ("cpuacct/pod/cpuacct.stat", "user 2\nsystem 1\n"),
            ("memory/pod/memory.max_usage_in_bytes", "9\n"),
            ("memory/pod/memory.failcnt", "5\n"),
            ("memory/pod/memory.stat", "mapped_file 1\ntotal_mapped_file 6\n"),
            ("pids/pod/pids.max", "7\n"),
            ("cpu/pod/cpu.stat", "nr_periods 10\nnr_throttled 4\nthrottled_time 7000\n"),
            ("blkio/pod/blkio.throttle.io_serviced_recursive", "8:0 Read 3\n8:0 Write 4\n8:0 Total 7\nTotal 7\n"),
            ("blkio/pod/blkio.throttle.io_service_bytes_recursive", "8:0 Read 1\n8:0 Write 2\n8:0 Sync 3\nTotal 3\n"),
        ];
        let v2 = [
            ("pod/cpu.weight", "39\n"),
            ("pod/cpu.max", "500 1000\n"),
            ("other/cpu.max", "max 1000\n"),
            ("pod/memory.peak", "9\n"),
            ("pod/memory.events", "high 1\nmax 5\n"),
            ("pod/memory.stat", "file 8\nfile_mapped 6\n"),
            ("pod/pids.max", "7\n"),
            ("pod/cpu.stat", "user_usec 20000\nsystem_usec 10000\nnr_periods 10\nnr_throttled 4\nthrottled_usec 7\n"),
            ("pod/io.stat", "7:1 8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=5 dios=6\n"),
        ];
        for (unified, files) in [(false, &v1[..]), (true, &v2[..])] {
            let root = tempfile::tempdir().unwrap();
            for (file, text) in files {
                let path = root.path().join(file);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            let cgroups = Cgroups { root: root.path().into(), unified, ..Cgroups::new(false) };
            let throttling = Throttling { periods: 10, throttled_periods: 4, throttled_nanoseconds: 7000 };
            assert_eq!([cgroups.throttling("/pod"), cgroups.throttling("/other")], [Some(throttling), None]);
            let details = Details {
                shares: Some(998),
                quota_microseconds: Some(500),
                period_microseconds: Some(1000),
                user_nanoseconds: 20_000_000,
                system_nanoseconds: 10_000_000,
                memory_peak: Some(9),
                memory_limit_hits: 5,
                mapped_file_bytes: 6,
                threads_max: Some(7),
            };
            assert_eq!((cgroups.details("/pod"), cgroups.details("/other").quota_microseconds), (details, None));
            let io = BlockIo { reads: 3, writes: 4, read_bytes: 1, written_bytes: 2 };
            assert_eq!(cgroups.block_io("/pod"), BTreeMap::from([("8:0".to_owned(), io)]));
        }
    }
}

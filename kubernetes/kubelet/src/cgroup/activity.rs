//! A cgroup's CPU throttling and block I/O, in v1 and v2. Only `/metrics/cadvisor` reads them.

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

impl Cgroups {
    /// Returns `None` if the cgroup has never run under a CPU limit.
    pub fn throttling(&self, path: &str) -> Option<Throttling> {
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
    pub fn block_io(&self, path: &str) -> BTreeMap<String, BlockIo> {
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
            let (stat, mut device) = (self.read("", path, "io.stat"), "");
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
            ("cpu/pod/cpu.stat", "nr_periods 10\nnr_throttled 4\nthrottled_time 7000\n"),
            ("blkio/pod/blkio.throttle.io_serviced_recursive", "8:0 Read 3\n8:0 Write 4\n8:0 Total 7\nTotal 7\n"),
            ("blkio/pod/blkio.throttle.io_service_bytes_recursive", "8:0 Read 1\n8:0 Write 2\n8:0 Sync 3\nTotal 3\n"),
        ];
        let v2 = [
            ("pod/cpu.stat", "usage_usec 1\nnr_periods 10\nnr_throttled 4\nthrottled_usec 7\n"),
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
            let io = BlockIo { reads: 3, writes: 4, read_bytes: 1, written_bytes: 2 };
            assert_eq!(cgroups.block_io("/pod"), BTreeMap::from([("8:0".to_owned(), io)]));
        }
    }
}

//! Servers as child processes: start, readiness, CPU time, memory, disk, stop.
//!
//! Pintle and etcd get the same flags. Only processes started here are ever signalled.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use launch::{Process, local_url};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::wire;

const STOP_WITHIN: Duration = Duration::from_secs(60);
/// Room for every workload here; etcd's own default would stop the loading of a million keys.
const QUOTA: &str = "--quota-backend-bytes=68719476736";

/// The flags of one member.
#[derive(Debug, Clone)]
struct Flags {
    name: String,
    data_dir: PathBuf,
    client_port: u16,
    peer_port: u16,
    initial_cluster: String,
}

impl Flags {
    fn client_authority(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    fn command(&self, binary: &Path) -> Command {
        let mut command =
            launch::member(binary, &self.data_dir, &local_url(self.client_port), &local_url(self.peer_port));
        command.args(["--name", &self.name, "--initial-cluster", &self.initial_cluster, QUOTA]);
        command
    }
}

/// One member, or several that form a cluster, on a fresh directory.
pub struct Cluster {
    binary: PathBuf,
    flags: Vec<Flags>,
    nodes: Vec<Process>,
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts `size` members on ports from `base_port` on, with their data below `parent`, and waits until all are
    /// ready.
    pub async fn start(binary: &Path, size: u16, base_port: u16, parent: &Path) -> anyhow::Result<Cluster> {
        fs::create_dir_all(parent)?;
        let dir = tempfile::Builder::new().prefix("pintle-bench-").tempdir_in(parent)?;
        let peer_port = |index: u16| base_port + 2 * index + 1;
        let initial_cluster: Vec<String> =
            (0..size).map(|i| format!("m{i}=http://127.0.0.1:{}", peer_port(i))).collect();
        let flags = (0..size)
            .map(|i| Flags {
                name: format!("m{i}"),
                data_dir: dir.path().join(format!("m{i}")),
                client_port: base_port + 2 * i,
                peer_port: peer_port(i),
                initial_cluster: initial_cluster.join(","),
            })
            .collect();
        let mut cluster = Cluster { binary: binary.to_path_buf(), dir, flags, nodes: Vec::new() };
        cluster.launch(Duration::from_secs(60)).await?;
        Ok(cluster)
    }

    /// Starts the members on the data they have. Returns how long it took until all were ready.
    pub async fn launch(&mut self, within: Duration) -> anyhow::Result<Duration> {
        anyhow::ensure!(self.nodes.is_empty(), "the cluster is running");
        for flags in &self.flags {
            // Another server on the port would answer in our child's place and be measured for it.
            if TcpStream::connect(("127.0.0.1", flags.client_port)).await.is_ok() {
                bail!("port {} is in use", flags.client_port);
            }
        }
        let begin = Instant::now();
        for flags in &self.flags {
            self.nodes.push(
                Process::spawn(flags.command(&self.binary), None)
                    .with_context(|| format!("start {}", self.binary.display()))?,
            );
        }
        for node in &self.nodes {
            let is_ready = timeout(within, node.ready()).await == Ok(true);
            anyhow::ensure!(is_ready, "a member has ended, or is not ready after {within:?}:\n{}", node.log_tail());
        }
        Ok(begin.elapsed())
    }

    /// SIGTERM, and the time until all have ended. An exit code other than 0 is an error.
    pub async fn stop(&mut self) -> anyhow::Result<Duration> {
        let begin = Instant::now();
        for node in &self.nodes {
            node.signal(libc::SIGTERM)?;
        }
        for mut node in self.nodes.drain(..) {
            timeout(STOP_WITHIN, node.ended())
                .await
                .with_context(|| format!("a member did not end within {STOP_WITHIN:?}"))?;
            let status = node.wait()?;
            // etcd ends by the signal itself once it has shut down; Pintle exits with 0.
            let by_signal = std::os::unix::process::ExitStatusExt::signal(&status) == Some(libc::SIGTERM);
            anyhow::ensure!(status.success() || by_signal, "a member ended: {status}\n{}", node.log_tail());
        }
        Ok(begin.elapsed())
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.flags.iter().map(|flags| local_url(flags.client_port)).collect()
    }

    /// The endpoints with the leader's first. A single client asks the first one, and a follower has a longer way: left to
    /// the election, one side would be measured on it and the other not.
    pub async fn leader_first(&self) -> anyhow::Result<Vec<String>> {
        let mut endpoints = self.endpoints();
        for (at, flags) in self.flags.iter().enumerate() {
            let metrics = timeout(Duration::from_secs(5), http_get(&flags.client_authority(), "/metrics")).await??;
            if metrics.lines().any(|line| line == "etcd_server_is_leader 1") {
                endpoints.swap(0, at);
                return Ok(endpoints);
            }
        }
        bail!("no member leads")
    }

    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    pub fn disk_bytes(&self) -> io::Result<u64> {
        self.flags.iter().map(|flags| disk_bytes(&flags.data_dir)).sum()
    }

    /// What the first member answers at `/version`.
    pub async fn version(&self) -> anyhow::Result<String> {
        Ok(timeout(Duration::from_secs(5), http_get(&self.flags[0].client_authority(), "/version"))
            .await??
            .trim()
            .to_string())
    }

    /// The flags of the first member, for a report: places and ports are of no interest there.
    pub fn flags_shown(&self) -> String {
        QUOTA.to_owned()
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// The body of a GET over HTTP/1.1.
async fn http_get(authority: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(authority).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let body = answer.split_once("\r\n\r\n").map(|(_, body)| body.to_string());
    body.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "no HTTP answer"))
}

/// How often the servers have synced their logs since they started, if all of them say so.
pub async fn fsyncs(endpoints: &[String]) -> Option<f64> {
    let mut sum = 0.0;
    for url in endpoints {
        let answer = timeout(Duration::from_secs(5), http_get(wire::authority(url).ok()?, "/metrics")).await;
        let metrics = answer.ok()?.ok()?;
        let count = metrics.lines().find_map(|line| line.strip_prefix("etcd_disk_wal_fsync_duration_seconds_count"))?;
        sum += count.trim().parse::<f64>().ok()?;
    }
    Some(sum)
}

/// Bytes that the processes made the kernel write to disks, summed (proc(5), `write_bytes`).
pub fn written_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    let mut sum = 0;
    for pid in pids {
        let text = fs::read_to_string(format!("/proc/{pid}/io")).with_context(|| format!("/proc/{pid}/io"))?;
        let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        let bytes: Option<u64> = bytes.and_then(|bytes| bytes.trim().parse().ok());
        sum += bytes.with_context(|| format!("write_bytes in /proc/{pid}/io"))?;
    }
    Ok(sum)
}

/// User and system time of the processes, summed. `/proc` has it only in ticks of 10 ms, which small loads do not reach.
pub fn cpu_time(pids: &[u32]) -> anyhow::Result<Duration> {
    let of = |pid: &u32| {
        let mut clock = 0;
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: both pointers are valid for the calls.
        let is_read = unsafe {
            libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) == 0
                && libc::clock_gettime(clock, &raw mut time) == 0
        };
        anyhow::ensure!(is_read, "process {pid} has no CPU clock");
        Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
    };
    pids.iter().map(of).sum()
}

pub fn own_cpu_time() -> Duration {
    // SAFETY: rusage is plain data for which all zeroes is a value, and getrusage writes only into it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &mut usage);
        usage
    };
    let duration = |time: libc::timeval| {
        Duration::from_micros(time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_usec.unsigned_abs())
    };
    duration(usage.ru_utime) + duration(usage.ru_stime)
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    pub rss_bytes: u64,
    /// Without pages of mapped files, which the kernel can take back at any time.
    pub anon_bytes: u64,
}

/// Resident memory of the processes, summed.
pub fn memory(pids: &[u32]) -> anyhow::Result<Memory> {
    let mut sum = Memory::default();
    for pid in pids {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).with_context(|| format!("process {pid}"))?;
        let memory = parse_memory(&status).with_context(|| format!("/proc/{pid}/status"))?;
        sum.rss_bytes += memory.rss_bytes;
        sum.anon_bytes += memory.anon_bytes;
    }
    Ok(sum)
}

/// The most resident memory that each process has had, summed.
pub fn peak_memory(pids: &[u32]) -> anyhow::Result<u64> {
    let peak = |pid: &u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).with_context(|| format!("process {pid}"))?;
        status_bytes(&status, "VmHWM").with_context(|| format!("/proc/{pid}/status"))
    };
    pids.iter().map(peak).sum()
}

fn parse_memory(status: &str) -> Option<Memory> {
    Some(Memory { rss_bytes: status_bytes(status, "VmRSS")?, anon_bytes: status_bytes(status, "RssAnon")? })
}

fn status_bytes(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.strip_prefix(':')?.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// What a directory takes on disk, as `du` counts it: blocks, not lengths (files may be preallocated or sparse).
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    let metadata = fs::symlink_metadata(path)?;
    let mut bytes = metadata.blocks() * 512;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            bytes += disk_bytes(&entry?.path())?;
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes() {
        let status = "Name:\tx\nVmRSS:\t  2048 kB\nRssAnon:\t    1024 kB\n";
        assert_eq!(parse_memory(status), Some(Memory { rss_bytes: 2 << 20, anon_bytes: 1 << 20 }));
        assert_eq!(parse_memory("Name:\tx\n"), None);
    }

    #[test]
    fn own_processes_can_be_measured() {
        let pid = std::process::id();
        assert!(memory(&[pid]).unwrap().rss_bytes > 0);
        assert!(cpu_time(&[pid]).unwrap() > Duration::ZERO);
        assert!(cpu_time(&[pid, 1 << 23]).is_err(), "no process has an id above 2^22");
        written_bytes(&[pid]).unwrap();
    }

    #[test]
    fn a_directory_takes_what_its_files_take() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("sub")).unwrap();
        let empty = disk_bytes(dir.path()).unwrap();
        fs::write(dir.path().join("sub/file"), vec![1; 100_000]).unwrap();
        std::fs::File::open(dir.path().join("sub/file")).unwrap().sync_all().unwrap();
        assert!(disk_bytes(dir.path()).unwrap() >= empty + 100_000);
    }
}

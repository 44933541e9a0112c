//! Compares a first backup, later ones and a restore with restic's, on large files and on small ones.
//!
//! `cargo run --release -p restic --example bench-restic -- --directory /var/tmp`
//!
//! Both use a repository in a local directory and sync its files. Each step is a process, whose CPU time includes its
//! workers. Its peak memory is that of the largest process; the last column adds the peaks of the step and its worker.
//!
//! A backup runs as on a node: it has the master key, compares the volume after its first pass, and captures it if it
//! has changed. restic has no capture, and derives the key from the password in every step. The row "password" shows
//! what that costs each side. A server pays it once for a repository.

#[path = "../tests/backups/directory.rs"]
mod directory;

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use rand::{Rng, RngCore, SeedableRng, rngs::StdRng};
use rudder_restic::{OnDamage, Repository, Worker};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PASSWORD: &str = "benchmark";
const MIB: usize = 1 << 20;
/// The file that changes. It is the last in a walk, so a comparison finds it late.
const BUSY_FILE: &str = "volume/log";

#[derive(Parser)]
struct Options {
    /// Where to work. It needs four times the data's size.
    #[arg(long, default_value = "/var/tmp")]
    directory: PathBuf,
    /// The size of the large files together.
    #[arg(long, default_value_t = 5120)]
    mib: usize,
    /// The numbers of small files, of up to 8 KiB. Each number is a run of its own.
    #[arg(long, value_delimiter = ',', default_values_t = [50_000, 200_000])]
    files: Vec<usize>,
    /// Of the files' sizes and contents.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    #[arg(long, hide = true)]
    step: Option<Step>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Step {
    Init,
    Unlock,
    Backup,
    /// A file changes again after the first pass, so there is a second.
    BusyBackup,
    Restore,
}

fn main() -> Result<()> {
    if Worker::is_this_process() {
        rudder_restic::worker_main();
    }
    let options = Options::parse();
    if let Some(step) = options.step {
        return tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(run(step, &options.directory));
    }
    Command::new("restic").arg("version").status().context("cannot run restic")?;
    let titles = ["this: s, CPU s, MiB", "restic: s, CPU s, MiB", "ratio: time, CPU, memory"];
    println!("{:36}{}{:>12}", "", titles.map(|title| format!("{title:>26}")).concat(), "both: MiB");
    let random = || StdRng::seed_from_u64(options.seed);
    if options.mib > 0 {
        let generate = |volume: &Path| large_files(volume, options.mib, random());
        compare(&options.directory, &format!("{} MiB", options.mib), generate)?;
    }
    for &count in options.files.iter().filter(|&&count| count > 0) {
        compare(&options.directory, &format!("{count} files"), |volume| small_files(volume, count, random()))?;
    }
    Ok(())
}

/// Half of each 512 bytes is random, so it compresses to about a half.
fn content(random: &mut StdRng, length: usize) -> Vec<u8> {
    let mut content = vec![b' '; length];
    content.chunks_mut(256).step_by(2).for_each(|part| random.fill_bytes(part));
    content
}

fn large_files(volume: &Path, mib: usize, mut random: StdRng) -> Result<()> {
    for number in 0..mib {
        let mut file = File::options().create(true).append(true).open(volume.join((number * 5 / mib).to_string()))?;
        file.write_all(&content(&mut random, MIB))?;
    }
    Ok(())
}

fn small_files(volume: &Path, count: usize, mut random: StdRng) -> Result<()> {
    for number in 0..count {
        let directory = volume.join(format!("{}/{}", number / 10_000, number / 100));
        if number % 100 == 0 {
            fs::create_dir_all(&directory)?;
        }
        let length = random.random_range(0..8192);
        fs::write(directory.join(format!("{number}.dat")), content(&mut random, length))?;
    }
    Ok(())
}

fn change_one_file(work: &Path) -> io::Result<()> {
    File::options().create(true).append(true).open(work.join(BUSY_FILE))?.write_all(b"another line\n")
}

fn compare(parent: &Path, name: &str, generate: impl Fn(&Path) -> Result<()>) -> Result<()> {
    let work = tempfile::tempdir_in(parent)?;
    let work = work.path();
    fs::create_dir(work.join("volume"))?;
    generate(&work.join("volume"))?;
    change_one_file(work)?;
    // A backup does not trust the timestamps of files that are younger than this, and no event marks their age.
    std::thread::sleep(Duration::from_secs(2));
    let ours =
        |step: &str| measure(Command::new(std::env::current_exe()?).args(["--step", step, "--directory"]).arg(work));
    let restic = |arguments: &[&str]| {
        let mut restic = Command::new("restic");
        restic.current_dir(work).env("RESTIC_PASSWORD", PASSWORD).args(["-q", "-r", "restic", "--cache-dir", "cache"]);
        measure(restic.args(arguments))
    };
    ours("init")?;
    restic(&["init"])?;
    let report = |step: &str, ours: Usage, restic: Usage| {
        let time = ours.seconds / restic.seconds;
        let cpu = ours.cpu_seconds / restic.cpu_seconds;
        let memory = ours.peak_mib as f64 / restic.peak_mib as f64;
        let title = format!("{name}, {step}");
        println!("{title:36}{ours}{restic}{time:12.2}{cpu:7.2}{memory:7.2}{:>12}", ours.output.trim());
    };
    report("password", ours("unlock")?, restic(&["cat", "config"])?);
    report("first backup", ours("backup")?, restic(&["backup", "volume"])?);
    report("unchanged backup", ours("backup")?, restic(&["backup", "volume"])?);
    change_one_file(work)?;
    report("one file changed", ours("busy-backup")?, restic(&["backup", "volume"])?);
    let restored = ours("restore")?;
    ensure!(Command::new("diff").current_dir(work).args(["-rq", "volume", "restored"]).status()?.success());
    report("restore", restored, restic(&["restore", "latest", "--target", "restored by restic"])?);
    Ok(())
}

async fn run(step: Step, work: &Path) -> Result<()> {
    let worker = Worker::new(std::env::current_exe()?, &[]);
    let storage = Arc::new(directory::Directory { path: work.join("repository"), syncs: true });
    let open = || {
        let key = serde_json::from_slice(&fs::read(work.join("master key"))?)?;
        anyhow::Ok(Repository::new(&worker, storage.clone(), key))
    };
    match step {
        Step::Init => {
            let (_, key) = rudder_restic::create(&worker, storage.clone(), PASSWORD).await?;
            fs::write(work.join("master key"), serde_json::to_vec(&key)?)?;
        }
        Step::Unlock => drop(rudder_restic::unlock(&worker, storage.clone(), PASSWORD).await?),
        Step::Backup | Step::BusyBackup => {
            let mut backup = open()?.begin_backup(&work.join("volume"), work, &[]).await?;
            if matches!(step, Step::BusyBackup) {
                change_one_file(work)?;
            }
            if !backup.is_unchanged().await? {
                backup.capture(Duration::from_secs(3600)).await?;
            }
            backup.finish(Vec::new()).await?;
        }
        Step::Restore => {
            let repository = open()?;
            let snapshot = repository.snapshots().await?.pop().context("there is no snapshot")?;
            fs::create_dir(work.join("restored"))?;
            repository.restore(snapshot.id, &work.join("restored"), OnDamage::Fail).await?;
        }
    }
    // A worker's usage is added to this process's once it has been waited for.
    while rustix::process::wait(rustix::process::WaitOptions::empty()).is_ok() {}
    println!("{}", (peak_kib(libc::RUSAGE_SELF)? + peak_kib(libc::RUSAGE_CHILDREN)?) >> 10);
    Ok(())
}

fn peak_kib(who: i32) -> Result<i64> {
    // SAFETY: zeros are a valid `rusage`.
    let mut usage = unsafe { std::mem::zeroed::<libc::rusage>() };
    // SAFETY: the pointer is valid for the call.
    ensure!(unsafe { libc::getrusage(who, &mut usage) } == 0, "getrusage failed");
    Ok(usage.ru_maxrss)
}

struct Usage {
    seconds: f64,
    cpu_seconds: f64,
    /// Of the largest process.
    peak_mib: i64,
    output: String,
}

impl std::fmt::Display for Usage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:12.2}{:8.2}{:6}", self.seconds, self.cpu_seconds, self.peak_mib)
    }
}

fn measure(command: &mut Command) -> Result<Usage> {
    // The last step's dirty pages would slow this one.
    rustix::fs::sync();
    let start = Instant::now();
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let pid = child.id() as i32;
    let output = io::read_to_string(child.stdout.take().context("the step has no output")?)?;
    let mut status = 0;
    // SAFETY: zeros are a valid `rusage`.
    let mut usage = unsafe { std::mem::zeroed::<libc::rusage>() };
    // SAFETY: both pointers are valid for the call.
    ensure!(unsafe { libc::wait4(pid, &mut status, 0, &mut usage) } == pid && status == 0, "{command:?} failed");
    let cpu_seconds =
        [usage.ru_utime, usage.ru_stime].iter().map(|time| time.tv_sec as f64 + time.tv_usec as f64 / 1e6).sum();
    Ok(Usage { seconds: start.elapsed().as_secs_f64(), cpu_seconds, peak_mib: usage.ru_maxrss >> 10, output })
}

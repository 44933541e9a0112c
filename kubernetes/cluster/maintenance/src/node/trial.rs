//! Runs a new program before it is installed.
//!
//! The new program is mounted over the installed one, and the service is restarted. Only when it is healthy is its
//! package installed. So going back takes an unmount, and needs neither the old package nor the cluster. A power cut
//! ends the mount too.
//!
//! The old program watches over this, as a systemd unit of its own that is restarted until the journal has an outcome.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use cluster_config::{
    data_dir::DataDir,
    unit::{PROGRAM, UNIT},
};
use host::files;
use node_agent::node::readiness::{SERVER_STATUS, WORKER_STATUS};
use rustix::{
    io::Errno,
    mount::{UnmountFlags, mount_bind, unmount},
};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep, timeout};

use super::{installer, journal::Journal, program::run};
use crate::{package::Package, report::Stage};

/// The first argument of the trial's process. The second is the data directory.
pub const COMMAND: &str = "upgrade-trial";
const TRIAL_UNIT: &str = "rudder-upgrade.service";
/// Both are beside the installed program, where they may be executed and get its SELinux type.
const NEW: &str = "/usr/bin/.rudder-new";
const OLD: &str = "/usr/bin/.rudder-old";
/// How long a program must stay up after its node is Ready.
const PROBATION: Duration = Duration::from_secs(15);
/// systemctl cannot wait for a change of a unit's status text.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// What an installer may take besides the service's start.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Nothing announces that a full disk has room again.
const WRITE_BACKOFF: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// Unpacks and checks the new program, without a change to what runs.
pub(super) async fn prepare(package: &Package, file: &Path, version: &str) -> anyhow::Result<Stage> {
    let owned = (package.clone(), file.to_owned());
    let unpack = move || {
        installer::unpack(&owned.0, &owned.1, Path::new(NEW))?;
        let new = checksum(NEW)?;
        anyhow::Ok(new == checksum(PROGRAM)? && new == checksum("/proc/self/exe")?)
    };
    if tokio::task::spawn_blocking(unpack).await?? && installer::is_complete(package.format).await {
        return Ok(Stage::Done);
    }
    // The installer unpacks the package once more, and the archive's script twice.
    let needed = fs::metadata(NEW)?.len() * 5 / 2;
    let disk = rustix::fs::statvfs(PROGRAM)?;
    let free = disk.f_bavail * disk.f_frsize;
    ensure!(free >= needed, "/usr has {} MiB free, and needs {}", free >> 20, needed >> 20);
    let printed = ask(&["version"]).await.context("the new program does not run here")?;
    let found = printed.split([' ', '+']).nth(1).unwrap_or_default();
    ensure!(found == version, "the package is named {version}, and has {}", printed.trim());
    let refusal = "that release has no `rudder upgrade`: install it by hand, as in the guide Undo an upgrade";
    ask(&["upgrade", "--help"]).await.map_err(|_| anyhow!(refusal))?;
    installer::check(package.format, file).await?;
    Ok(Stage::Prepared)
}

async fn ask(arguments: &[&str]) -> anyhow::Result<String> {
    timeout(CHECK_TIMEOUT, run(NEW, arguments)).await.context("no answer")?
}

fn checksum(path: &str) -> io::Result<impl PartialEq> {
    let mut file = io::BufReader::with_capacity(1 << 20, File::open(path)?);
    let mut hash = Sha256::new();
    loop {
        let chunk = io::BufRead::fill_buf(&mut file)?;
        let length = chunk.len();
        if length == 0 {
            return Ok(hash.finalize());
        }
        hash.update(chunk);
        io::BufRead::consume(&mut file, length);
    }
}

pub(super) fn remove_new() -> anyhow::Result<()> {
    Ok(files::remove(Path::new(NEW))?)
}

pub(super) fn remove_programs() -> anyhow::Result<()> {
    Ok([NEW, OLD].into_iter().try_for_each(|path| files::remove(Path::new(path)))?)
}

/// Starts the trial's process, unless it runs.
pub(super) async fn ensure_running(data_dir: &DataDir) -> anyhow::Result<()> {
    if Service::read(TRIAL_UNIT).await?.get("ActiveState") != "inactive" {
        return Ok(());
    }
    // The process may have ended since the caller has read the journal.
    if !Journal::read(data_dir)?.is_some_and(|journal| journal.is_under_way()) {
        return Ok(());
    }
    if !Path::new(OLD).try_exists()? {
        fs::hard_link(PROGRAM, OLD).context(OLD)?;
    }
    let data_dir = data_dir.path().to_string_lossy();
    let properties = ["Restart=on-failure", "RestartSec=5", "StartLimitIntervalSec=0", "OOMScoreAdjust=-999"];
    let mut arguments = vec!["--unit", TRIAL_UNIT, "--description=Rudder's upgrade", "--collect"];
    arguments.extend(properties.into_iter().flat_map(|property| ["--property", property]));
    arguments.extend([OLD, COMMAND, &data_dir]);
    run("systemd-run", &arguments).await.map(drop)
}

/// The trial's process. It goes on from the journal's stage, and fails only if it has to be repeated.
pub async fn supervise(data_dir: &DataDir) -> anyhow::Result<()> {
    let Some(mut journal) = Journal::read(data_dir)?.filter(Journal::is_under_way) else { return Ok(()) };
    let _lock = installer::lock().await?;
    let limit = Duration::from_secs(journal.timeout_seconds);
    let tried = match journal.outcome.stage {
        Stage::Ordered => try_program(&mut journal, data_dir, limit).await,
        // The new program may have been the cause.
        Stage::Trying => Err(anyhow!("the trial of the new program was interrupted, as by a restart of the machine")),
        _ => Ok(()),
    };
    let reached = match tried {
        Ok(()) => install(&journal.package(data_dir), &journal, limit).await.map(|()| Stage::Done),
        Err(error) => {
            tracing::error!("going back to the installed program: {error:#}");
            Err(match go_back(limit).await? {
                Ok(()) => anyhow!("{error:#}. The machine is back on the former program"),
                Err(further) => anyhow!("{error:#}. The machine has gone back, but {further:#}"),
            })
        }
    };
    tracing::info!(
        "the upgrade has ended: {}",
        reached.as_ref().map_or_else(|error| format!("{error:#}"), |_| "done".into())
    );
    journal.record(reached);
    // A new process would restart the service once more.
    while let Err(error) = journal.write(data_dir) {
        tracing::error!("cannot record the end of the upgrade: {error:#}");
        journal.remove_downloads(data_dir)?;
        sleep(WRITE_BACKOFF).await;
    }
    Ok(())
}

async fn try_program(journal: &mut Journal, data_dir: &DataDir, limit: Duration) -> anyhow::Result<()> {
    journal.record(Ok(Stage::Trying));
    journal.write(data_dir)?;
    let before = Service::read(UNIT).await?;
    mount_bind(NEW, PROGRAM).context("cannot mount the new program")?;
    run("systemctl", &["restart", "--no-block", UNIT]).await?;
    await_health("the new program", &before, limit).await?;
    journal.record(Ok(Stage::Installing));
    journal.write(data_dir)
}

fn is_mounted() -> io::Result<bool> {
    let identity = |path| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    Ok(Path::new(NEW).try_exists()? && identity(NEW)? == identity(PROGRAM)?)
}

/// A running program keeps its file.
fn unmount_new() -> anyhow::Result<()> {
    match unmount(PROGRAM, UnmountFlags::DETACH) {
        Ok(()) | Err(Errno::INVAL) => Ok(()),
        Err(error) => Err(error).context("cannot unmount the new program"),
    }
}

/// The inner error says that the former program has not become ready either.
async fn go_back(limit: Duration) -> anyhow::Result<anyhow::Result<()>> {
    let mut before = Service::default();
    if is_mounted()? {
        run("systemctl", &["stop", UNIT]).await?;
        before = Service::read(UNIT).await?;
        unmount_new()?;
    }
    run("systemctl", &["start", "--no-block", UNIT]).await?;
    Ok(await_health("the former program", &before, limit).await)
}

async fn install(package: &Path, journal: &Journal, limit: Duration) -> anyhow::Result<()> {
    unmount_new()?;
    let before = Service::read(UNIT).await?;
    // The installer waits for the service, whose start has no limit of its own.
    let installed = timeout(limit + INSTALL_TIMEOUT, installer::install(journal.format, package)).await;
    let installed = installed.context("it has not ended in time").flatten();
    // The service must run what is installed, also if a policy has kept the installer from restarting it.
    if Service::read(UNIT).await?.invocation() == before.invocation() {
        run("systemctl", &["restart", "--no-block", UNIT]).await?;
    }
    installed.context("the new program has worked, but its installation has failed")?;
    await_health("the installed program", &before, limit).await
}

/// Waits until the start that follows `before` has made the node Ready, and has lasted.
async fn await_health(program: &str, before: &Service, limit: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + limit;
    let mut started: Option<String> = None;
    let mut ready_since: Option<Instant> = None;
    loop {
        let service = Service::read(UNIT).await?;
        let is_new = ![before.invocation(), ""].contains(&service.invocation());
        if let Some(invocation) = is_new.then(|| started.get_or_insert_with(|| service.invocation().to_owned())) {
            if invocation != service.invocation() || !matches!(service.get("SubState"), "start" | "running") {
                bail!("{program} has ended{}", last_words(invocation).await);
            }
            let is_ready = [SERVER_STATUS, WORKER_STATUS].iter().any(|text| service.get("StatusText").contains(text));
            ready_since = is_ready.then(|| ready_since.unwrap_or_else(Instant::now));
        }
        match ready_since {
            Some(since) if since.elapsed() >= PROBATION => return Ok(()),
            None if Instant::now() >= deadline => {
                bail!("{program} was not ready within {} s{}", limit.as_secs(), last_words(service.invocation()).await)
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The last line that a start of the service has logged.
async fn last_words(invocation: &str) -> String {
    let filter = format!("_SYSTEMD_INVOCATION_ID={invocation}");
    let line = run("journalctl", &["--quiet", "--lines=1", "--output=cat", &filter]).await.unwrap_or_default();
    if line.trim().is_empty() { String::new() } else { format!(", and has last logged {:?}", line.trim()) }
}

/// What systemd says of a unit.
#[derive(Default)]
struct Service(HashMap<String, String>);

impl Service {
    async fn read(unit: &str) -> anyhow::Result<Self> {
        let shown =
            run("systemctl", &["show", "--property=ActiveState,SubState,StatusText,InvocationID", unit]).await?;
        let pairs = shown.lines().filter_map(|line| line.split_once('='));
        Ok(Self(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }

    fn get(&self, property: &str) -> &str {
        self.0.get(property).map_or("", String::as_str)
    }

    /// The id of the unit's present or last start.
    fn invocation(&self) -> &str {
        self.get("InvocationID")
    }
}

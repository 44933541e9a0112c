//! A machine's part: it reports what it has installed, and does the step that the Maintenance names for it.
//!
//! | module | job |
//! |---|---|
//! | `journal` | how far the machine is, on its disk |
//! | `installer` | dpkg, rpm and the archive's script |
//! | [`trial`] | runs the new program before it is installed, in a process that outlives the service |
//! | `program` | runs other programs |

mod installer;
mod journal;
mod program;
pub mod trial;

use std::{path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use api_client::{Client, Patch};
use api_types::{ApiObject as _, core::Node};
use cluster_config::{data_dir::DataDir, unit};
use futures::StreamExt as _;
use host::supervisor::Supervisor;
use inotify::{Inotify, WatchMask};
use serde_json::json;
use tokio::time::sleep;

use self::journal::Journal;
use crate::{
    object::{Maintenance, Spec, Step, Upgrade},
    package::Format,
    report::{ORDER, REPORT, Report, Stage},
    transfer,
};

const REBOOT_REQUIRED: &str = "/run/reboot-required";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The pause between two looks at the journal, while the trial's process writes it.
const TRIAL_PAUSE: Duration = Duration::from_secs(1);

struct Agent {
    client: Client,
    name: String,
    data_dir: DataDir,
    version: &'static str,
}

/// `client` has the node's identity. Without the service, nothing would start Rudder again, so this does nothing.
pub fn start(supervisor: &mut Supervisor, client: &Client, name: &str, data_dir: &DataDir, version: &'static str) {
    // `unit::is_main_process` would need systemd 248.
    if !unit::is_available() || std::os::unix::process::parent_id() != 1 || std::env::var_os("INVOCATION_ID").is_none()
    {
        return;
    }
    let shared = (client.clone(), name.to_owned(), data_dir.clone());
    supervisor.spawn("upgrades and reboots", move |stop| {
        let (client, name, data_dir) = shared.clone();
        let agent = Agent { client, name, data_dir, version };
        async move { stop.run_until_cancelled(agent.run()).await.unwrap_or(Ok(())).map_err(|error| format!("{error:#}")) }
    });
}

impl Agent {
    async fn run(&self) -> anyhow::Result<()> {
        let nodes = self.client.informer::<Node>();
        let mut changes = nodes.subscribe();
        let mut files = Inotify::init()?.into_event_stream([0; 1024])?;
        files.watches().add("/run", WatchMask::CREATE | WatchMask::DELETE | WatchMask::MOVE)?;
        let format = installer::format().await;
        let mut followed = None;
        loop {
            let mut journal = Journal::read(&self.data_dir)?;
            let is_under_way = |journal: &Option<Journal>| journal.as_ref().is_some_and(Journal::is_under_way);
            let node = nodes.get("", &self.name);
            let order = node.as_ref().map(|node| node.annotation(ORDER).map(str::to_owned));
            if order.is_some() && order != followed && !is_under_way(&journal) {
                self.follow(order.as_ref().is_some_and(Option::is_some), journal, format).await?;
                followed = order;
                journal = Journal::read(&self.data_dir)?;
            }
            // After a power cut this needs no server.
            let is_under_way = is_under_way(&journal);
            if is_under_way {
                trial::ensure_running(&self.data_dir).await?;
            }
            let needs_reboot = Path::new(REBOOT_REQUIRED).try_exists()?;
            let outcome = journal.map(|journal| journal.outcome);
            let report = Report { version: self.version.into(), format, needs_reboot, outcome };
            if nodes.get("", &self.name).is_some_and(|node| Report::of(&node).as_ref() != Some(&report)) {
                let patch = json!({"metadata": {"annotations": {REPORT: serde_json::to_string(&report)?}}});
                self.client.api::<Node>().patch("", &self.name, &Patch::Merge(patch)).await?;
            }
            tokio::select! {
                () = async { while changes.recv().await.object().name() != self.name {} } => {}
                _ = files.next() => {}
                () = sleep(TRIAL_PAUSE), if is_under_way => {}
            }
        }
    }

    async fn follow(&self, has_order: bool, journal: Option<Journal>, format: Option<Format>) -> anyhow::Result<()> {
        if !has_order && journal.is_none() {
            return Ok(());
        }
        let running = Maintenance::read(&self.client).await?.filter(Maintenance::is_running);
        let id = running.as_ref().map(|running| running.spec.id.as_str());
        let journal = match journal {
            Some(former) if Some(former.outcome.id.as_str()) != id => former.remove(&self.data_dir).map(|()| None)?,
            journal => journal,
        };
        let Some(Maintenance { spec, status, .. }) = &running else { return Ok(()) };
        let mut next = journal.clone().unwrap_or_else(|| Journal::new(spec, format));
        let stage = journal.map(|journal| journal.outcome.stage);
        let done = match (status.step_of(&self.name), &spec.upgrade, stage) {
            (Some(Step::Preparing), Some(upgrade), None) => match self.prepare(spec, upgrade, format).await {
                Err(error) if error.is::<transfer::Unavailable>() => return Err(error),
                prepared => prepared,
            },
            (Some(Step::Upgrading), _, Some(Stage::Prepared)) => Ok(Stage::Ordered),
            (Some(Step::Upgrading), _, None) => Err(anyhow::anyhow!("it no longer has its package")),
            // A schedule goes by an annotation, which may be stale or forged.
            (Some(Step::Rebooting), None, None)
                if spec.deadline.is_some() && !Path::new(REBOOT_REQUIRED).try_exists()? =>
            {
                Ok(Stage::Done)
            }
            // A refusal, as by an inhibitor lock, is tried again.
            (Some(Step::Rebooting), None, None) => return self.reboot(spec).await,
            _ => return Ok(()),
        };
        next.record(done);
        if next.outcome.stage == Stage::Failed {
            // A full disk must have room for the journal.
            next.remove_downloads(&self.data_dir)?;
        }
        next.write(&self.data_dir)
    }

    async fn prepare(&self, spec: &Spec, upgrade: &Upgrade, format: Option<Format>) -> anyhow::Result<Stage> {
        let node = self.client.informer::<Node>().get("", &self.name).context("its Node is gone")?;
        let architecture = node.status.node_info.architecture.as_str();
        let package = upgrade.packages.iter().find(|it| Some(it.format) == format && it.architecture == architecture);
        let package = package.context("no package fits it")?;
        let directory = transfer::directory(&self.data_dir, &spec.id);
        std::fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        let file = directory.join(package.format.file_name());
        transfer::fetch(&self.client, upgrade, package, &file).await.context("cannot fetch the package")?;
        trial::prepare(package, &file, &upgrade.version).await
    }

    async fn reboot(&self, spec: &Spec) -> anyhow::Result<()> {
        let boot_id = std::fs::read_to_string(BOOT_ID).context(BOOT_ID)?;
        let target = spec.targets().find(|target| target.name == self.name).context("it is not named")?;
        ensure!(!target.boot_id.is_empty(), "its Node has no boot id");
        if target.boot_id == boot_id.trim() {
            // /run/reboot-required appears while apt is still at work.
            let lock = installer::lock().await?;
            if Maintenance::read(&self.client).await?.is_some_and(|now| now.is_running() && now.spec.id == spec.id) {
                tracing::warn!("rebooting this machine");
                program::run("systemctl", &["reboot"]).await?;
                std::mem::forget(lock);
            }
        }
        Ok(())
    }
}

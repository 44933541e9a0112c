//! `rudder backup`, with its commands `list` and `verify`.

use std::{fmt::Write as _, time::Duration};

use anyhow::ensure;
use api_client::{Client, Selection};
use api_types::core::PersistentVolume;
use backup::collection::{Collection, Series};
use clap::Subcommand;
use cluster_config::options::backup::StorageOptions;
use local_volume::state::Volume;
use offline::import::Progress;
use target::{
    keys::{self, Keys},
    recorded_target,
    source::SourceOptions,
};
use terminal::{output::print, progress};
use tokio::{task::block_in_place, time::timeout};
use tokio_util::sync::CancellationToken;
use volume_backup::{
    copies::{Copies, Problem, choice},
    read_back,
};

use crate::promotion;

const API_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Shows which moments the backups cover.
    List(SourceOptions),
    /// Reads all of the backups and checks them.
    Verify(SourceOptions),
    /// Makes this cluster, which is a test restore, the replacement of its original.
    Promote(promotion::Options),
}

impl Command {
    pub async fn run(self, stop: &CancellationToken) -> anyhow::Result<()> {
        let (options, verifies) = match self {
            Self::List(ref options) => (options, false),
            Self::Verify(ref options) => (options, true),
            Self::Promote(options) => return promotion::run(options, stop).await,
        };
        let options = &options.or_recorded()?;
        let all = Collection::open_manifests(options).await?;
        all.require_any()?;
        let mut count = 0;
        for series in &all.series {
            let mut problems = series.problems.clone();
            let mut text = describe(series, &mut problems)?;
            if verifies {
                text += &check(series, options, stop, &mut problems)?;
            }
            problems.sort();
            problems.dedup();
            for problem in &problems {
                writeln!(text, "  PROBLEM: {problem}")?;
            }
            count += problems.len();
            print(&text)?;
        }
        if options.from_server.is_none() {
            let copies = Copies::open(options)?;
            let failed = copies.inspect(verifies).await?;
            count += failed.len();
            if verifies && options.from.is_empty() {
                count += check_claims(options, &copies, &failed).await?;
            }
        }
        ensure!(count == 0, "the backups have {count} problem{}", if count == 1 { "" } else { "s" });
        Ok(())
    }
}

/// A repository that is gone leaves no trace in the target, so this asks the cluster which copies there should be.
/// Returns how many are missing. It records what is wrong in the volumes, and has the servers read back `failed`.
async fn check_claims(options: &SourceOptions, copies: &Copies, failed: &[Problem]) -> anyhow::Result<usize> {
    let not_checked = |why: &str| -> anyhow::Result<usize> {
        print(&format!("Not checked that each claim has its last backup: {why}.\n"))?;
        Ok(0)
    };
    let place = |flags: &StorageOptions| {
        let dir = flags.backup_dir.as_ref().map(|dir| dir.display().to_string());
        flags.backup_s3.as_ref().map(ToString::to_string).or(dir)
    };
    let recorded = recorded_target::read(&options.data_dir(), &options.storage).ok().flatten();
    match (place(&options.storage), recorded.as_ref().and_then(place)) {
        (None, _) => return not_checked("volumes are backed up only to --backup-s3 or --backup-dir"),
        (Some(read), Some(own)) if read != own => return not_checked(&format!("the server backs up volumes to {own}")),
        _ => {}
    }
    let list = async {
        let client = Client::from_kubeconfig(&options.data_dir().admin_conf())?;
        // A server that hangs gives no event.
        let stored = timeout(API_TIMEOUT, client.api::<PersistentVolume>().list(&Selection::all())).await??;
        anyhow::Ok((client, stored))
    };
    let (client, stored) = match list.await {
        Ok(listed) => listed,
        Err(error) => return not_checked(&format!("no server answers on this machine ({error:#})")),
    };
    let mut missing = 0;
    for volume in stored.iter().filter_map(|stored| Volume::read(stored).ok()).filter(|volume| volume.is_bound) {
        let namespace = &volume.namespace;
        let claim = &volume.claim;
        if let Some(problem) = failed.iter().find(|problem| problem.volume == volume.name) {
            timeout(API_TIMEOUT, read_back::request(&client, &volume.name, problem.damage.as_deref())).await??;
            print(&format!(
                "{namespace}/{claim}\n  the servers begin to verify its backups within an hour; a backup that is made \
                 before that may be damaged too\n"
            ))?;
        }
        if let Some(last) = choice::recorded(&volume)
            && !copies.has(&volume.name, &last).await?
        {
            print(&format!(
                "{namespace}/{claim}\n  PROBLEM: its last backup is gone; `rudder volume backup -n {namespace} \
                 {claim}` makes a new one\n"
            ))?;
            timeout(API_TIMEOUT, read_back::outdate(&client, &volume.name, "its last copy is gone")).await??;
            missing += 1;
        }
    }
    Ok(missing)
}

fn describe(series: &Series, problems: &mut Vec<String>) -> anyhow::Result<String> {
    let cluster = series.info.as_ref().map_or("unknown", |info| &info.cluster);
    let mebibytes = series.bytes() as f64 / f64::from(1 << 20);
    let mut text = format!("{}\n  server {} of cluster {cluster}, {mebibytes:.1} MiB\n", series.place, series.server());
    match series.keys().and_then(|path| keys::is_sealed(&path)) {
        Ok(true) => text += "  keys: sealed with a passphrase\n",
        Ok(false) => text += "  keys: not sealed\n",
        Err(error) => problems.push(series.explain(&error)),
    }
    for (index, covered) in series.coverage().enumerate() {
        if index > 0 && covered.chain.bases[0].dir == covered.span.bases[0].dir {
            let chain = covered.chain;
            let mut chains = covered.member.chains.iter();
            if chains.any(|other| other.number < chain.number && other.manifest.chain == chain.manifest.chain) {
                text += "  a new timeline: the server did not continue one of those above, as after a rollback\n";
            } else {
                writeln!(text, "  gap: {}", chain.manifest.reason)?;
            }
        }
        writeln!(text, "  covers {}", covered.span)?;
    }
    if series.coverage().next().is_none() {
        problems.push("there is no full backup".into());
    }
    Ok(text)
}

fn check(
    series: &Series,
    options: &SourceOptions,
    stop: &CancellationToken,
    problems: &mut Vec<String>,
) -> anyhow::Result<String> {
    let mut text = String::new();
    let passphrase = keys::read_passphrase(options.storage.backup_passphrase_file.as_deref())?;
    if let Ok(path) = series.keys() {
        if passphrase.is_none() && keys::is_sealed(&path).is_ok_and(|is_sealed| is_sealed) {
            text += "  the keys were not opened: that needs --backup-passphrase-file\n";
        } else if let Err(error) = Keys::load(&path, passphrase.as_deref()) {
            problems.push(series.explain(&error));
        }
    }
    progress::line(&format!("Verifying {}", series.place));
    if let Some(found) = block_in_place(|| series.verify(&Progress::on_terminal(stop.clone())))? {
        problems.extend(found.problems.iter().map(|problem| series.explain(problem)));
        writeln!(text, "  checked {} full backups and {} log entries", found.bases, found.entries)?;
    }
    Ok(text)
}

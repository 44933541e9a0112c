//! Free space and inodes of the file systems that Rudder writes to, and how long the store's takes to sync.

use std::{
    fs::File,
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use kubelet::inspect::{claim_disks, disk, eviction_thresholds};
use local_volume::layout::DEFAULT_ROOT;

use super::{Outcome, kernel::is_writable, runtime::Runtime, setup::Setup, wait};
use crate::{
    findings::{Finding, Severity, size},
    full_disks,
};

/// The store's log grows in files of this size.
const BYTES_MIN: i64 = 64 << 20;
const INODES_MIN: i64 = 1000;
/// Every write waits for a sync, and an election starts after a second without a heartbeat.
const SYNC_WARNING: Duration = Duration::from_millis(25);
const SYNC_ERROR: Duration = Duration::from_millis(500);
const SYNC_SAMPLES: usize = 21;
const SYNC_TIME_MAX: Duration = Duration::from_secs(2);

/// The directory, or the one in which it will be created.
fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or(path)
}

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let images = if let Runtime::Running(report) = &setup.runtime { report.image_dir.clone() } else { None };
    // With each, whether the kubelet evicts pods for it, and if so whether it holds the images.
    let mut places: Vec<(PathBuf, Option<bool>)> = vec![
        (setup.kubelet.root_dir.clone(), Some(false)),
        (images.unwrap_or_else(|| "/var/lib/containerd".into()), Some(true)),
        (setup.data_dir.path().to_owned(), None),
        (setup.data_dir.store(), None),
        (setup.kubelet.pod_logs_dir.clone(), None),
    ];
    #[cfg(feature = "embedded-store")]
    places.extend(setup.options.backup.storage.backup_dir.clone().map(|dir| (dir, None)));
    let claims = wait(claim_disks());
    let mut roots = Vec::from_iter(Some(PathBuf::from(DEFAULT_ROOT)).filter(|root| root.exists()));
    roots.extend(claims.iter().flat_map(|disks| disks.roots.clone()));
    places.extend(roots.iter().map(|root| (root.clone(), None)));
    let mut findings = full_disks::of_claims(&claims);
    let mut reported = Vec::new();
    for (path, holds_images) in places {
        let device = existing(&path).metadata().with_context(|| path.display().to_string())?.dev();
        if let Some(finding) = check_space(setup, &path, holds_images)?.filter(|_| !reported.contains(&device)) {
            findings.push(finding);
            reported.push(device);
        }
    }
    let store = setup.data_dir.store();
    let mut summary =
        format!("{} free in {}", size(disk(existing(&store))?.available), setup.data_dir.path().display());
    let mut listed = vec![existing(&store).metadata()?.dev()];
    for root in &roots {
        let device = existing(root).metadata()?.dev();
        if !listed.contains(&device) {
            summary += &format!(", {} in {}", size(disk(existing(root))?.available), root.display());
            listed.push(device);
        }
    }
    // A file system that is full or read-only has its finding above, and not all support files without a name.
    if let Some(Ok(latency)) = setup.has_embedded_store().then(|| sync_latency(existing(&store))) {
        let takes = format!("a sync takes {:.1} ms", latency.as_secs_f64() * 1000.0);
        summary += &format!("; {takes}");
        if latency > SYNC_WARNING {
            findings.push(Finding::new(
                Severity::error_if(latency > SYNC_ERROR),
                format!("{takes} in {}, and every write to the API waits for one", store.display()),
                "put --data-dir on an SSD that no other busy program shares",
            ));
        }
    }
    Ok(Outcome::new(summary, findings))
}

fn check_space(setup: &Setup, path: &Path, holds_images: Option<bool>) -> anyhow::Result<Option<Finding>> {
    let shown = path.display();
    if !is_writable(existing(path)) {
        let cure = "mount it for writing; `dmesg` shows whether the kernel has found errors in it";
        return Ok(Some(Finding::error(format!("the file system of {shown} is read-only"), cure)));
    }
    let found = disk(existing(path)).with_context(|| shown.to_string())?;
    let evicts = holds_images.map_or((0, 0), |images| eviction_thresholds(&setup.kubelet, &found, images));
    let finding = |free: i64, threshold: i64, least: i64, text: fn(i64) -> String, cure: &str| {
        let limit = threshold.max(least);
        let effect = if threshold > least { "pods are evicted" } else { "writes are about to fail" };
        let message = format!("the file system of {shown} has {} free, and below {} {effect}", text(free), text(limit));
        (free < limit.saturating_add(limit / 2)).then(|| Finding::new(Severity::error_if(free < limit), message, cure))
    };
    let bytes = finding(found.available, evicts.0, BYTES_MIN, size, "delete files there, or enlarge it");
    let cure = "delete small files there; `du --inodes` finds them";
    let inodes = finding(found.inodes_free, evicts.1, INODES_MIN, |count| format!("{count} inodes"), cure);
    // Some file systems have no inode limit.
    Ok(inodes.filter(|_| found.inodes > 0).into_iter().chain(bytes).max_by_key(|finding| finding.severity))
}

/// The median time of an append and its sync. The file has no name, so nothing is left even after a kill.
fn sync_latency(directory: &Path) -> io::Result<Duration> {
    let mut file = File::options().write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(directory)?;
    let began = Instant::now();
    let mut samples = Vec::new();
    while samples.is_empty() || samples.len() < SYNC_SAMPLES && began.elapsed() < SYNC_TIME_MAX {
        let start = Instant::now();
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        samples.push(start.elapsed());
    }
    samples.sort();
    Ok(samples[samples.len() / 2])
}

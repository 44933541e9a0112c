//! Measures volumes, and the `kubelet_volume_stats_*` metrics.

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    time::{Duration, Instant},
};

use api_types::ApiObject;
use futures::future::join_all;

use super::disk::disk_usage;
use crate::{
    blocking,
    disk::{disk, saturate},
    host::Host,
    metrics::exposition::{Page, number},
    volume::{
        Usage,
        usage::{Meter, MeteredVolume},
    },
};

/// How long after its start a caller waits for a measurement of a volume that may be on the network.
pub const WAIT: Duration = Duration::from_secs(1);
/// The pause after a claim's files were counted as a multiple of the time that took, so that a huge directory does not
/// keep the disk busy.
pub const PAUSE_FACTOR: u32 = 100;

/// The latest measurement. If the next is due, it is started and awaited until `deadline`. One that takes longer or
/// hangs continues, and no later call waits for it.
pub async fn usage(volume: &MeteredVolume, interval: Duration, deadline: Instant) -> Option<Usage> {
    let (path, count_files) = match &volume.meter {
        Meter::Driver => return volume.measurement.lock().usage,
        Meter::FileSystem(path) => (path.clone(), false),
        Meter::Directory(path) => (path.clone(), true),
    };
    {
        let mut last = volume.measurement.lock();
        if last.running || last.next.is_some_and(|next| next > Instant::now()) {
            return last.usage;
        }
        last.running = true;
    }
    let measurement = volume.measurement.clone();
    let is_throttled = count_files && volume.claim.is_some();
    let task = host::task::spawn(async move {
        let own = path.clone();
        let timed = move || {
            let start = Instant::now();
            Ok((measure(&own, count_files)?, start.elapsed()))
        };
        let (usage, took) = blocking::measure(&path, timed).await.ok().unzip();
        let pause = took.filter(|_| is_throttled).map_or(interval, |took| interval.max(took * PAUSE_FACTOR));
        let mut last = measurement.lock();
        (last.usage, last.running, last.next) = (usage, false, Instant::now().checked_add(pause));
    });
    let _ = tokio::time::timeout_at(deadline.into(), task).await;
    volume.measurement.lock().usage
}

fn measure(path: &Path, count_files: bool) -> io::Result<Usage> {
    let disk = disk(path)?;
    let (used, inodes_used) = if count_files {
        let files = disk_usage(path);
        (saturate(files.bytes), saturate(files.files))
    } else {
        ((disk.capacity - disk.free).max(0), (disk.inodes - disk.inodes_free).max(0))
    };
    let capacity = disk.capacity;
    let available = disk.available;
    let inodes = disk.inodes;
    let inodes_free = disk.inodes_free;
    Ok(Usage { capacity, available, used, inodes, inodes_free, inodes_used })
}

/// One series for each claim, however many pods use it.
pub async fn text(host: &Host) -> String {
    let pods = &host.status_cache.list();
    let volumes = host.metered_volumes.list();
    let deadline = Instant::now() + WAIT;
    let claims = volumes.iter().map(|volume| async move {
        let namespace = pods.iter().find(|pod| pod.metadata.uid == volume.pod)?.namespace();
        Some((
            (namespace, volume.claim.as_deref()?),
            usage(volume, host.options.volume_stats_interval, deadline).await?,
        ))
    });
    let claims: BTreeMap<_, _> = join_all(claims).await.into_iter().flatten().collect();
    let families: [(&str, &str, fn(&Usage) -> i64); 6] = [
        ("capacity_bytes", "The volume's size", |usage| usage.capacity),
        ("available_bytes", "The volume's free space", |usage| usage.available),
        ("used_bytes", "The volume's used space", |usage| usage.used),
        ("inodes", "The volume's inodes", |usage| usage.inodes),
        ("inodes_free", "The volume's free inodes", |usage| usage.inodes_free),
        ("inodes_used", "The volume's used inodes", |usage| usage.inodes_used),
    ];
    let mut page = Page::default();
    for (name, help, value) in families {
        let mut family = page.gauge(&format!("kubelet_volume_stats_{name}"), help);
        for ((namespace, claim), usage) in &claims {
            let labels = [("namespace", *namespace), ("persistentvolumeclaim", *claim)];
            family.sample(&labels, number(value(usage).unsigned_abs()), None);
        }
    }
    page.encode()
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_the_first_caller_waits_for_a_volume_that_hangs() {
        let directory = tempfile::tempdir().unwrap();
        let (resume, stalled) = std::sync::mpsc::channel::<()>();
        let hang = blocking::measure(directory.path(), move || stalled.recv().map_err(io::Error::other));
        assert!(hang.now_or_never().is_none());
        let meter = Meter::FileSystem(directory.path().into());
        let volume =
            MeteredVolume { pod: "u".into(), name: "v".into(), claim: None, meter, measurement: Arc::default() };
        let hour = Duration::from_secs(3600);
        assert_eq!(usage(&volume, hour, Instant::now()).await, None);
        assert_eq!(usage(&volume, hour, Instant::now() + hour).now_or_never(), Some(None));

        resume.send(()).unwrap();
        while volume.measurement.lock().running {
            tokio::task::yield_now().await;
        }
        assert!(usage(&volume, hour, Instant::now()).await.is_some());
    }

    #[tokio::test]
    async fn a_directory_reports_its_own_files() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("file"), vec![1; 1 << 20]).unwrap();
        let meter = Meter::Directory(directory.path().into());
        let volume =
            MeteredVolume { pod: "u".into(), name: "v".into(), claim: None, meter, measurement: Arc::default() };
        let deadline = Instant::now() + Duration::from_secs(60);
        let found = usage(&volume, Duration::from_secs(3600), deadline).await.unwrap();
        assert!(found.inodes_used == 2 && (1 << 20..2 << 20).contains(&found.used), "{found:?}");
        assert!(found.capacity > found.used);
    }
}

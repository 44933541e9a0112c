//! When the machine shuts down, pods get their time to end first: systemd is held back until they have, or until it is up.
//!
//! systemd's own tools talk to it, so no library for its bus is needed.

use std::{fs, io, process::Stdio, sync::Arc, time::Duration};

use schema::{Object, ObjectExt};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    sync::watch,
};
use tracing::{info, warn};

use crate::{Options, host::Host, pod::Verdict};

/// Pods of this priority end last.
const CRITICAL: i64 = 2_000_000_000;
const SIGNAL: &str = "type='signal',interface='org.freedesktop.login1.Manager',member='PrepareForShutdown'";
const LIMIT: &str = "/etc/systemd/logind.conf.d/99-kubelet.conf";
const AGAIN: Duration = Duration::from_secs(30);

/// Runs until the caller drops it.
pub async fn hold_back(host: Arc<Host>, shutting_down: watch::Sender<bool>) {
    if total(&host.options).is_zero() {
        return std::future::pending().await;
    }
    let mut told = false;
    loop {
        if let Err(error) = follow(&host, &shutting_down).await
            && !std::mem::replace(&mut told, true)
        {
            warn!(%error, "pods will get no time when the machine shuts down");
        }
        tokio::time::sleep(AGAIN).await;
    }
}

async fn follow(host: &Host, shutting_down: &watch::Sender<bool>) -> io::Result<()> {
    allow(total(&host.options)).await?;
    let mut lock = Some(lock()?);
    let mut monitor = Command::new("busctl")
        .args(["--system", "--json=short", "monitor", &format!("--match={SIGNAL}")])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let output = monitor.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        match begins(&line) {
            Some(true) => {
                info!("the machine shuts down");
                shutting_down.send_replace(true);
                end_pods(host).await;
                // This lets it go on.
                drop(lock.take());
            }
            Some(false) => {
                info!("the machine does not shut down after all");
                shutting_down.send_replace(false);
                lock = Some(self::lock()?);
            }
            None => {}
        }
    }
    Err(io::Error::other("systemd tells nothing more"))
}

fn lock() -> io::Result<Child> {
    let why = "--why=Kubelet needs time to handle node shutdown";
    Command::new("systemd-inhibit")
        .args(["--what=shutdown", "--mode=delay", "--who=kubelet", why, "sleep", "infinity"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
}

/// Whether a message says that a shutdown begins, or that it was called off.
fn begins(line: &str) -> Option<bool> {
    let message: Object = serde_json::from_str(line).ok()?;
    if message["member"] != "PrepareForShutdown" {
        return None;
    }
    message.pointer("/payload/data/0")?.as_bool()
}

/// Makes systemd wait for so long, if it would not.
async fn allow(time: Duration) -> io::Result<()> {
    let place = ["org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"];
    let asked = Command::new("busctl").arg("get-property").args(place).arg("InhibitDelayMaxUSec").output().await?;
    let answer = String::from_utf8_lossy(&asked.stdout).into_owned();
    let limit = answer.split_whitespace().nth(1).and_then(|number| number.parse().ok()).map(Duration::from_micros);
    let limit = limit.ok_or_else(|| io::Error::other(String::from_utf8_lossy(&asked.stderr).trim().to_owned()))?;
    if limit >= time {
        return Ok(());
    }
    fs::create_dir_all("/etc/systemd/logind.conf.d")?;
    fs::write(LIMIT, format!("# Kubelet logind override\n[Login]\nInhibitDelayMaxSec={}\n", time.as_secs()))?;
    Command::new("systemctl").args(["kill", "-s", "HUP", "systemd-logind"]).status().await.map(drop)
}

/// The time for the pods from each priority on, in ascending order.
fn stages(options: &Options) -> Vec<(i64, Duration)> {
    let (total, critical) = options.shutdown_grace;
    match options.shutdown_by_priority.as_slice() {
        [] => vec![(0, total.saturating_sub(critical)), (CRITICAL, critical)],
        stages => stages.to_vec(),
    }
}

fn total(options: &Options) -> Duration {
    stages(options).into_iter().map(|(_, time)| time).sum()
}

/// The pods that end together, and the time they have. Those below the first stage belong to it.
fn groups(pods: Vec<Arc<Object>>, options: &Options) -> Vec<(Duration, Vec<Arc<Object>>)> {
    let stages = stages(options);
    let mut groups: Vec<_> = stages.iter().map(|(_, time)| (*time, Vec::new())).collect();
    for pod in pods {
        let priority = pod.int("/spec/priority").unwrap_or(0);
        groups[stages.iter().rposition(|(from, _)| *from <= priority).unwrap_or(0)].1.push(pod);
    }
    groups
}

async fn end_pods(host: &Host) {
    for (time, pods) in groups(host.shown.list(), &host.options) {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let ends = pods.iter().map(|pod| async {
            let own = pod.int("/spec/terminationGracePeriodSeconds").unwrap_or(seconds);
            let verdict = Verdict {
                reason: "Terminated".into(),
                message: "Pod was terminated in response to imminent node shutdown.".into(),
                grace: Some(own.min(seconds)),
                disrupted: true,
                refused: false,
            };
            let shown = host.shown.find(pod.namespace(), pod.name());
            if host.orders.send((pod.uid().to_owned(), verdict)).await.is_ok()
                && let Some(mut shown) = shown
            {
                let _ = shown.wait_for(|pod| crate::pod::spec::is_finished(pod)).await;
            }
        });
        let _ = tokio::time::timeout(time, futures::future::join_all(ends)).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_systemd_says() {
        let signal = r#"{"type":"signal","member":"PrepareForShutdown","payload":{"type":"b","data":[true]}}"#;
        assert_eq!(begins(signal), Some(true));
        assert_eq!(begins(&signal.replace("true", "false")), Some(false));
        assert_eq!(begins(r#"{"type":"method_call","member":"Hello","payload":{}}"#), None);
    }

    #[test]
    fn the_critical_end_last() {
        let pod = |priority: i64| Arc::new(json!({"spec": {"priority": priority}}));
        let sizes = |options: &Options| -> Vec<(u64, usize)> {
            let groups = groups(vec![pod(CRITICAL), pod(-5), pod(1000)], options);
            groups.iter().map(|(time, pods)| (time.as_secs(), pods.len())).collect()
        };
        let seconds = Duration::from_secs;
        assert_eq!(
            sizes(&Options { shutdown_grace: (seconds(30), seconds(10)), ..Options::default() }),
            [(20, 2), (10, 1)]
        );
        let shutdown_by_priority = vec![(0, seconds(1)), (500, seconds(2)), (1000, seconds(3))];
        assert_eq!(sizes(&Options { shutdown_by_priority, ..Options::default() }), [(1, 1), (2, 0), (3, 2)]);
    }
}

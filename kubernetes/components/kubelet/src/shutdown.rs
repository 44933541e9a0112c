//! Graceful node shutdown. The kubelet holds an inhibitor lock of logind, which delays a shutdown until the pods have
//! stopped and their volumes are unmounted, or their time is up. It reaches logind through `busctl` and
//! `systemd-inhibit`.

use std::{fs, io, process::Stdio, sync::Arc, time::Duration};

use api_client::Kind;
use api_types::{ApiObject, core::Pod};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    sync::watch,
};
use tracing::{info, warn};

use crate::{Options, host::Host, node, termination::Termination};

/// Pods from this priority on are stopped last.
const CRITICAL: i64 = 2_000_000_000;
const SIGNAL: &str = "type='signal',interface='org.freedesktop.login1.Manager',member='PrepareForShutdown'";
const LOGIND_CONFIG: &str = "/etc/systemd/logind.conf.d/99-kubelet.conf";
const RELOAD_TIME: Duration = Duration::from_secs(1);
const RETRY_PERIOD: Duration = Duration::from_secs(30);

/// Runs until the caller drops the future.
pub async fn run(host: Arc<Host>, shutting_down: watch::Sender<bool>) {
    if total(&host.options).is_zero() {
        return std::future::pending().await;
    }
    let mut logged = false;
    loop {
        if let Err(error) = monitor_logind(&host, &shutting_down).await
            && !std::mem::replace(&mut logged, true)
        {
            warn!(%error, "graceful node shutdown is not available");
        }
        tokio::time::sleep(RETRY_PERIOD).await;
    }
}

async fn monitor_logind(host: &Host, shutting_down: &watch::Sender<bool>) -> io::Result<()> {
    let wanted = total(&host.options);
    let granted = raise_inhibit_delay(wanted).await?;
    if granted.as_secs() < wanted.as_secs() {
        let message = format!("logind gives pods only {granted:?} of {wanted:?}: it has not applied {LOGIND_CONFIG}");
        warn!("{message}");
        host.events.record_for(
            node::reference(&host.options.node_name),
            Kind::Warning,
            "ShutdownDelayTooShort",
            message,
        );
    }
    let mut lock = Some(inhibit_shutdown()?);
    let mut monitor = Command::new("busctl")
        .args(["--system", "--json=short", "monitor", &format!("--match={SIGNAL}")])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let output = monitor.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        match parse_signal(&line) {
            Some(true) => {
                info!("the machine is shutting down");
                shutting_down.send_replace(true);
                stop_pods(host).await;
                // Releasing the lock lets the shutdown continue.
                drop(lock.take());
            }
            Some(false) => {
                info!("the shutdown was cancelled");
                shutting_down.send_replace(false);
                lock = Some(inhibit_shutdown()?);
            }
            None => {}
        }
    }
    Err(io::Error::other("busctl monitor has exited"))
}

fn inhibit_shutdown() -> io::Result<Child> {
    let why = "--why=Kubelet needs time to handle node shutdown";
    Command::new("systemd-inhibit")
        .args(["--what=shutdown", "--mode=delay", "--who=kubelet", why, "sleep", "infinity"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
}

/// Parses a line of `busctl monitor`: true if a shutdown begins, and false if it was cancelled.
fn parse_signal(line: &str) -> Option<bool> {
    let message: Value = serde_json::from_str(line).ok()?;
    if message["member"] != "PrepareForShutdown" {
        return None;
    }
    message.pointer("/payload/data/0")?.as_bool()
}

async fn inhibit_delay() -> io::Result<Duration> {
    let logind = ["org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"];
    let output = Command::new("busctl").arg("get-property").args(logind).arg("InhibitDelayMaxUSec").output().await?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let limit = stdout.split_whitespace().nth(1).and_then(|number| number.parse().ok()).map(Duration::from_micros);
    limit.ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

/// Raises logind's `InhibitDelayMaxSec` to `time` if it is lower. Returns the value in force, which a later drop-in
/// file may override.
#[allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]
async fn raise_inhibit_delay(time: Duration) -> io::Result<Duration> {
    let limit = inhibit_delay().await?;
    if limit >= time {
        return Ok(limit);
    }
    fs::create_dir_all("/etc/systemd/logind.conf.d")?;
    fs::write(LOGIND_CONFIG, format!("# Kubelet logind override\n[Login]\nInhibitDelayMaxSec={}\n", time.as_secs()))?;
    Command::new("systemctl").args(["kill", "-s", "HUP", "systemd-logind"]).status().await?;
    // A delay: nothing announces that logind has read its files again.
    tokio::time::sleep(RELOAD_TIME).await;
    inhibit_delay().await
}

/// The grace period of the pods from each priority on, in ascending order.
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

/// Groups the pods that are stopped together, with their grace period. Pods below the first stage belong to it.
fn groups(pods: Vec<Arc<Pod>>, options: &Options) -> Vec<(Duration, Vec<Arc<Pod>>)> {
    let stages = stages(options);
    let mut groups: Vec<_> = stages.iter().map(|(_, time)| (*time, Vec::new())).collect();
    for pod in pods {
        let priority = i64::from(pod.priority());
        groups[stages.iter().rposition(|(from, _)| *from <= priority).unwrap_or(0)].1.push(pod);
    }
    groups
}

async fn stop_pods(host: &Host) {
    for (time, pods) in groups(host.status_cache.list(), &host.options) {
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let stops = pods.iter().map(|pod| async {
            let own = pod.spec.termination_grace_period_seconds.unwrap_or(seconds);
            let termination = Termination {
                reason: "Terminated".into(),
                message: "Pod was terminated in response to imminent node shutdown.".into(),
                grace_period: Some(own.min(seconds)),
                disrupted: true,
                rejected: false,
            };
            let status = host.status_cache.find(pod.namespace(), pod.name());
            if !pod.is_terminal()
                && host.terminations.send((pod.uid().to_owned(), termination)).await.is_ok()
                && let Some(mut status) = status
            {
                let _ = status.wait_for(|pod| pod.is_terminal()).await;
            }
            host.volumes.wait_until_unmounted(pod.uid()).await;
        });
        // A later group may have the CSI drivers that these pods' volumes need until they are unstaged.
        let stopped = async {
            futures::future::join_all(stops).await;
            host.csi.wait_until_unstaged().await;
        };
        if !pods.is_empty() && tokio::time::timeout(time, stopped).await.is_err() {
            warn!(?time, "some pods were not stopped and unmounted in their time");
        }
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn shutdown_signals_are_parsed() {
        let signal = r#"{"type":"signal","member":"PrepareForShutdown","payload":{"type":"b","data":[true]}}"#;
        assert_eq!(parse_signal(signal), Some(true));
        assert_eq!(parse_signal(&signal.replace("true", "false")), Some(false));
        assert_eq!(parse_signal(r#"{"type":"method_call","member":"Hello","payload":{}}"#), None);
    }

    #[test]
    fn critical_pods_are_stopped_last() {
        let pod = |priority: i64| Arc::new(Pod::from_json(&json!({"spec": {"priority": priority}})).unwrap());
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

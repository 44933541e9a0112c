//! Runs one probe of one container periodically, and applies its thresholds.

use std::{sync::Arc, time::Duration};

use api_client::Kind;
use api_types::{
    ApiObject,
    core::{Container, Pod, Probe},
};
use rand::Rng;
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    ProbeType,
    check::{self, Outcome},
};
use crate::{host::Host, time::Time, volume::gate};

/// The delays in milliseconds between extra attempts before the first period of a startup or readiness probe over the
/// network. A server that needs half a second then does not wait for a whole period. Failures in them are not counted.
const WARM_UP_DELAYS: [u64; 6] = [50, 100, 200, 400, 800, 1600];
/// The longest period for a container that is not ready. Upstream probes it at each sync of its pod.
const UNREADY_PERIOD_MAX: Duration = Duration::from_secs(60);

pub struct ProbeWorker {
    pub host: Arc<Host>,
    pub pod: Arc<Pod>,
    pub container: Container,
    pub probe: Probe,
    pub type_: ProbeType,
    pub container_id: String,
    pub container_started: Time,
    pub address: String,
}

fn seconds(value: i32) -> Duration {
    Duration::from_secs(u64::try_from(value).unwrap_or(0))
}

impl ProbeWorker {
    /// Reports each result that reaches its threshold. Returns when the result is final.
    pub async fn run(&self, report: impl Fn(bool)) {
        let period = seconds(self.probe.period_seconds.max(1));
        let uptime = Time::now().since(self.container_started);
        sleep(seconds(self.probe.initial_delay_seconds).saturating_sub(uptime)).await;
        if self.host.started.elapsed() < period && uptime > period {
            // The jitter keeps all probes from running at once after a restart of the kubelet.
            let jitter = rand::rng().random::<f64>();
            sleep(period.mul_f64(jitter)).await;
        }
        repeat(&self.probe, self.type_, || self.check(), || self.attempt(), report).await;
    }

    async fn check(&self) -> Outcome {
        let timeout = seconds(self.probe.timeout_seconds.max(1));
        let check = || check::run(&self.host, &self.probe, &self.container, &self.container_id, &self.address, timeout);
        gate::probe(self.pod.uid(), check).await
    }

    /// One attempt that counts, with its event and metrics. Returns `None` if the result stays unknown.
    async fn attempt(&self) -> Option<bool> {
        let started = Instant::now();
        let mut outcome = self.check().await;
        for _ in 0..2 {
            if matches!(outcome, Outcome::Unknown(_)) {
                outcome = self.check().await;
            }
        }
        let name = self.type_.name();
        let warn = |reason, message| {
            self.host.container_event(&self.pod, &self.container.name, Kind::Warning, reason, message);
        };
        let passed = match outcome {
            Outcome::Success => Some(true),
            Outcome::Warning(output) => {
                warn("ProbeWarning", format!("{name} probe warning: {output}"));
                Some(true)
            }
            Outcome::Failure(output) => {
                warn("Unhealthy", format!("{name} probe failed: {output}"));
                Some(false)
            }
            Outcome::Unknown(error) => {
                warn("Unhealthy", format!("{name} probe errored and resulted in unknown state: {error}"));
                None
            }
        };
        self.host.metrics.record_probe(&self.pod, &self.container.name, name, passed, started.elapsed());
        passed
    }
}

/// Probes from the end of the initial delay on. Unlike `attempt`, `check` leaves no event.
async fn repeat<C: Future<Output = Outcome>, A: Future<Output = Option<bool>>>(
    probe: &Probe,
    type_: ProbeType,
    check: impl Fn() -> C,
    attempt: impl Fn() -> A,
    report: impl Fn(bool),
) {
    let period = seconds(probe.period_seconds.max(1));
    // Upstream's first attempt comes up to a period after the delay, so no failure before that may stop a container.
    let counts_from = Instant::now() + if type_ == ProbeType::Readiness { Duration::ZERO } else { period };
    if type_ == ProbeType::Liveness {
        sleep_until(counts_from).await;
    }
    let mut next = Instant::now();
    if type_ != ProbeType::Liveness && probe.exec.is_none() {
        for delay in WARM_UP_DELAYS.map(Duration::from_millis) {
            if next.elapsed() + delay > period {
                break;
            }
            if matches!(check().await, Outcome::Success | Outcome::Warning(_)) {
                next = Instant::now();
                break;
            }
            sleep(delay).await;
        }
    }
    let mut last = None;
    let mut consecutive = 0_i32;
    let mut reported = false;
    loop {
        if let Some(passed) = attempt().await.filter(|passed| *passed || next >= counts_from) {
            consecutive = if last == Some(passed) { consecutive.saturating_add(1) } else { 1 };
            last = Some(passed);
            if consecutive >= if passed { probe.success_threshold } else { probe.failure_threshold } {
                report(passed);
                reported = passed;
                if type_ == ProbeType::Startup || (type_ == ProbeType::Liveness && !passed) {
                    return;
                }
            }
        }
        let period = if type_ == ProbeType::Readiness && !reported { period.min(UNREADY_PERIOD_MAX) } else { period };
        next = (next + period).max(Instant::now());
        sleep_until(next).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_container_gets_a_whole_period_for_each_failure() {
        for (type_, failure_threshold, up_after, expected) in [
            (ProbeType::Liveness, 3, 99, (false, 60)),
            (ProbeType::Liveness, 1, 99, (false, 20)),
            (ProbeType::Startup, 1, 99, (false, 20)),
            (ProbeType::Startup, 3, 45, (true, 60)),
            (ProbeType::Startup, 3, 0, (true, 0)),
        ] {
            let probe = Probe { period_seconds: 20, failure_threshold, ..Probe::default() };
            let began = Instant::now();
            let result = std::cell::Cell::new(None);
            let is_up = || began.elapsed() >= seconds(up_after);
            let check = || ready(if is_up() { Outcome::Success } else { Outcome::Failure(String::new()) });
            let report = |passed| result.set(Some((passed, began.elapsed().as_secs())));
            repeat(&probe, type_, check, || ready(Some(is_up())), report).await;
            assert_eq!(result.get(), Some(expected), "{type_:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_readiness_period_applies_only_to_a_ready_container() {
        let probe = Probe { period_seconds: 600, ..Probe::default() };
        let began = Instant::now();
        let results = std::cell::RefCell::new(Vec::new());
        let attempt = || ready(Some(began.elapsed() >= seconds(5)));
        let report = |passed| results.borrow_mut().push((passed, began.elapsed().as_secs()));
        let probing = repeat(&probe, ProbeType::Readiness, || ready(Outcome::Success), attempt, report);
        tokio::time::timeout(seconds(700), probing).await.unwrap_err();
        assert_eq!(results.take(), [(false, 0), (true, 60), (true, 660)]);
    }
}

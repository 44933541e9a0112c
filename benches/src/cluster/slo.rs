//! The latencies of requests and pod starts, and upstream's objectives for their 99th percentiles.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::{Duration, Instant},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slo {
    Write,
    Get,
    List,
    /// The control plane's part of a pod start, which must fit into the same limit.
    PodBinding,
    PodStart,
}

impl Slo {
    pub fn limit(self) -> Duration {
        Duration::from_secs(match self {
            Slo::Write | Slo::Get => 1,
            Slo::List => 30,
            Slo::PodBinding | Slo::PodStart => 5,
        })
    }
}

/// A verb on a resource. Upstream's objectives hold for each by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Operation(pub Slo, pub &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Pending,
    Took(Duration),
    Failed,
}

#[derive(Clone, Copy, Debug)]
pub struct Sample {
    operation: Operation,
    began: Instant,
    outcome: Outcome,
}

impl Sample {
    /// What is pending counts with its age, so that a stall shows. A failure is slower than everything.
    fn latency(&self, now: Instant) -> Duration {
        match self.outcome {
            Outcome::Pending => now - self.began,
            Outcome::Took(latency) => latency,
            Outcome::Failed => Duration::MAX,
        }
    }
}

/// An operation that has begun. It is empty if nothing was recorded at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(Option<usize>);

#[derive(Default)]
pub struct Recorder {
    pub is_on: Cell<bool>,
    samples: RefCell<Vec<Sample>>,
    errors: RefCell<BTreeMap<(&'static str, String), (u64, String)>>,
}

impl Recorder {
    pub fn begin(&self, operation: Operation, began: Instant) -> Ticket {
        let mut samples = self.samples.borrow_mut();
        Ticket(self.is_on.get().then(|| {
            samples.push(Sample { operation, began, outcome: Outcome::Pending });
            samples.len() - 1
        }))
    }

    pub fn end(&self, ticket: Ticket, has_succeeded: bool, now: Instant) {
        if let Ticket(Some(index)) = ticket {
            let sample = &mut self.samples.borrow_mut()[index];
            sample.outcome = if has_succeeded { Outcome::Took(now - sample.began) } else { Outcome::Failed };
        }
    }

    pub fn since(&self, start: Instant) -> Vec<Sample> {
        self.samples.borrow().iter().filter(|sample| sample.began >= start).copied().collect()
    }

    /// Counts an error. Of those with the same `cause`, the first one's `message` is kept.
    pub fn error(&self, what: &'static str, cause: String, message: &str) {
        self.errors.borrow_mut().entry((what, cause)).or_insert_with(|| (0, message.to_owned())).0 += 1;
    }

    /// A line for each kind of error since the last call.
    pub fn take_errors(&self) -> Vec<String> {
        let line = |((what, cause), (count, message))| format!("{count} x {what}: {cause} {message}");
        self.errors.take().into_iter().map(line).collect()
    }
}

/// The number of samples and the 99th percentile of each group.
fn p99_by<K: Ord>(samples: &[Sample], now: Instant, key: impl Fn(&Sample) -> K) -> BTreeMap<K, (usize, Duration)> {
    let mut groups = BTreeMap::<K, Vec<Duration>>::new();
    for sample in samples {
        groups.entry(key(sample)).or_default().push(sample.latency(now));
    }
    let p99 = |mut latencies: Vec<Duration>| {
        let count = latencies.len();
        (count, *latencies.select_nth_unstable((count * 99).div_ceil(100) - 1).1)
    };
    groups.into_iter().map(|(key, latencies)| (key, p99(latencies))).collect()
}

pub fn p99_by_operation(samples: &[Sample], now: Instant) -> BTreeMap<Operation, (usize, Duration)> {
    p99_by(samples, now, |sample| sample.operation)
}

/// The latency of each sample of these operations.
pub fn latencies(samples: &[Sample], operations: &[Operation], now: Instant) -> impl Iterator<Item = Duration> {
    samples.iter().filter(|sample| operations.contains(&sample.operation)).map(move |sample| sample.latency(now))
}

/// For each objective, the seconds since `start` whose operations have missed it.
pub fn misses(samples: &[Sample], start: Instant, now: Instant) -> BTreeMap<Slo, Vec<u64>> {
    let seconds = p99_by(samples, now, |sample| (sample.operation.0, (sample.began - start).as_secs()));
    let mut misses = BTreeMap::<Slo, Vec<u64>>::new();
    for ((slo, second), _) in seconds.into_iter().filter(|((slo, _), (_, p99))| *p99 > slo.limit()) {
        misses.entry(slo).or_default().push(second);
    }
    misses
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Operation = Operation(Slo::Write, "write");
    const START: Operation = Operation(Slo::PodStart, "start");

    fn millis(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn recording() -> Recorder {
        Recorder { is_on: Cell::new(true), ..Recorder::default() }
    }

    #[test]
    fn failures_and_stalls_count_against_the_percentile() {
        let recorder = recording();
        let start = Instant::now();
        let p99 = || p99_by_operation(&recorder.since(start), start + millis(9000))[&WRITE].1;
        for latency in 1..=100 {
            recorder.end(recorder.begin(WRITE, start), true, start + millis(latency));
        }
        assert_eq!(p99(), millis(99));
        let stalled = [recorder.begin(WRITE, start), recorder.begin(WRITE, start)];
        assert_eq!(p99(), millis(9000));
        stalled.into_iter().for_each(|ticket| recorder.end(ticket, false, start));
        assert_eq!(p99(), Duration::MAX);
    }

    #[test]
    fn each_operation_is_held_to_its_own_limit_in_the_second_of_its_start() {
        let recorder = recording();
        let start = Instant::now();
        for (operation, began, latency) in
            [(WRITE, 100, 999), (WRITE, 2500, 1001), (START, 7000, 4000), (START, 5000, 6000)]
        {
            recorder.end(recorder.begin(operation, start + millis(began)), true, start + millis(began + latency));
        }
        let misses = misses(&recorder.since(start), start, start + millis(60_000));
        assert_eq!(misses, [(Slo::Write, vec![2]), (Slo::PodStart, vec![5])].into());
    }
}

//! After a stretch of load: reads all that the members hold, and gives it to the checkers with what clients were told.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use jepsen::check::{
    history::{Event, FaultNote, FaultPhase, History, Keys, Outcome, Range, Request, Response},
    ledger, linearizability, serializable,
    store::Store,
    verdict::Verdict,
    watch,
};
use rand::{Rng as _, rngs::StdRng};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::{
    load,
    process::{Cluster, Node},
    test::{client::Endpoint, convergence, recorder::Recorder, watching, wire::Caller},
};

const REQUEST_LIMIT: Duration = Duration::from_secs(30);
/// From each member.
const PAST_READS: usize = 7;
const ANOMALIES_SHOWN: usize = 10;
/// Faults are not taken down one by one here: any member may end at any time.
const ANY_FAULT: &str = "any";

pub struct Verifier {
    recorder: Arc<Recorder>,
    /// Every version of every key, as far as it was judged.
    truth: Store,
    /// What is before this revision may be gone.
    compacted: i64,
    /// How many operations at the beginning of this stretch are the unanswered ones of the last.
    carried: usize,
}

impl Verifier {
    /// Of a store that has no keys of the load at the revision that `recorder` knows.
    pub fn new(recorder: &Arc<Recorder>) -> Verifier {
        let revision = recorder.revision();
        begin_stretch(recorder);
        Verifier { recorder: Arc::clone(recorder), truth: Store::new(revision, []), compacted: revision, carried: 0 }
    }

    /// A revision for the next compaction: after all before, and one that was judged.
    pub fn choose_compaction(&mut self, random: &mut StdRng) -> Option<i64> {
        (self.compacted < self.truth.revision()).then(|| {
            self.compacted = random.random_range(self.compacted + 1..=self.truth.revision());
            self.compacted
        })
    }

    /// Checks a cluster to which nobody writes any more, with all that was done since the last check.
    pub async fn check(&mut self, cluster: &Cluster, random: &mut StdRng) -> Result<()> {
        let endpoints: Vec<Endpoint> = cluster.endpoints().iter().map(|url| Endpoint::of(url)).collect();
        let (revision, told) = (convergence::converge(&endpoints).await?.revision, self.recorder.revision());
        ensure!(revision >= told, "the store is at {revision}, but {told} was told");
        for node in &cluster.nodes {
            self.read(node, revision, random).await.with_context(|| format!("reading all of {}", node.name()))?;
        }
        let history = self.recorder.take();
        self.truth = judge(&history, &self.truth, revision)?;
        begin_stretch(&self.recorder);
        // What was not answered may still be done.
        for operation in history.operations()?.into_iter().skip(std::mem::take(&mut self.carried)) {
            if let Outcome::Unknown { .. } = operation.outcome {
                self.recorder.note(self.recorder.process(load::NAME), None, Event::Invoke(operation.request));
                self.carried += 1;
            }
        }
        Ok(())
    }

    /// A member's whole history, and its keys at some revisions and now.
    async fn read(&self, node: &Node, newest: i64, random: &mut StdRng) -> Result<()> {
        watching::read(&self.recorder, node.channel(), self.compacted + 1..=newest).await?;
        let past = (0..PAST_READS).map(|_| (random.random_range(self.compacted..=newest), true));
        for (revision, serializable) in past.chain([(0, true), (0, false)]) {
            let range = Range { keys: Keys::prefix(load::NAME), revision, serializable, ..Range::default() };
            ask(&self.recorder, node.channel(), Request::Range(range)).await?;
        }
        Ok(())
    }
}

fn begin_stretch(recorder: &Recorder) {
    let (name, nodes, counters) = (ANY_FAULT.to_owned(), Vec::new(), Default::default());
    recorder.fault(FaultNote { fault: 0, name, nodes, phase: FaultPhase::Begin, counters });
}

/// One request, taken down as that of a process of its own.
pub async fn ask(recorder: &Recorder, channel: Channel, request: Request) -> Result<Response> {
    let process = recorder.process(load::NAME);
    recorder.note(process, None, Event::Invoke(request.clone()));
    let response = timeout(REQUEST_LIMIT, Caller { channel, token: None }.send(&request)).await??;
    recorder.note(process, None, Event::Ok(response.clone()));
    Ok(response)
}

/// The store after a history that began with `before`, and whose watchers have had the time to see `quiet_at`.
pub fn judge(history: &History, before: &Store, quiet_at: i64) -> Result<Store> {
    let (verdict, truth) = linearizability::replay(history, before)?;
    require(verdict)?;
    let truth = truth.context("an order leaves a store")?;
    let verdict = ledger::check(history, &truth)?.and(serializable::check(history, &truth, &[ANY_FAULT])?);
    require(verdict.and(watch::check(history, &truth, Some(quiet_at))))?;
    Ok(truth)
}

fn require(mut verdict: Verdict) -> Result<()> {
    verdict.anomalies.truncate(ANOMALIES_SHOWN);
    ensure!(verdict.passes(), "{verdict}");
    Ok(())
}

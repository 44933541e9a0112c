//! Writers, readers and watchers that go on through faults, as fast as they can. [`crate::verify`] judges what they saw.

use std::{
    collections::BTreeMap,
    error::Error as _,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use jepsen::check::history::{
    Answer, Compare, CompareResult, CompareTarget, DeleteRange, Keys, Put, Range, Request, Txn, TxnOp, WatchRequest,
};
use parking_lot::Mutex;
use rand::Rng as _;
use tokio::{sync::watch, task::JoinSet, time::timeout};
use tonic::{Code, Status};

use crate::test::{
    client::{Choice, Client, Context, Unanswered},
    convergence::{self, CONVERGENCE_LIMIT},
    recorder::Recorder,
    run::named,
    watching,
};

/// Of the workload, and of all its keys.
pub const NAME: &str = "load";
const WATCHERS: u64 = 3;
const REQUEST_LIMIT: Duration = Duration::from_secs(1);
const READ_INTERVAL: Duration = Duration::from_millis(25);
const KEYS_PER_WRITER: u32 = 20;
const SHARED_KEYS: u32 = 2;
const VALUE_BYTES_MAX: usize = 200;
const LARGE_VALUE_BYTES_MAX: usize = 16 * 1024;

/// What all clients together have been told.
pub struct Progress {
    pub recorder: Arc<Recorder>,
    acknowledged: watch::Sender<u64>,
    silence: Mutex<Silence>,
}

struct Silence {
    since: Instant,
    longest: Duration,
    /// Since the last step of a run was taken note of.
    longest_of_step: Duration,
}

/// Where clients reach the members, which may come and go.
pub type Endpoints = watch::Receiver<Vec<String>>;

impl Progress {
    pub fn new() -> Progress {
        Progress {
            recorder: Arc::new(Recorder::new()),
            acknowledged: watch::Sender::new(0),
            silence: Mutex::new(Silence {
                since: Instant::now(),
                longest: Duration::ZERO,
                longest_of_step: Duration::ZERO,
            }),
        }
    }

    /// Writes so far.
    pub fn acknowledged(&self) -> u64 {
        *self.acknowledged.borrow()
    }

    pub fn acknowledge(&self) {
        self.acknowledged.send_modify(|count| *count += 1);
        self.silence.lock().end();
    }

    /// Waits for so many more acknowledged writes.
    pub async fn wait_for(&self, more: u64, limit: Duration) -> Result<()> {
        let mut acknowledged = self.acknowledged.subscribe();
        let target = *acknowledged.borrow() + more;
        // Mapped at once, because the answer holds the channel's lock, against which writers wait.
        let reached = timeout(limit, acknowledged.wait_for(|count| *count >= target)).await.map(drop);
        let count = *acknowledged.borrow();
        reached
            .with_context(|| format!("{} of {more} writes were acknowledged within {limit:?}", count + more - target))
    }

    /// The longest time without any acknowledged write while there was load.
    pub fn longest_silence(&self) -> Duration {
        self.silence.lock().longest
    }

    /// The longest time without an acknowledged write since this was asked last, the present one included.
    pub fn longest_silence_of_step(&self) -> Duration {
        let mut silence = self.silence.lock();
        let present = silence.since.elapsed();
        std::mem::take(&mut silence.longest_of_step).max(present)
    }
}

impl Silence {
    fn end(&mut self) {
        let elapsed = self.since.elapsed();
        self.longest = self.longest.max(elapsed);
        self.longest_of_step = self.longest_of_step.max(elapsed);
        self.since = Instant::now();
    }
}

/// What the clients of one load went through.
#[derive(Default)]
pub struct Done {
    /// How often which error was answered, or none.
    pub failures: BTreeMap<String, u64>,
    /// Errors that tell a client not to try again.
    pub final_failures: Vec<String>,
    /// The longest that one client had to try again and again.
    pub longest_outage: Duration,
}

impl Done {
    fn add(&mut self, other: Done) {
        for (failure, count) in other.failures {
            *self.failures.entry(failure).or_default() += count;
        }
        self.final_failures.extend(other.final_failures);
        self.longest_outage = self.longest_outage.max(other.longest_outage);
    }
}

/// Running clients.
pub struct Load {
    clients: JoinSet<Done>,
    watchers: JoinSet<()>,
    stop: watch::Sender<bool>,
    quiet: watch::Sender<Option<i64>>,
    context: Context,
    progress: Arc<Progress>,
}

impl Load {
    pub fn start(endpoints: &Endpoints, writers: u32, progress: &Arc<Progress>, seed: u64) -> Load {
        let (stop, quiet, writers) = (watch::Sender::new(false), watch::Sender::new(None), u64::from(writers));
        let context = Context {
            workload: NAME,
            recorder: Arc::clone(&progress.recorder),
            endpoints: named(endpoints.clone()),
            stopped: stop.subscribe(),
            quiet: quiet.subscribe(),
            seed,
            processes: writers,
            rate: f64::INFINITY,
        };
        let client = |index: u64| Client::choosing(&context, index, Choice::AfterFailure);
        let start_revision = progress.recorder.revision() + 1;
        let watch = |mut client: Client| async move {
            let all = WatchRequest { keys: Keys::all(), start_revision, ..WatchRequest::default() };
            watching::watch(&mut client, all, None).await;
        };
        let watchers = (0..WATCHERS).map(client).map(watch).collect();
        let process = |index: u64| Process {
            index,
            client: client(index),
            progress: Arc::clone(progress),
            done: Done::default(),
            failing_since: None,
        };
        progress.silence.lock().since = Instant::now();
        let mut clients: JoinSet<Done> = (0..writers).map(process).map(Process::write).collect();
        clients.spawn(process(writers).read(writers));
        Load { clients, watchers, stop, quiet, context, progress: Arc::clone(progress) }
    }

    /// Stops the clients, and waits until the watchers have seen all.
    pub async fn stop(mut self) -> Result<Done> {
        self.progress.silence.lock().end();
        self.stop.send_replace(true);
        let mut all = Done::default();
        while let Some(done) = self.clients.join_next().await {
            all.add(done?);
        }
        let endpoints = self.context.endpoints.borrow().clone();
        let newest = timeout(CONVERGENCE_LIMIT, convergence::newest_revision_of(&endpoints)).await;
        self.quiet.send_replace(Some(newest.context("a member serves no linearizable read")?));
        timeout(CONVERGENCE_LIMIT, self.watchers.join_all()).await.context("a watcher does not get to the end")?;
        Ok(all)
    }
}

struct Process {
    index: u64,
    client: Client,
    progress: Arc<Progress>,
    done: Done,
    failing_since: Option<Instant>,
}

/// Whether a client that gets this error may hope for better from another attempt, here or elsewhere. What has a source
/// was said by the connection, not by a member.
fn is_curable(status: &Status) -> bool {
    // An etcd that was removed answers so, without a code of its own, in its last moments.
    let removed = status.message() == "raft: stopped";
    // It sends a client to the other members.
    let learner = status.message() == "etcdserver: rpc not supported for learner";
    let passing = matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled);
    removed || learner || passing || status.source().is_some()
}

impl Process {
    async fn write(mut self) -> Done {
        while !self.client.is_stopped() {
            let Some(request) = self.change().await else { continue };
            let answer = self.ask(request).await;
            if let Some(
                Answer::Put { .. } | Answer::DeleteRange { deleted: 1, .. } | Answer::Txn { succeeded: true, .. },
            ) = answer
            {
                self.progress.acknowledge();
            }
        }
        self.done
    }

    async fn read(mut self, writers: u64) -> Done {
        while self.client.wait(READ_INTERVAL).await {
            let keys = Keys::prefix(format!("{NAME}/key/{}/", self.client.random.random_range(0..writers)));
            let serializable = self.client.random.random();
            self.ask(Request::Range(Range { keys, serializable, ..Range::default() })).await;
        }
        self.done
    }

    async fn change(&mut self) -> Option<Request> {
        let own = format!("{NAME}/key/{}/{}", self.index, self.client.random.random_range(0..KEYS_PER_WRITER));
        Some(match self.client.random.random_range(0..10) {
            0 => Request::DeleteRange(DeleteRange { keys: Keys::one(own), prev_kv: false }),
            1 => {
                let pair = ["a", "b"].map(|half| TxnOp::Put(self.put(format!("{NAME}/pair/{}/{half}", self.index))));
                Request::Txn(Txn { success: pair.into(), ..Txn::default() })
            }
            2..4 => Request::Txn(self.replace_shared().await?),
            _ => Request::Put(self.put(own)),
        })
    }

    /// Reads a key that all write, to replace it if nobody else has meanwhile.
    async fn replace_shared(&mut self) -> Option<Txn> {
        let key = format!("{NAME}/shared/{}", self.client.random.random_range(0..SHARED_KEYS));
        let keys = Keys::one(key.clone());
        let read = self.ask(Request::Range(Range { keys: keys.clone(), ..Range::default() })).await;
        let Some(Answer::Range { kvs, .. }) = read else { return None };
        let target = CompareTarget::ModRevision(kvs.first().map_or(0, |kv| kv.mod_revision));
        let compares = vec![Compare { keys, result: CompareResult::Equal, target }];
        Some(Txn { compares, success: vec![TxnOp::Put(self.put(key))], failure: Vec::new() })
    }

    /// With a value that is written nowhere else.
    fn put(&mut self, key: String) -> Put {
        let random = &mut self.client.random;
        let limit = if random.random_ratio(1, 50) { LARGE_VALUE_BYTES_MAX } else { VALUE_BYTES_MAX };
        let filling = char::from(random.random_range(b'a'..=b'z')).to_string().repeat(random.random_range(0..limit));
        Put { key: key.into(), value: format!("{}:{filling}", self.client.recorder().value()).into(), ..Put::default() }
    }

    async fn ask(&mut self, request: Request) -> Option<Answer> {
        let (begin, caller, node) = (Instant::now(), self.client.caller(), self.client.node().to_owned());
        let mut refusal = None;
        let sent = async { caller.send(&request).await.map_err(|status| Unanswered::of(refusal.insert(status))) };
        let response = self.client.attempt(REQUEST_LIMIT, request.clone(), sent).await;
        if let Some(since) = self.failing_since {
            self.done.longest_outage = self.done.longest_outage.max(since.elapsed());
        }
        if let Some(response) = response {
            self.failing_since = None;
            return Some(response.answer);
        }
        self.failing_since.get_or_insert(begin);
        let failure = match &refusal {
            Some(status) => format!("{:?}: {}", status.code(), status.message()),
            None => format!("no answer within {REQUEST_LIMIT:?}"),
        };
        if refusal.is_some_and(|status| !is_curable(&status)) {
            self.done.final_failures.push(format!("{failure} (from {node})"));
        }
        *self.done.failures.entry(failure).or_default() += 1;
        None
    }
}

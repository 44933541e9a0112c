//! Lists and watches a resource, with the requests and the backoff of client-go's reflector.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use tokio::{
    task::{JoinHandle, spawn_local},
    time::sleep,
};

use super::{
    client::{Client, Error, Verb},
    message::{Frames, Object},
    slo::{Operation, Slo},
};

const LIST: Operation = Operation(Slo::List, "list before a watch");

pub enum Event<'a> {
    /// All objects follow as `Changed`, up to `Listed`.
    Listing,
    Listed,
    Changed(Object<'a>),
    Deleted(Object<'a>),
}

/// Ends its task when dropped.
pub struct Task(JoinHandle<()>);

impl Task {
    pub fn spawn(future: impl Future<Output = ()> + 'static) -> Task {
        Task(spawn_local(future))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// What the reflectors of a cluster have in common.
pub struct Reflectors {
    /// Whether the first objects come in the watch itself, as since client-go 1.35.
    uses_watch_list: bool,
    wanted: Cell<usize>,
    open: Cell<usize>,
}

/// Adds one to a counter for as long as it lives.
struct Counted<'a>(&'a Cell<usize>);

impl<'a> Counted<'a> {
    fn new(counter: &'a Cell<usize>) -> Self {
        counter.set(counter.get() + 1);
        Counted(counter)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Reflectors {
    pub fn new(uses_watch_list: bool) -> Rc<Reflectors> {
        Rc::new(Reflectors { uses_watch_list, wanted: Cell::new(0), open: Cell::new(0) })
    }

    pub fn open_watches(&self) -> usize {
        self.open.get()
    }

    pub fn missing_watches(&self) -> usize {
        self.wanted.get() - self.open.get()
    }

    /// Follows the objects at `path` that the field selector matches. The server is asked to end each watch after one
    /// to two times `minutes`.
    pub fn start(
        self: &Rc<Self>,
        client: &Rc<Client>,
        (path, selector): (&str, &str),
        minutes: u64,
        handler: impl FnMut(Event<'_>) + 'static,
    ) -> Task {
        self.start_at(client, format!("{path}?fieldSelector={}", selector.replace('=', "%3D")), minutes, handler)
    }

    /// Like [`start`](Self::start). `target` is a path with a query.
    pub fn start_at(
        self: &Rc<Self>,
        client: &Rc<Client>,
        target: String,
        minutes: u64,
        handler: impl FnMut(Event<'_>) + 'static,
    ) -> Task {
        let reflector = Reflector {
            all: self.clone(),
            client: client.clone(),
            target,
            min_timeout: minutes * 60,
            version: String::new(),
            handler: Box::new(handler),
        };
        Task::spawn(reflector.run())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    WatchList,
    List,
    Watch,
}

/// The step after one that has ended with `error`, and whether the backoff comes first. `first` is how to start over.
fn next_step(step: Step, error: Option<&Error>, first: Step) -> (Step, bool) {
    match (step, error) {
        (Step::List, None) => (Step::Watch, false),
        (_, None) => (step, false),
        (Step::WatchList | Step::Watch, Some(Error::Refused | Error::Status(429, _))) => (step, true),
        (Step::WatchList, Some(_)) => (Step::List, false),
        (Step::List | Step::Watch, Some(_)) => (first, true),
    }
}

/// Doubles from 0.8 to 30 s, and starts over every two minutes.
struct Backoff {
    delays: host::backoff::Backoff,
    since: Instant,
}

impl Backoff {
    fn new(now: Instant) -> Backoff {
        Backoff { delays: host::backoff::Backoff::new(Duration::from_millis(800), Duration::from_secs(30)), since: now }
    }

    /// `jitter`, from 0 to 1, adds up to the same again.
    fn next(&mut self, now: Instant, jitter: f64) -> Duration {
        if now - self.since > Duration::from_secs(120) {
            *self = Backoff::new(now);
        }
        self.delays.next_delay().mul_f64(1.0 + jitter)
    }
}

struct Reflector {
    all: Rc<Reflectors>,
    client: Rc<Client>,
    target: String,
    min_timeout: u64,
    version: String,
    handler: Box<dyn FnMut(Event<'_>)>,
}

impl Reflector {
    async fn run(mut self) {
        let all = self.all.clone();
        let _wanted = Counted::new(&all.wanted);
        let first = if all.uses_watch_list { Step::WatchList } else { Step::List };
        let mut step = first;
        let mut backoff = Backoff::new(Instant::now());
        loop {
            let result = if step == Step::List { Box::pin(self.list()).await } else { self.watch(&mut step).await };
            if let Err(error) = &result {
                if step != Step::List {
                    self.client.count_error("watch", error);
                }
                // The version is too old or too new for the server.
                if step != Step::Watch && (error.is_status(410) || error.is_status(504)) {
                    self.version.clear();
                }
            }
            let (next, backs_off) = next_step(step, result.as_ref().err(), first);
            step = next;
            if backs_off {
                sleep(backoff.next(Instant::now(), rand::random())).await;
            }
        }
    }

    async fn list(&mut self) -> Result<(), Error> {
        let version = if self.version.is_empty() { "0" } else { &self.version };
        let body = self.client.call(LIST, Verb::GET, &format!("{}&resourceVersion={version}", self.target)).await?;
        let list = Object::unwrap(&body).ok_or_else(|| Error::Transport("a list is not in protobuf".into()))?;
        (self.handler)(Event::Listing);
        list.list_items().for_each(|item| (self.handler)(Event::Changed(item)));
        (self.handler)(Event::Listed);
        list.list_version().clone_into(&mut self.version);
        Ok(())
    }

    /// Runs one watch to its end. A `WatchList` step becomes `Watch` when its initial events are complete.
    async fn watch(&mut self, step: &mut Step) -> Result<(), Error> {
        let began = Instant::now();
        let mut body = {
            let initial = "&sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
            let path = format!(
                "{}&watch=true&allowWatchBookmarks=true&resourceVersion={}&timeoutSeconds={}{}",
                self.target,
                self.version,
                rand::random_range(self.min_timeout..2 * self.min_timeout),
                if *step == Step::WatchList { initial } else { "" },
            );
            Box::pin(self.client.open(&Verb::GET, &path)).await?
        };
        let mut open = (*step == Step::Watch).then(|| Counted::new(&self.all.open));
        if open.is_none() {
            (self.handler)(Event::Listing);
        }
        let mut frames = Frames::default();
        let mut has_events = false;
        // A broken connection is an ordinary end.
        while let Ok(Some(chunk)) = body.chunk().await {
            frames.push(&chunk);
            while let Some((kind, object)) = frames.next_event() {
                has_events = true;
                match kind {
                    "ADDED" | "MODIFIED" => (self.handler)(Event::Changed(object)),
                    "DELETED" => (self.handler)(Event::Deleted(object)),
                    "BOOKMARK" if open.is_none() && object.ends_initial_events() => {
                        (*step, open) = (Step::Watch, Some(Counted::new(&self.all.open)));
                        (self.handler)(Event::Listed);
                    }
                    "BOOKMARK" => {}
                    _ => return Err(Error::Status(object.status_code(), object.status_message().to_owned())),
                }
                if open.is_some() {
                    object.version().clone_into(&mut self.version);
                }
            }
        }
        if !has_events && began.elapsed() < Duration::from_secs(1) {
            return Err(Error::Transport("very short watch".into()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};

    #[test]
    fn a_watch_resumes_after_an_outage_and_lists_again_after_other_errors() {
        let status = |code| Some(Error::Status(code, String::new()));
        for (step, error, expected) in [
            (Watch, None, (Watch, false)),
            (Watch, Some(Error::Refused), (Watch, true)),
            (Watch, status(429), (Watch, true)),
            (Watch, status(410), (WatchList, true)),
            (WatchList, Some(Error::Refused), (WatchList, true)),
            (WatchList, status(403), (List, false)),
            (List, status(403), (WatchList, true)),
            (List, None, (Watch, false)),
        ] {
            assert_eq!(next_step(step, error.as_ref(), WatchList), expected, "{step:?} {error:?}");
        }
    }

    #[test]
    fn the_backoff_doubles_to_its_cap_and_starts_over() {
        let now = Instant::now();
        let mut backoff = Backoff::new(now);
        let delays: Vec<u128> = (0..8).map(|_| backoff.next(now, 0.0).as_millis()).collect();
        assert_eq!(delays, [800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000]);
        assert_eq!(backoff.next(now + Duration::from_secs(121), 1.0), Duration::from_millis(1600));
    }
}

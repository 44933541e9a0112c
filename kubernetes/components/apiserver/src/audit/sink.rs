//! The queue in front of an audit backend: backpressure, batching and truncation.

use std::sync::Arc;

use serde_json::Value;
use tokio::{
    runtime::Handle,
    sync::{
        mpsc::{self, error::TrySendError},
        oneshot,
    },
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::config::audit::{Delivery, Mode, Truncation};

/// The capacity of the queue, in events.
const QUEUE_CAPACITY: usize = 10_000;
/// The maximum number of events in a batch.
const MAX_BATCH_SIZE: usize = 400;

/// An event, and an optional channel that is notified once the event is written.
type Entry = (Arc<Value>, Option<oneshot::Sender<()>>);

pub struct Sink {
    entries: mpsc::Sender<Entry>,
    mode: Mode,
    runtime: Handle,
}

pub struct Queue {
    entries: mpsc::Receiver<Entry>,
    truncation: Option<Truncation>,
    /// The event that did not fit into the previous batch.
    carried_over: Option<(String, Option<oneshot::Sender<()>>)>,
    pub stopping: CancellationToken,
}

#[derive(Default)]
pub struct Batch {
    /// The events, serialized as JSON.
    pub events: Vec<String>,
    waiting: Vec<oneshot::Sender<()>>,
}

pub fn new(Delivery { mode, truncation }: Delivery, stopping: CancellationToken) -> (Sink, Queue) {
    let (sender, entries) = mpsc::channel(QUEUE_CAPACITY);
    (
        Sink { entries: sender, mode, runtime: Handle::current() },
        Queue { entries, truncation, carried_over: None, stopping },
    )
}

impl Sink {
    /// Called before a request is served, with its first event unless that is omitted. False rejects the request.
    pub async fn admit(&self, arrival: Option<&Arc<Value>>) -> bool {
        if self.mode == Mode::Batch {
            arrival.into_iter().for_each(|event| self.record(event.clone()));
            return true;
        }
        let is_strict = self.mode == Mode::BlockingStrict;
        let Ok(permit) = self.entries.reserve().await else { return !is_strict };
        let Some(event) = arrival else { return true };
        let (written, confirmation) = oneshot::channel();
        permit.send((event.clone(), is_strict.then_some(written)));
        !is_strict || confirmation.await.is_ok()
    }

    /// Called before the response is sent. In the blocking modes, a client with a response finds its event in the log.
    pub async fn record_completion(&self, event: Arc<Value>) {
        if self.mode == Mode::Batch {
            return self.record(event);
        }
        let (written, confirmation) = oneshot::channel();
        self.push((event, Some(written)));
        // The request has already taken effect, so a failed write cannot fail it.
        drop(confirmation.await);
    }

    /// Queues an event of an admitted request without waiting. The number of admitted requests bounds these events.
    pub fn record(&self, event: Arc<Value>) {
        self.push((event, None));
    }

    fn push(&self, entry: Entry) {
        let Err(TrySendError::Full(entry)) = self.entries.try_send(entry) else { return };
        if self.mode == Mode::Batch {
            return warn!("the audit queue is full; dropping an event");
        }
        let entries = self.entries.clone();
        self.runtime.spawn(async move {
            if entries.send(entry).await.is_err() {
                warn!("the server is shutting down; dropping an audit event");
            }
        });
    }
}

impl Queue {
    /// The next batch, or `None` once the server has stopped and the queue is drained.
    pub async fn next(&mut self) -> Option<Batch> {
        let mut batch = Batch::default();
        let mut bytes = 0;
        while batch.events.len() < MAX_BATCH_SIZE {
            let (text, written) = match self.carried_over.take() {
                Some(carried_over) => carried_over,
                None => {
                    let entry = if batch.events.is_empty() { self.wait().await } else { self.entries.try_recv().ok() };
                    let Some((event, written)) = entry else { break };
                    let Some(text) = self.text(event) else { continue };
                    (text, written)
                }
            };
            bytes += text.len();
            if !batch.events.is_empty() && self.truncation.is_some_and(|limits| bytes > limits.batch) {
                self.carried_over = Some((text, written));
                break;
            }
            batch.events.push(text);
            batch.waiting.extend(written);
        }
        (!batch.events.is_empty()).then_some(batch)
    }

    async fn wait(&mut self) -> Option<Entry> {
        loop {
            tokio::select! {
                entry = self.entries.recv() => return entry,
                () = self.stopping.cancelled(), if !self.entries.is_closed() => self.entries.close(),
            }
        }
    }

    fn text(&self, event: Arc<Value>) -> Option<String> {
        let fits = |text: &String| self.truncation.is_none_or(|limits| text.len() < limits.event);
        let whole = event.to_string();
        if fits(&whole) {
            return Some(whole);
        }
        let mut event = Arc::unwrap_or_clone(event);
        event.as_object_mut()?.retain(|name, _| !matches!(name.as_str(), "requestObject" | "responseObject"));
        event["annotations"]["audit.k8s.io/truncated"] = "true".into();
        let truncated = Some(event.to_string()).filter(fits);
        if truncated.is_none() {
            warn!("dropping an audit event that is too large even after truncation");
        }
        truncated
    }
}

impl Batch {
    /// Notifies the waiting requests of success. Dropping the batch instead signals failure.
    pub fn confirm(self) {
        for written in self.waiting {
            // The request may have been cancelled: ignore a closed channel.
            let _ = written.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use serde_json::json;

    use super::*;

    /// Overfills the queue by one event. Returns how many events arrive, and whether a new request had to wait.
    async fn overflow(mode: Mode) -> (usize, bool) {
        let (sink, mut queue) = new(Delivery { mode, truncation: None }, CancellationToken::new());
        (0..=QUEUE_CAPACITY).for_each(|number| sink.record(Arc::new(json!(number))));
        let waits = poll!(Box::pin(sink.admit(None))).is_pending();
        drop(sink);
        let mut count = 0;
        while let Some(batch) = queue.next().await {
            count += batch.events.len();
        }
        (count, waits)
    }

    #[tokio::test]
    async fn a_full_queue_blocks_requests_or_drops_events() {
        assert_eq!(overflow(Mode::Blocking).await, (QUEUE_CAPACITY + 1, true));
        assert_eq!(overflow(Mode::Batch).await, (QUEUE_CAPACITY, false));
    }

    #[tokio::test]
    async fn batches_stay_below_their_size() {
        let truncation = Some(Truncation { event: 12, batch: 25 });
        let (sink, mut queue) = new(Delivery { mode: Mode::Batch, truncation }, CancellationToken::new());
        for text in ["aa", "too large", "bb", "cc"] {
            sink.record(Arc::new(json!({"a": text})));
        }
        assert_eq!(queue.next().await.unwrap().events, [r#"{"a":"aa"}"#, r#"{"a":"bb"}"#]);
        assert_eq!(queue.next().await.unwrap().events, [r#"{"a":"cc"}"#]);
    }
}

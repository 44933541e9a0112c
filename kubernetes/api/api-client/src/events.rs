//! The event recorder. It counts repeated events, rate-limits them for each object, and never blocks its caller.

use std::{
    collections::HashSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    num::NonZeroUsize,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api_types::{
    ApiObject, Json, Map, Str, Time,
    core::{self, EventSource, ObjectReference},
    meta::ObjectMeta,
};
use http::Method;
use lru::LruCache;
use schema::{Object, ObjectExt};
use serde_json::json;
use time::OffsetDateTime;
use tokio::{sync::mpsc, time::Instant};
use tracing::{debug, warn};

use crate::{Client, Error, Patch, resource::EVENTS};

/// The number of events that can wait to be written; further ones are dropped.
const QUEUE_LENGTH: usize = 1000;
/// As upstream, an event is sent this many times while the API server does not answer, with this delay between them.
const ATTEMPTS_MAX: usize = 12;
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// After this many different messages, similar events are aggregated into one.
const SIMILAR: usize = 10;
const SIMILAR_WITHIN: Duration = Duration::from_secs(600);
/// The spam filter's token bucket for each object and event type.
const BURST: f64 = 25.0;
const REFILL_INTERVAL: Duration = Duration::from_secs(300);
/// The size of the correlator's caches.
const CACHE_SIZE: NonZeroUsize = NonZeroUsize::new(4096).unwrap();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Normal,
    Warning,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct EventRecorder {
    component: Arc<str>,
    host: Arc<str>,
    sender: mpsc::Sender<Event>,
    dropped: Arc<AtomicU64>,
}

struct Event {
    /// `involvedObject`
    about: ObjectReference,
    kind: Kind,
    reason: String,
    message: String,
    annotations: Map<Str>,
    at: OffsetDateTime,
}

impl EventRecorder {
    /// `component` and `host` name the source; `host` may be empty.
    pub fn new(client: Client, component: &str, host: &str) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let writer = Writer {
            client,
            component: component.into(),
            host: host.into(),
            written: LruCache::sparse(CACHE_SIZE),
            similar: LruCache::sparse(CACHE_SIZE),
            buckets: LruCache::sparse(CACHE_SIZE),
        };
        host::task::spawn(writer.run(receiver));
        Self { component: component.into(), host: host.into(), sender, dropped: Arc::default() }
    }

    /// `object` needs its kind and apiVersion.
    pub fn event(&self, object: &Object, kind: Kind, reason: &str, message: impl Into<String>) {
        self.event_at(object, "", kind, reason, message);
    }

    /// Records an event about a field path of the object, such as `spec.containers{web}`.
    pub(crate) fn event_at(&self, object: &Object, part: &str, kind: Kind, reason: &str, message: impl Into<String>) {
        let about = ObjectReference {
            api_version: object.text("/apiVersion").into(),
            kind: object.text("/kind").into(),
            namespace: object.namespace().into(),
            name: object.name().into(),
            uid: object.uid().into(),
            resource_version: object.resource_version().into(),
            field_path: part.into(),
            ..ObjectReference::default()
        };
        self.record_for(about, kind, reason, message);
    }

    /// Records an event about a typed object.
    pub fn record(&self, object: &dyn ApiObject, kind: Kind, reason: &str, message: impl Into<String>) {
        self.record_for(object.object_reference(), kind, reason, message);
    }

    /// Records an event about whatever `about` refers to, such as one container of a pod.
    pub fn record_for(&self, about: ObjectReference, kind: Kind, reason: &str, message: impl Into<String>) {
        self.record_annotated(about, Map::new(), kind, reason, message.into());
    }

    /// Records an event with annotations. A series of equal events keeps those of its first.
    pub fn record_annotated(
        &self,
        about: ObjectReference,
        annotations: Map<Str>,
        kind: Kind,
        reason: &str,
        message: String,
    ) {
        debug!(component = %self.component, host = %self.host, object = %about.name, reason, message, "event");
        let event =
            Event { about, kind, reason: reason.to_owned(), message, annotations, at: OffsetDateTime::now_utc() };
        if self.sender.try_send(event).is_err() {
            // A burst drops thousands, so only every power of two is logged.
            let dropped = self.dropped.fetch_add(1, Ordering::Relaxed) + 1;
            if dropped.is_power_of_two() {
                warn!(reason, dropped, "events dropped: the queue is full");
            }
        }
    }
}

struct Writer {
    client: Client,
    component: String,
    host: String,
    /// The name and count of the stored Event for each series of equal events.
    written: LruCache<String, (String, i64)>,
    /// The hashes of similar events' messages, and the time of the last one. A message can have any length.
    similar: LruCache<String, (HashSet<u64>, Instant)>,
    /// The remaining tokens of each object, and when they were counted.
    buckets: LruCache<String, (f64, Instant)>,
}

impl Writer {
    async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        while let Some(event) = events.recv().await {
            if let Err(error) = self.write(event).await {
                warn!(%error, "event not written");
            }
        }
    }

    async fn write(&mut self, event: Event) -> Result<(), Error> {
        let about = format!("{}\0{}", event.about.uid, event.about.name);
        if !self.passes_spam_filter(&format!("{about}\0{:?}", event.kind)) {
            return Ok(());
        }
        let similar_key = format!("{about}\0{:?}\0{}", event.kind, event.reason);
        let (key, message) = self.aggregate(similar_key, &event);
        let at = Time::from(event.at);
        let namespace = event.about.namespace.non_empty().unwrap_or("default");

        let equal = self.written.get_mut(&key).map(|(name, count)| {
            *count += 1;
            (name.clone(), *count)
        });
        if let Some((name, count)) = equal {
            let patch = Patch::Strategic(json!({"count": count, "lastTimestamp": at.to_string(), "message": message}));
            match with_retries(|| self.client.patch_bytes(EVENTS.path(namespace, &name), &patch)).await {
                // The stored Event has expired, so a new one is created.
                Err(error) if error.is_not_found() => {}
                other => return other.map(drop),
            }
        }
        let name = format!("{}.{:x}", event.about.name, event.at.unix_timestamp_nanos());
        let component = &self.component;
        let host = &self.host;
        let object = core::Event {
            metadata: ObjectMeta { annotations: event.annotations, ..ObjectMeta::named(namespace, &name) },
            involved_object: event.about.clone(),
            type_: format!("{:?}", event.kind).into(),
            reason: event.reason.into(),
            message: message.into(),
            source: EventSource { component: component.into(), host: host.into(), ..EventSource::default() },
            reporting_component: component.into(),
            reporting_instance: host.into(),
            first_timestamp: Some(at),
            last_timestamp: Some(at),
            count: 1,
            ..core::Event::default()
        };
        let path = EVENTS.path(namespace, "");
        let written =
            with_retries(|| self.client.request_bytes(Method::POST, &path, Some(object.to_json_bytes()))).await;
        self.written.put(key, (name, 1));
        match written {
            // A terminating namespace accepts no new events. An existing one is from an attempt without a response.
            Err(error) if error.is_namespace_terminating() || error.is_already_exists() => Ok(()),
            other => other.map(drop),
        }
    }

    fn passes_spam_filter(&mut self, about: &str) -> bool {
        let now = Instant::now();
        let (left, last) = self.buckets.get_or_insert_mut(about.to_owned(), || (BURST, now));
        *left = (*left + now.duration_since(*last).as_secs_f64() / REFILL_INTERVAL.as_secs_f64()).min(BURST);
        *last = now;
        let passes = *left >= 1.0;
        if passes {
            *left -= 1.0;
        }
        passes
    }

    /// Returns the key of the series that the event belongs to, and the series' message.
    fn aggregate(&mut self, similar_key: String, event: &Event) -> (String, String) {
        let now = Instant::now();
        let (messages, last) = self.similar.get_or_insert_mut(similar_key.clone(), || (HashSet::new(), now));
        if now.duration_since(*last) > SIMILAR_WITHIN {
            messages.clear();
        }
        *last = now;
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&event.message);
        if messages.len() < SIMILAR {
            messages.insert(hash);
        }
        if messages.len() < SIMILAR {
            (format!("{similar_key}\0{}\0{hash:x}", event.about.field_path), event.message.clone())
        } else {
            (similar_key, format!("(combined from similar events): {}", event.message))
        }
    }
}

/// Repeats a request that got no response, or that the server asks to repeat. Later events wait in the queue meanwhile.
async fn with_retries<T, F: Future<Output = Result<T, Error>>>(request: impl Fn() -> F) -> Result<T, Error> {
    // The first delay is random, so that the nodes of a restarted server do not all retry at once.
    let mut delay = None;
    for _ in 1..ATTEMPTS_MAX {
        match request().await {
            Err(error) if matches!(error, Error::Transport(_)) || error.retry_after().is_some() => {
                debug!(%error, "event not written yet, retrying");
            }
            done => return done,
        }
        tokio::time::sleep(delay.replace(RETRY_DELAY).unwrap_or_else(|| RETRY_DELAY.mul_f64(rand::random()))).await;
    }
    request().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::tests::recorder;

    #[tokio::test(start_paused = true)]
    async fn a_series_goes_on_while_other_objects_pass_through_the_caches() {
        let (client, mut requests) = recorder();
        let recorder = EventRecorder::new(client, "kubelet", "n1");
        let mut count_of = async |name: &str| {
            recorder.event(&json!({"metadata": {"name": name}}), Kind::Normal, "Pulled", "");
            requests.recv().await.unwrap().2["count"].clone()
        };
        for round in 1..=5 {
            assert_eq!(count_of("kept").await, round);
            for other in 0..1000 {
                assert_eq!(count_of(&format!("{round}-{other}")).await, 1);
            }
        }
        assert_eq!(count_of("kept").await, 6);
        assert_eq!(count_of("1-0").await, 1, "the oldest series is forgotten");
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_is_sent_again_until_the_server_answers_or_the_attempts_are_used_up() {
        let (sender, mut requests) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: http::Request<crate::Body>| {
            let sender = sender.clone();
            async move {
                let sent = http_body_util::BodyExt::collect(request.into_body()).await?.to_bytes();
                let (respond, code) = tokio::sync::oneshot::channel::<u16>();
                sender.send((serde_json::from_slice::<Object>(&sent)?, respond))?;
                Ok::<_, crate::BoxError>(http::Response::builder().status(code.await?).body(crate::body("{}"))?)
            }
        });
        let recorder = EventRecorder::new(Client::over(crate::Service::new(service)), "kubelet", "n1");
        let cases = [
            ("Delayed", 3, Some(201)),
            ("Refused", 0, Some(403)),
            ("Lost", ATTEMPTS_MAX, None),
            ("Next", 0, Some(201)),
        ];
        for (reason, ..) in cases {
            recorder.event(&json!({"metadata": {"name": "web"}}), Kind::Normal, reason, "");
        }
        for (reason, unanswered, code) in cases {
            let mut names = HashSet::new();
            for code in std::iter::repeat_n(None, unanswered).chain(code.map(Some)) {
                let (event, respond) = requests.recv().await.unwrap();
                assert_eq!(event["reason"], reason);
                names.insert(event.name().to_owned());
                if let Some(code) = code {
                    respond.send(code).unwrap();
                }
            }
            assert_eq!(names.len(), 1, "a repeated create must not store a second Event");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn annotations_are_stored_with_the_event() {
        let (client, mut requests) = recorder();
        let recorder = EventRecorder::new(client, "kubelet", "n1");
        recorder.record_annotated(
            ObjectReference::default(),
            [("a", "b")].into(),
            Kind::Warning,
            "Evicted",
            String::new(),
        );
        let (_, _, event) = requests.recv().await.unwrap();
        assert_eq!(event["metadata"]["annotations"], json!({"a": "b"}));
    }

    #[tokio::test(start_paused = true)]
    async fn equal_events_are_counted_and_rate_limited() {
        let (client, mut requests) = recorder();
        let recorder = EventRecorder::new(client, "kubelet", "n1");
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "web", "namespace": "a", "uid": "1"}});
        recorder.event_at(&pod, "spec.containers{c}", Kind::Normal, "Pulled", "there already");
        let (method, path, first) = requests.recv().await.unwrap();
        assert_eq!((method.as_str(), path.as_str()), ("POST", "/api/v1/namespaces/a/events"));
        assert_eq!(first["involvedObject"]["fieldPath"], "spec.containers{c}");
        assert_eq!(first["source"], json!({"component": "kubelet", "host": "n1"}));

        recorder.event_at(&pod, "spec.containers{c}", Kind::Normal, "Pulled", "there already");
        let (method, path, again) = requests.recv().await.unwrap();
        assert_eq!(method, "PATCH");
        assert!(path.ends_with(first.name()));
        assert_eq!(again["count"], 2);

        for number in 0..40 {
            recorder.event(&pod, Kind::Warning, "Failed", format!("try {number}"));
        }
        let mut messages = Vec::new();
        while let Ok(Some((_, _, event))) = tokio::time::timeout(Duration::from_secs(1), requests.recv()).await {
            messages.push(event.text("/message").to_owned());
        }
        assert_eq!(messages.len(), 25, "Normal events take no tokens from Warnings");
        assert_eq!(messages[8], "try 8");
        assert_eq!(messages[9], "(combined from similar events): try 9");
    }
}

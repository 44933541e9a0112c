//! Audit logging: `audit.k8s.io/v1` events go to a log as JSON lines and to a webhook as EventLists.

mod policy;
mod sink;

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use host::log_file::Log;
use host::task::SpawnTracked as _;
use http::{HeaderMap, header};
use parking_lot::Mutex;
pub(crate) use policy::{Decision, Level};
use schema::{Encoding, Object, Strictness, codec, time};
use serde_json::{Value, json};
use sink::{Queue, Sink};
use tokio::io::AsyncWriteExt;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::warn;

pub use crate::config::audit::{Audit, Delivery, Mode, Truncation};
use crate::{
    api::{RequestInfo, User, paths, type_of},
    loopback::View,
    outbound::{WebhookError, webhook_client::WebhookClient},
};

/// Why an audit backend cannot be started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("{}: {source}", path.display())]
    Log { path: std::path::PathBuf, source: io::Error },
    #[error(transparent)]
    Webhook(#[from] WebhookError),
}

/// Events can hold Secrets, so only the owner may read the log.
const LOG_MODE: u32 = 0o600;

/// The timeout of one webhook call.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before the first retry of a failed webhook call. It grows with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_ATTEMPTS: u32 = 5;

pub(crate) struct Auditor {
    policy: Object,
    /// One sink for each backend, so that the log and the webhook do not wait for each other.
    sinks: Vec<Sink>,
}

impl Auditor {
    pub async fn start(
        audit: &Audit,
        view: Arc<dyn View>,
        tasks: &TaskTracker,
        stopping: CancellationToken,
    ) -> Result<Auditor, StartError> {
        let mut sinks = Vec::new();
        let mut sink = |delivery: Delivery| {
            let (sink, queue) = sink::new(delivery, stopping.clone());
            sinks.push(sink);
            queue
        };
        if let Some(path) = &audit.log {
            let opened = match path.as_os_str() == "-" {
                true => None,
                false => {
                    let file = path.clone();
                    let rotation = audit.rotation;
                    let opened = unblock(move || Log::open(&file, LOG_MODE, rotation)).await;
                    Some(opened.map_err(|source| StartError::Log { path: path.clone(), source })?)
                }
            };
            tasks.spawn_boxed(write(sink(audit.to_log), opened));
        }
        if let Some(peer) = &audit.webhook {
            tasks.spawn_boxed(send(sink(audit.to_webhook), WebhookClient::new(peer, &view)?));
        }
        Ok(Auditor { policy: audit.policy.clone(), sinks })
    }

    pub fn decide(&self, user: &User, info: &RequestInfo) -> Decision {
        policy::decide(&self.policy, user, info)
    }

    /// Records a request's first event and waits until the request may be served. Returns false if a
    /// `blocking-strict` backend failed to write the event.
    pub async fn admit(&self, decision: &Decision, event: Value, stage: &str) -> bool {
        let event = staged(decision, event, stage);
        let admitted = self.sinks.iter().map(|sink| sink.admit(event.as_ref()));
        futures::future::join_all(admitted).await.into_iter().all(|is_admitted| is_admitted)
    }

    /// Records the `ResponseComplete` event before the response is sent.
    pub async fn record_completion(&self, decision: &Decision, event: Value) {
        if let Some(event) = staged(decision, event, "ResponseComplete") {
            futures::future::join_all(self.sinks.iter().map(|sink| sink.record_completion(event.clone()))).await;
        }
    }

    /// Records a later event without waiting.
    pub fn record(&self, decision: &Decision, event: Value, stage: &str) {
        if let Some(event) = staged(decision, event, stage) {
            self.sinks.iter().for_each(|sink| sink.record(event.clone()));
        }
    }
}

/// Sets the event's stage and timestamp. `None` if the policy omits the stage.
fn staged(decision: &Decision, mut event: Value, stage: &str) -> Option<Arc<Value>> {
    if decision.level == Level::None || decision.omitted_stages.iter().any(|omitted| omitted == stage) {
        return None;
    }
    event["stage"] = stage.into();
    event["stageTimestamp"] = time::format_micro(time::now()).into();
    Some(Arc::new(event))
}

/// Builds an event from what is known when the request arrives.
pub(crate) fn event(decision: &Decision, id: &str, uri: &str, agent: &str, user: &User, info: &RequestInfo) -> Value {
    let mut event = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": decision.level.as_str(), "auditID": id,
        "requestURI": uri, "verb": info.verb.as_str(), "userAgent": agent,
        "user": user_info(user), "requestReceivedTimestamp": time::format_micro(time::now()),
    });
    if info.is_resource {
        let reference = [
            ("resource", &info.resource),
            ("namespace", &info.namespace),
            ("name", &info.name),
            ("apiGroup", &info.group),
            ("apiVersion", &info.version),
            ("subresource", &info.subresource),
        ];
        let fields = reference.into_iter().filter(|(_, text)| !text.is_empty());
        event["objectRef"] = fields
            .map(|(field, text)| (field.to_owned(), Value::from(text.as_str())))
            .collect::<serde_json::Map<_, _>>()
            .into();
    }
    event
}

pub(crate) fn user_info(user: &User) -> Value {
    let mut info = json!({});
    if !user.name.is_empty() {
        info["username"] = user.name.as_str().into();
    }
    if !user.uid.is_empty() {
        info["uid"] = user.uid.as_str().into();
    }
    if !user.groups.is_empty() {
        info["groups"] = json!(user.groups);
    }
    if !user.extra.is_empty() {
        info["extra"] = json!(user.extra);
    }
    info
}

/// Decodes a JSON, YAML or protobuf body for an event. Null if it cannot be decoded.
pub(crate) fn decode_body(headers: &HeaderMap, body: &[u8], omits_managed_fields: bool) -> Value {
    let is_yaml = headers.get(header::CONTENT_TYPE).is_some_and(|name| name.as_bytes().ends_with(b"yaml"));
    let read = if let Some(kind) = codec::protobuf_kind(body) {
        type_of(&kind).and_then(|of| codec::decode(body, &of, Encoding::Protobuf, Strictness::Ignore).ok())
    } else {
        is_yaml.then(|| codec::decode_untyped(body, Encoding::Yaml, Strictness::Ignore).ok()).flatten()
    };
    let mut object = read.map_or_else(|| codec::parse_or_cut_json(body).unwrap_or_default(), |read| read.object);
    if omits_managed_fields {
        let omit = |object: &mut Value| paths::remove(object, "metadata.managedFields");
        object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(omit);
        omit(&mut object);
    }
    object
}

async fn unblock<T: Send + 'static>(call: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(call).await?
}

async fn write(mut queue: Queue, log: Option<Log>) {
    let log = log.map(|log| Arc::new(Mutex::new(log)));
    while let Some(batch) = queue.next().await {
        let lines = batch.events.join("\n") + "\n";
        let written = match log.clone() {
            Some(log) => unblock(move || log.lock().write_all(lines.as_bytes())).await,
            None => tokio::io::stdout().write_all(lines.as_bytes()).await,
        };
        match written {
            Ok(()) => batch.confirm(),
            Err(error) => warn!(%error, events = batch.events.len(), "failed to write audit events"),
        }
    }
}

async fn send(mut queue: Queue, webhook: WebhookClient) {
    while let Some(batch) = queue.next().await {
        let items = batch.events.join(",");
        let list =
            format!(r#"{{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{{}},"items":[{items}]}}"#);
        match deliver(&webhook, list.into(), &queue.stopping).await {
            Ok(()) => batch.confirm(),
            Err(error) => warn!(%error, events = batch.events.len(), "failed to send audit events to the webhook"),
        }
    }
}

async fn deliver(webhook: &WebhookClient, list: Bytes, stopping: &CancellationToken) -> Result<(), WebhookError> {
    let mut backoff = INITIAL_BACKOFF;
    for _ in 1..MAX_ATTEMPTS {
        match webhook.post_ignoring_response(list.clone(), WEBHOOK_TIMEOUT).await {
            // Nothing signals that the webhook has recovered, so back off and retry.
            Err(_) if !stopping.is_cancelled() => drop(tokio::time::timeout(backoff, stopping.cancelled()).await),
            last => return last,
        }
        backoff = backoff.mul_f64(1.5);
    }
    webhook.post_ignoring_response(list, WEBHOOK_TIMEOUT).await
}

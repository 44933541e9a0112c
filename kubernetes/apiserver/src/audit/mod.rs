//! Who did what, when: one `audit.k8s.io/v1` event a line, and to a webhook in lists.
//!
//! A request never waits for the log. If it cannot keep up, events are lost, and that is said.

mod file;
mod policy;
mod serving;

use std::{path::PathBuf, sync::Arc, time::Duration};

use file::Log;
pub use file::Rotation;
use http::{HeaderMap, header};
pub use policy::{Decision, Level};
use schema::{Encoding, Object, Strictness, codec, time};
use serde_json::{Value, json};
pub use serving::{Remarks, audited, unauthorized};
use tokio::{
    io::AsyncWriteExt,
    sync::mpsc::{self, error::TrySendError},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::warn;

use crate::{
    RequestInfo, User, View,
    http::document::type_of,
    remote::{Peer, Remote},
    write::metadata,
};

/// What is written, and where.
#[derive(Clone)]
pub struct Audit {
    /// An `audit.k8s.io/v1` Policy.
    pub policy: Object,
    /// As `--audit-log-path`; `-` is the standard output.
    pub log: Option<PathBuf>,
    pub rotation: Rotation,
    /// As `--audit-webhook-config-file`.
    pub webhook: Option<Peer>,
}

/// Events that wait to be written.
const QUEUE: usize = 10_000;
/// Events that a webhook gets at once, and how long it may take.
const BATCH: usize = 400;
const ANSWER: Duration = Duration::from_secs(30);

/// A webhook that does not take events is asked again after this time, then after longer ones, and then no more.
const AGAIN: Duration = Duration::from_secs(10);
const TRIES: u32 = 5;

pub struct Auditor {
    policy: Object,
    /// To the file, and to the webhook: none of them waits for the other.
    sinks: Vec<mpsc::Sender<Arc<Value>>>,
}

impl Auditor {
    pub async fn start(
        audit: &Audit,
        view: Arc<dyn View>,
        tasks: &TaskTracker,
        stopping: CancellationToken,
    ) -> Result<Auditor, String> {
        let mut sinks = Vec::new();
        let mut sink = || {
            let (events, queue) = mpsc::channel(QUEUE);
            sinks.push(events);
            Queue { queue, stopping: stopping.clone() }
        };
        if let Some(path) = &audit.log {
            let opened = match path.as_os_str() == "-" {
                true => None,
                false => Some(
                    Log::open(path, audit.rotation).await.map_err(|error| format!("{}: {error}", path.display()))?,
                ),
            };
            tasks.spawn(write(sink(), opened));
        }
        if let Some(peer) = &audit.webhook {
            tasks.spawn(send(sink(), Remote::new(peer, &view)?));
        }
        Ok(Auditor { policy: audit.policy.clone(), sinks })
    }

    pub fn decide(&self, user: &User, info: &RequestInfo) -> Decision {
        policy::decide(&self.policy, user, info)
    }

    /// Writes an event down, if its stage is wanted.
    pub fn tell(&self, decision: &Decision, mut event: Value, stage: &str) {
        if decision.level == Level::None || decision.omitted_stages.iter().any(|omitted| omitted == stage) {
            return;
        }
        event["stage"] = stage.into();
        event["stageTimestamp"] = time::format_micro(time::now()).into();
        let event = Arc::new(event);
        for sink in &self.sinks {
            if let Err(TrySendError::Full(_)) = sink.try_send(event.clone()) {
                warn!("the audit log does not keep up: an event is lost");
            }
        }
    }
}

/// What is known of a request when it comes.
pub fn event(decision: &Decision, id: &str, uri: &str, agent: &str, user: &User, info: &RequestInfo) -> Value {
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

fn user_info(user: &User) -> Value {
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

/// A body as an event shows it, whatever its encoding; nothing if it is no document.
pub fn shown(headers: &HeaderMap, body: &[u8], omits_managed_fields: bool) -> Value {
    let is_yaml = headers.get(header::CONTENT_TYPE).is_some_and(|name| name.as_bytes().ends_with(b"yaml"));
    let read = if let Some(kind) = codec::protobuf_kind(body) {
        type_of(&kind).and_then(|of| codec::decode(body, &of, Encoding::Protobuf, Strictness::Ignore).ok())
    } else {
        is_yaml.then(|| codec::decode_untyped(body, Encoding::Yaml, Strictness::Ignore).ok()).flatten()
    };
    let mut object = read.map_or_else(|| serde_json::from_slice(body).unwrap_or_default(), |read| read.object);
    if omits_managed_fields {
        let omit = |object: &mut Value| metadata::remove(object, "metadata.managedFields");
        object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(omit);
        omit(&mut object);
    }
    object
}

/// Events that wait for one who writes them.
struct Queue {
    queue: mpsc::Receiver<Arc<Value>>,
    stopping: CancellationToken,
}

impl Queue {
    /// The next events; none when the server has stopped and all was handed over.
    async fn next(&mut self) -> Vec<Arc<Value>> {
        let mut batch = Vec::with_capacity(BATCH);
        loop {
            tokio::select! {
                _ = self.queue.recv_many(&mut batch, BATCH) => return batch,
                () = self.stopping.cancelled(), if !self.queue.is_closed() => self.queue.close(),
            }
        }
    }
}

async fn write(mut queue: Queue, mut log: Option<Log>) {
    loop {
        let batch = queue.next().await;
        if batch.is_empty() {
            return;
        }
        let mut lines = Vec::new();
        for event in &batch {
            lines.extend_from_slice(event.to_string().as_bytes());
            lines.push(b'\n');
        }
        let written = match &mut log {
            Some(log) => log.write(&lines).await,
            None => tokio::io::stdout().write_all(&lines).await,
        };
        if let Err(error) = written {
            warn!(%error, events = batch.len(), "audit events are lost");
        }
    }
}

async fn send(mut queue: Queue, webhook: Remote) {
    loop {
        let batch = queue.next().await;
        if batch.is_empty() {
            return;
        }
        let items: Vec<&Value> = batch.iter().map(AsRef::as_ref).collect();
        let list = json!({"kind": "EventList", "apiVersion": "audit.k8s.io/v1", "metadata": {}, "items": items});
        let mut pause = AGAIN;
        for turn in 1..=TRIES {
            match webhook.post(&list, ANSWER).await {
                Ok(_) => break,
                // Such a server has nothing to answer.
                Err(error) if error.starts_with("the answer is no JSON") => break,
                Err(error) if turn == TRIES || queue.stopping.is_cancelled() => {
                    warn!(error, events = batch.len(), "the audit webhook did not take events");
                    break;
                }
                Err(_) => {
                    // It tells nobody when it answers again.
                    let _ = tokio::time::timeout(pause, queue.stopping.cancelled()).await;
                    pause = pause.mul_f64(1.5);
                }
            }
        }
    }
}

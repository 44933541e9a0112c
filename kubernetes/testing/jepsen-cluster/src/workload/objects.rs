//! Clients of a few ConfigMaps. Each request is recorded as the store's request with the same meaning, so that
//! `jepsen`'s checkers can judge it: the name is the key, and the resource version is the revision.

use std::collections::HashMap;

use api_client::{Client, DeleteOptions, Error, Patch, Selection, resource::CONFIG_MAPS};
use jepsen::check::history::{
    Answer, Compare, CompareResult, CompareTarget, DeleteRange, Event, Failure, Header, KeyValue, Keys, Put, Range,
    Request, Response, Txn, TxnOp, TxnResult,
};
use rand::{Rng as _, rngs::StdRng};
use schema::{Object, ObjectExt as _};
use serde_json::json;

use super::{Load, NAMESPACE, within};

pub const PREFIX: &str = "object-";
pub const NAMES: [&str; 4] = ["object-a", "object-b", "object-c", "object-d"];
/// Each server has a client with each. The impatient one shows soon when writes are possible again.
pub const TIMEOUTS_MS: [u64; 2] = [700, 10_000];
const PAUSE_MS: std::ops::Range<u64> = 20..200;

#[derive(Clone, Copy)]
pub enum Operation {
    Create,
    /// At this resource version only.
    Update(i64),
    Patch,
    /// At this resource version only.
    Delete(i64),
    Get,
    List,
}

pub fn selection() -> Selection {
    Selection::all().namespace(NAMESPACE).labels("app=object")
}

/// The API shows neither the store's version nor its revision of creation. They are added when the history is judged.
pub fn key_value(object: &Object) -> KeyValue {
    KeyValue {
        key: object.name().into(),
        value: object.text("/data/value").into(),
        mod_revision: revision(object.resource_version()),
        ..KeyValue::default()
    }
}

pub fn revision(resource_version: &str) -> i64 {
    resource_version.parse().unwrap_or_default()
}

/// One client of one server.
pub async fn run(load: Load, server: usize, timeout_ms: u64, mut random: StdRng) {
    let mut versions: HashMap<&str, i64> = HashMap::new();
    while load.goes_on_after(random.random_range(PAUSE_MS)).await {
        let name = NAMES[random.random_range(0..NAMES.len())];
        let operation = match (random.random_range(0..10), versions.get(name)) {
            (0..3, None) => Operation::Create,
            (0..2, Some(version)) => Operation::Update(*version),
            (2, Some(version)) => Operation::Delete(*version),
            (3..7, _) => Operation::Patch,
            (7..9, _) => Operation::Get,
            _ => Operation::List,
        };
        let Some(response) = record(&load, server, timeout_ms, operation, name).await else { continue };
        let version = match (&response.answer, operation) {
            (Answer::Range { kvs, .. }, _) => {
                kvs.iter().find(|kv| *kv.key == *name.as_bytes()).map(|kv| kv.mod_revision)
            }
            (Answer::Txn { succeeded: true, .. }, Operation::Create | Operation::Update(_) | Operation::Patch) => {
                Some(response.header.revision)
            }
            _ => None,
        };
        match version {
            Some(version) => versions.insert(name, version),
            None => versions.remove(name),
        };
    }
}

/// Sends one request and records it with its outcome.
pub async fn record(load: &Load, server: usize, timeout_ms: u64, operation: Operation, name: &str) -> Option<Response> {
    let (node, client) = load.server(server);
    let process = load.recorder.process("objects");
    let value = load.recorder.value().to_string();
    load.recorder.note(process, Some(node), Event::Invoke(operation.request(name, &value)));
    let outcome = within(timeout_ms, operation.send(client, name, &value)).await;
    let event = match &outcome {
        Ok(response) => Event::Ok(response.clone()),
        Err(error) => {
            let failure = Failure { error: error.to_string() };
            let had_no_effect = matches!(operation, Operation::Get | Operation::List)
                || error.code().is_some_and(|code| (400..500).contains(&code));
            if had_no_effect { Event::Fail(failure) } else { Event::Info(failure) }
        }
    };
    load.recorder.note(process, Some(node), event);
    outcome.ok()
}

impl Operation {
    fn request(self, name: &str, value: &str) -> Request {
        let put = TxnOp::Put(Put { key: name.into(), value: value.into(), ..Put::default() });
        let when = |result, target, then| {
            let compares = vec![Compare { keys: Keys::one(name), result, target }];
            Request::Txn(Txn { compares, success: vec![then], failure: Vec::new() })
        };
        match self {
            Self::Create => when(CompareResult::Equal, CompareTarget::CreateRevision(0), put),
            Self::Update(version) => when(CompareResult::Equal, CompareTarget::ModRevision(version), put),
            Self::Patch => when(CompareResult::Greater, CompareTarget::CreateRevision(0), put),
            Self::Delete(version) => {
                let delete = TxnOp::DeleteRange(DeleteRange { keys: Keys::one(name), prev_kv: false });
                when(CompareResult::Equal, CompareTarget::ModRevision(version), delete)
            }
            Self::Get => Request::Range(Range { keys: Keys::one(name), ..Range::default() }),
            Self::List => Request::Range(Range { keys: Keys::prefix(PREFIX), ..Range::default() }),
        }
    }

    async fn send(self, client: &Client, name: &str, value: &str) -> Result<Response, Error> {
        let mut object = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "data": {"value": value},
            "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": "object"}},
        });
        let written = match self {
            Self::Create => client.create(&CONFIG_MAPS, &object).await,
            Self::Update(version) => {
                object["metadata"]["resourceVersion"] = version.to_string().into();
                client.update(&CONFIG_MAPS, &object).await
            }
            Self::Patch => {
                client.patch(&CONFIG_MAPS, NAMESPACE, name, &Patch::Merge(json!({"data": {"value": value}}))).await
            }
            Self::Delete(version) => {
                let options = DeleteOptions { resource_version: Some(version.to_string()), ..DeleteOptions::default() };
                client.delete(&CONFIG_MAPS, NAMESPACE, name, &options).await
            }
            Self::Get => {
                return match client.get(&CONFIG_MAPS, NAMESPACE, name).await {
                    Ok(object) => Ok(read(0, vec![key_value(&object)])),
                    Err(error) if error.is_not_found() => Ok(read(0, Vec::new())),
                    Err(error) => Err(error),
                };
            }
            Self::List => {
                let list = client.list(&CONFIG_MAPS, &selection()).await?;
                return Ok(read(revision(&list.resource_version), list.items.iter().map(key_value).collect()));
            }
        };
        let (revision, result) = match (written, self) {
            (Ok(_), Self::Delete(_)) => (0, Some(TxnResult::DeleteRange { deleted: 1, prev_kvs: Vec::new() })),
            (Ok(object), _) => (revision(object.resource_version()), Some(TxnResult::Put { prev_kv: None })),
            (Err(error), Self::Create) if error.is_already_exists() => (0, None),
            (Err(error), Self::Update(_) | Self::Delete(_)) if error.is_conflict() => (0, None),
            (Err(error), Self::Update(_) | Self::Delete(_) | Self::Patch) if error.is_not_found() => (0, None),
            (Err(error), _) => return Err(error),
        };
        let answer = Answer::Txn { succeeded: result.is_some(), results: result.into_iter().collect() };
        Ok(Response { header: Header { revision, ..Header::default() }, answer })
    }
}

/// Revision 0 means that the answer has none.
pub fn read(revision: i64, kvs: Vec<KeyValue>) -> Response {
    let count = kvs.len().try_into().expect("there are few");
    Response { header: Header { revision, ..Header::default() }, answer: Answer::Range { kvs, count, more: false } }
}

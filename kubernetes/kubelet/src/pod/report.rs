//! Tells the API server what has become of a pod. The newest status waits while the server is away; older ones are dropped.

use std::{sync::Arc, time::Duration};

use api_client::{Client, Patch, resource::PODS};
use schema::{Object, ObjectExt};
use serde_json::{Map, Value, json};
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
};
use tracing::debug;

use super::{conditions::OWN, manifest, mirror, observed::Observed};
use crate::{host::Host, time::Time};

const RETRY: Duration = Duration::from_millis(500);
/// A pod that ends by itself is told to run after this time.
const SHORT: Duration = Duration::from_secs(1);
/// Lists whose entries are told apart by a field.
const KEYED: [(&str, &str); 3] = [("conditions", "type"), ("podIPs", "ip"), ("hostIPs", "ip")];

pub struct Reporter {
    wanted: watch::Sender<Value>,
    written: watch::Receiver<Written>,
    writer: AbortHandle,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Written {
    Status(Value),
    /// The API server does not have this pod.
    Gone,
}

impl Reporter {
    /// `mirror` says that something was done to the pod's mirror, if it has one.
    pub fn new(host: &Host, pod: &Object, mirror: Arc<Notify>) -> Self {
        let (wanted, newest) = watch::channel(Value::Null);
        let (told, written) = watch::channel(Written::Status(Value::Null));
        let (client, pod) = (host.client.clone(), pod.clone());
        let writer = if manifest::is_static(&pod) {
            tokio::spawn(mirror::keep(client, host.node.clone(), pod, newest, told, mirror))
        } else {
            tokio::spawn(write(client, pod, newest, told))
        };
        let writer = writer.abort_handle();
        Self { wanted, written, writer }
    }

    /// Until when it is better not to tell that the pod runs: one that ends by itself may be done at once. Then there is one
    /// write less, and `kubectl run --attach` shows its log, where it would attach too late to see anything.
    pub fn held(&self, pod: &Object, observed: &Observed, status: &Value, now: Time) -> Option<Time> {
        let told = self.wanted.borrow()["phase"] == "Running";
        if told || status["phase"] != "Running" || !matches!(pod.text("/spec/restartPolicy"), "Never" | "OnFailure") {
            return None;
        }
        let regular = |name: &str| pod.items("/spec/containers").iter().any(|container| container["name"] == name);
        let started = observed.containers.iter().filter(|container| regular(&container.name)).map(|one| one.started);
        let until = started.min()? + SHORT;
        // One that lies further ahead is from before the clock was set back.
        (now < until && until <= now + SHORT).then_some(until)
    }

    pub fn set(&self, status: Value) {
        self.wanted.send_if_modified(|wanted| {
            let changed = *wanted != status;
            *wanted = status;
            changed
        });
    }

    /// Waits until the newest status is written. False: there is no such pod any more.
    pub async fn written(&mut self) -> bool {
        let wanted = Written::Status(self.wanted.borrow().clone());
        let written = self.written.wait_for(|written| *written == wanted || *written == Written::Gone).await;
        written.is_ok_and(|written| *written != Written::Gone)
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.writer.abort();
    }
}

async fn write(client: Client, pod: Object, mut newest: watch::Receiver<Value>, told: watch::Sender<Written>) {
    let (namespace, name, uid) = (pod.namespace(), pod.name(), pod.uid());
    let mut known = pod["status"].clone();
    while newest.changed().await.is_ok() {
        loop {
            let wanted = newest.borrow_and_update().clone();
            if let Some(status) = difference(&known, &wanted) {
                let patch = Patch::Strategic(json!({"metadata": {"uid": uid}, "status": status}));
                match client.patch_status(&PODS, namespace, name, &patch).await {
                    Ok(mut written) => known = written["status"].take(),
                    // Another pod has the name now, or none.
                    Err(error) if error.is_not_found() || error.is_conflict() || is_of_other_uid(&error) => {
                        told.send_replace(Written::Gone);
                        return;
                    }
                    Err(error) => {
                        debug!(%error, namespace, name, "status not written yet");
                        tokio::time::sleep(RETRY).await;
                        continue;
                    }
                }
            }
            told.send_replace(Written::Status(wanted));
            break;
        }
    }
}

fn is_of_other_uid(error: &api_client::Error) -> bool {
    error.is_invalid() && error.to_string().contains("metadata.uid")
}

/// A strategic merge patch that leads from one to the other. What others have put into keyed lists stays.
pub fn difference(known: &Value, wanted: &Value) -> Option<Value> {
    let empty = Map::new();
    let (known, wanted) = (known.as_object().unwrap_or(&empty), wanted.as_object()?);
    let mut patch = Map::new();
    for (key, value) in wanted {
        let old = known.get(key);
        if old == Some(value) {
            continue;
        }
        let Some((_, by)) = KEYED.iter().find(|(list, _)| list == key) else {
            patch.insert(key.clone(), value.clone());
            continue;
        };
        let entries = |list: Option<&Value>| list.and_then(Value::as_array).cloned().unwrap_or_default();
        let (old, new) = (entries(old), entries(Some(value)));
        let find = |list: &[Value], entry: &Value| list.iter().find(|other| other[by] == entry[by]).cloned();
        let mut changes: Vec<Value> = new.iter().filter_map(|entry| changed(find(&old, entry), entry, by)).collect();
        let ours = |entry: &&Value| key != "conditions" || OWN.iter().any(|own| entry["type"] == *own);
        let gone = old.iter().filter(|entry| find(&new, entry).is_none()).filter(ours);
        changes.extend(gone.map(|entry| json!({"$patch": "delete", *by: entry[by]})));
        if !changes.is_empty() {
            let order = new.iter().map(|entry| json!({*by: entry[by]}));
            patch.insert(format!("$setElementOrder/{key}"), order.collect());
            patch.insert(key.clone(), changes.into());
        }
    }
    let ours = |key: &str| key != "conditions" && !key.starts_with("resource") && key != "nominatedNodeName";
    for key in known.keys().filter(|key| ours(key) && !wanted.contains_key(*key)) {
        patch.insert(key.clone(), Value::Null);
    }
    (!patch.is_empty()).then_some(Value::Object(patch))
}

/// An entry with what it lost as null; none if it is equal.
fn changed(old: Option<Value>, new: &Value, by: &str) -> Option<Value> {
    let Some(old) = old else { return Some(new.clone()) };
    let (old, new) = (old.as_object()?, new.as_object()?);
    let mut entry = Map::new();
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key).unwrap_or(&Value::Null) != *value) {
        entry.insert(key.clone(), value.clone());
    }
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        entry.insert(key.clone(), Value::Null);
    }
    if entry.is_empty() {
        return None;
    }
    entry.insert(by.to_owned(), new[by].clone());
    Some(Value::Object(entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_changed() {
        let known = json!({
            "phase": "Running", "reason": "x", "podIPs": [{"ip": "1"}],
            "conditions": [{"type": "Ready", "status": "False", "reason": "r"}, {"type": "Other", "status": "True"}],
        });
        let wanted = json!({
            "phase": "Running", "podIPs": [{"ip": "2"}], "conditions": [{"type": "Ready", "status": "True"}],
        });
        assert_eq!(
            difference(&known, &wanted).unwrap(),
            json!({
                "reason": null,
                "podIPs": [{"ip": "2"}, {"$patch": "delete", "ip": "1"}],
                "$setElementOrder/podIPs": [{"ip": "2"}],
                "conditions": [{"type": "Ready", "status": "True", "reason": null}],
                "$setElementOrder/conditions": [{"type": "Ready"}],
            })
        );
        assert_eq!(difference(&wanted, &wanted), None);
    }
}

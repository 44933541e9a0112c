//! The Events that a simulated node sends about its containers.

use std::rc::Rc;

use hyper::Method;
use tokio::{sync::mpsc, task::spawn_local};

use super::status;
use crate::cluster::{
    client::{Client, Verb},
    slo::{Operation, Slo},
};

/// A kubelet sends one Event at a time, and drops those that do not fit into a queue of this length.
const QUEUE_LENGTH: usize = 1000;
const CREATE: Operation = Operation(Slo::Write, "create event");

pub struct Events {
    node: String,
    /// The path and the body of each request.
    queue: mpsc::Sender<(String, Verb)>,
}

impl Events {
    pub fn start(client: Rc<Client>, node: &str) -> Events {
        let (queue, mut events) = mpsc::channel::<(String, Verb)>(QUEUE_LENGTH);
        spawn_local(async move {
            while let Some((path, event)) = events.recv().await {
                // The client records a failure.
                let _ = client.call(CREATE, event, &path).await;
            }
        });
        Events { node: node.to_owned(), queue }
    }

    /// `pod` is the pod's API path.
    pub fn record(&self, (pod, uid): (&str, &str), container: &str, reason: &str, message: &str) {
        if let Ok(place) = self.queue.try_reserve() {
            let (path, event) = event(&self.node, (pod, uid), container, reason, message);
            place.send((path, Verb::json(Method::POST, event)));
        }
    }
}

/// The path and the body of an Event. It is written as text, because the load shares the cores.
fn event(node: &str, (pod, uid): (&str, &str), container: &str, reason: &str, message: &str) -> (String, String) {
    let (parent, name) = pod.rsplit_once("/pods/").unwrap_or_default();
    let namespace = parent.rsplit('/').next().unwrap_or_default();
    let now = status::now();
    let metadata = format!(r#"{{"name":"{name}.{:016x}","namespace":"{namespace}"}}"#, rand::random::<u64>());
    let object = format!(
        r#"{{"apiVersion":"v1","kind":"Pod","namespace":"{namespace}","name":"{name}","uid":"{uid}","fieldPath":"spec.containers{{{container}}}"}}"#
    );
    let source = format!(
        r#""source":{{"component":"kubelet","host":"{node}"}},"reportingComponent":"kubelet","reportingInstance":"{node}""#
    );
    let event = format!(
        r#"{{"apiVersion":"v1","kind":"Event","metadata":{metadata},"involvedObject":{object},"type":"Normal","reason":"{reason}","message":"{message}","count":1,"firstTimestamp":"{now}","lastTimestamp":"{now}",{source}}}"#
    );
    (format!("{parent}/events"), event)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_event_is_in_the_namespace_of_its_pod() {
        let (path, event) = event("n", ("/api/v1/namespaces/a/pods/p", "u"), "app", "Started", "Container started");
        let event: Value = serde_json::from_str(&event).expect(&event);
        assert_eq!((path.as_str(), &event["metadata"]["namespace"]), ("/api/v1/namespaces/a/events", &json!("a")));
        let expected = json!({
            "apiVersion": "v1", "kind": "Pod", "namespace": "a", "name": "p", "uid": "u",
            "fieldPath": "spec.containers{app}",
        });
        assert_eq!(event["involvedObject"], expected);
    }
}

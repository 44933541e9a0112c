//! The events of one object.

use std::{cmp::Reverse, collections::HashMap, sync::Arc};

use api_types::{ApiObject as _, Time, core::Event, meta::ObjectMeta};

use crate::{Finding, explanation::WARNING, reader::Reader, text};

/// Components repeat a warning that still holds within this time, so an older one is about a solved problem.
const RECENT_SECONDS: i64 = 35 * 60;
/// A warning that was repeated is current for this long: recorders send at least one event in 5 minutes.
const REPEATED_SECONDS: i64 = 6 * 60;
/// A warning that came once is current for this long.
const SINGLE_SECONDS: i64 = 60;
/// The label of an event that its controller deletes when the problem is solved.
const STANDING: &str = "rudder.io/standing";
/// Has the uid under which the kubelet records the events of a static pod.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// Newest first. It is empty if events cannot be read.
pub struct Events(Vec<Arc<Event>>);

impl Events {
    pub async fn of(reader: &mut Reader<'_>, object: &ObjectMeta) -> Self {
        let uid = object.annotations.get_str(MIRROR).unwrap_or(&object.uid);
        // Objects that are not stored, such as metrics, have no uid. Other objects' events may lack one too.
        if uid.is_empty() {
            return Self(Vec::new());
        }
        let mut events = match reader.surveyed_for::<Event>(&object.namespace) {
            Some(namespace) => from_list(reader, &namespace, uid).await,
            None => {
                let fields = format!("involvedObject.uid={uid}");
                reader.select::<Event>(&object.namespace, "", &fields).await.unwrap_or_default()
            }
        };
        Self::sort(&mut events);
        Self(events)
    }

    /// Like [`Self::of`], for a Node. Its kubelet records events with the node's name as the uid, and others with the real one.
    pub async fn of_node(reader: &mut Reader<'_>, node: &ObjectMeta) -> Self {
        let mut events = Self::of(reader, node).await.0;
        events.extend(Self::of(reader, &ObjectMeta { uid: node.name.clone(), ..node.clone() }).await.0);
        Self::sort(&mut events);
        Self(events)
    }

    /// Like [`Self::of`], for one of many objects: their namespace's events are read once.
    pub async fn among_many(reader: &mut Reader<'_>, object: &ObjectMeta) -> Self {
        let namespace = reader.surveyed_for::<Event>(&object.namespace).unwrap_or_else(|| object.namespace.to_string());
        let mut events = from_list(reader, &namespace, object.annotations.get_str(MIRROR).unwrap_or(&object.uid)).await;
        Self::sort(&mut events);
        Self(events)
    }

    fn sort(events: &mut [Arc<Event>]) {
        // Times are whole seconds. Names end with the time of creation in nanoseconds.
        events.sort_by_key(|event| Reverse((last_seen(event), event.metadata.name.clone())));
    }

    pub fn iter(&self) -> impl Iterator<Item = &Event> {
        self.0.iter().map(|event| &**event)
    }

    pub fn newest(&self, reason: &str) -> Option<&Event> {
        self.iter().find(|event| event.reason == reason)
    }

    pub fn of_container(&self, name: &str) -> impl Iterator<Item = &Event> {
        let suffix = format!("{{{name}}}");
        self.iter().filter(move |event| event.involved_object.field_path.ends_with(&suffix))
    }

    pub fn standing(&self) -> Vec<&Event> {
        self.iter().filter(|event| is_standing(event)).collect()
    }

    /// The newest recent warning of each reason, except standing ones.
    pub fn warnings(&self) -> Vec<&Event> {
        let mut warnings: Vec<&Event> = Vec::new();
        for event in self.iter().filter(|event| event.type_ == "Warning" && !is_standing(event)) {
            let is_recent = text::seconds_since(last_seen(event)) < RECENT_SECONDS;
            if is_recent && warnings.iter().all(|known| known.reason != event.reason) {
                warnings.push(event);
            }
        }
        warnings
    }

    /// The warnings that may hold. `settled` is when the object last changed for the better, as does a later Normal event.
    pub fn current(&self, settled: Option<Time>) -> Vec<&Event> {
        let since_normal: Vec<&Event> = self.iter().take_while(|event| event.type_ != "Normal").collect();
        let mut warnings = self.warnings();
        warnings.retain(|event| is_current(event, settled) && since_normal.iter().any(|it| std::ptr::eq(*it, *event)));
        warnings
    }
}

async fn from_list(reader: &mut Reader<'_>, namespace: &str, uid: &str) -> Vec<Arc<Event>> {
    type Index = HashMap<String, Vec<Arc<Event>>>;
    let key = format!("events by uid in {namespace}");
    let index: Arc<Index> = match reader.cached(&key) {
        Some(index) => index,
        None => {
            let mut index = Index::new();
            for event in reader.list::<Event>(namespace).await.unwrap_or_default() {
                index.entry(event.involved_object.uid.to_string()).or_default().push(event);
            }
            let index = Arc::new(index);
            reader.remember(key, index.clone());
            index
        }
    };
    index.get(uid).cloned().unwrap_or_default()
}

/// Whether the event is a warning that came after `settled`, and has not stopped coming.
pub fn is_current(event: &Event, settled: Option<Time>) -> bool {
    let seen = last_seen(event);
    let is_repeated = event.count > 1 || event.series.is_some();
    let limit = if is_repeated { REPEATED_SECONDS } else { SINGLE_SECONDS };
    event.type_ == "Warning" && seen > settled && text::seconds_since(seen) < limit
}

pub fn last_seen(event: &Event) -> Option<Time> {
    let precise = event.series.as_ref().and_then(|series| series.last_observed_time).or(event.event_time);
    let precise = precise.map(|time| Time::from(time.datetime()));
    precise.max(event.last_timestamp).or(event.metadata.creation_timestamp)
}

/// An event as a detail of a finding.
pub fn describe(event: &Event) -> String {
    format!("{} ({} ago): {}", event.reason, text::age(last_seen(event)), event.message)
}

pub fn is_standing(event: &Event) -> bool {
    event.label(STANDING).is_some()
}

/// A warning that no check knows more about. Unless it is standing, it may be over, and is only good for a hint.
pub fn finding(event: &Event) -> Finding {
    if is_standing(event) {
        return Finding::new(WARNING, format!("{}: {}", event.reason, event.message), "");
    }
    Finding::new(WARNING, format!("It got the warning {}.", event.reason), "").with([describe(event)])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_warning_is_current_until_it_stops_or_the_object_recovers() {
        let ago = |seconds: u64| schema::time::now() - Duration::from_secs(seconds);
        let current = |age: u64, count: i32, settled: u64| {
            let event = json!({"type": "Warning", "count": count, "lastTimestamp": schema::time::format(ago(age))});
            is_current(&Event::from_json(&event).unwrap(), Some(Time::from(ago(settled))))
        };
        assert!(current(5, 1, 900) && current(200, 9, 900));
        assert!(!current(200, 1, 900) && !current(600, 9, 900) && !current(200, 9, 100));
    }
}

//! The events of one object.

use std::{cmp::Reverse, sync::Arc};

use api_types::{Time, core::Event, meta::ObjectMeta};

use crate::{Finding, reader::Reader, text};

/// Components repeat a warning that still holds within this time, so an older one is about a solved problem.
const RECENT_SECONDS: i64 = 35 * 60;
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
        let fields = format!("involvedObject.uid={uid}");
        let mut events = reader.select::<Event>(&object.namespace, "", &fields).await.unwrap_or_default();
        // Times are whole seconds. Names end with the time of creation in nanoseconds.
        events.sort_by_key(|event| Reverse((last_seen(event), event.metadata.name.clone())));
        Self(events)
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

    /// The newest recent warning of each reason.
    pub fn warnings(&self) -> Vec<&Event> {
        let mut warnings: Vec<&Event> = Vec::new();
        for event in self.iter().filter(|event| event.type_ == "Warning") {
            let is_recent = text::seconds_since(last_seen(event)) < RECENT_SECONDS;
            if is_recent && warnings.iter().all(|known| known.reason != event.reason) {
                warnings.push(event);
            }
        }
        warnings
    }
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

/// The finding for a warning that no check knows more about.
pub fn finding(event: &Event) -> Finding {
    let cause = format!("It got the warning {} {} ago.", event.reason, text::age(last_seen(event)));
    let next = "Correct what the message names. If you have done so since, the warning is out of date.";
    Finding::new("Warning", cause, next).with([&event.message])
}

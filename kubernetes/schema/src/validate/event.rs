//! Validation of Event in the core and `events.k8s.io` groups (`pkg/apis/core/validation/events.go`).

use super::at::At;
use super::{formats, internal, meta};

/// Validates an Event. `is_events_group` selects the stricter rules of `events.k8s.io`.
pub fn event(event: At<'_>, old: Option<At<'_>>, is_new: bool) {
    let part = |new: &'static str, old: &'static str| event.at(if is_new { new } else { old }).called(old);
    common(event, is_new);
    if !is_new {
        return;
    }
    let series = event.at("series");
    let check_series = || {
        if series.is_set() {
            if series.at("count").int() < 2 {
                event.at("series.count").invalid_as("", "should be at least 2");
            }
            if !series.at("lastObservedTime").is_set() {
                event.at("series.lastObservedTime").required("");
            }
        }
    };
    if let Some(old) = old {
        meta::updated(event.at("metadata"), old.at("metadata"));
        if series.value != old.at("series").value {
            check_series();
        }
        const KEPT: [(&str, &str); 14] = [
            ("regarding", "involvedObject"),
            ("reason", "reason"),
            ("note", "message"),
            ("deprecatedSource", "source"),
            ("deprecatedFirstTimestamp", "firstTimestamp"),
            ("deprecatedLastTimestamp", "lastTimestamp"),
            ("deprecatedCount", "count"),
            ("reason", "reason"),
            ("type", "type"),
            ("eventTime", "eventTime"),
            ("action", "action"),
            ("related", "related"),
            ("reportingController", "reportingController"),
            ("reportingInstance", "reportingInstance"),
        ];
        for (name, called) in KEPT {
            let kind = match name {
                "regarding" => "core/v1.ObjectReference",
                "related" => "*core/v1.ObjectReference",
                "deprecatedSource" => "core/v1.EventSource",
                "deprecatedCount" => "n",
                "deprecatedFirstTimestamp" | "deprecatedLastTimestamp" | "eventTime" => "t",
                _ => "s",
            };
            internal::unchanged(part(name, called), old.at(name), kind);
        }
        return;
    }
    meta::created(event.at("metadata"), true, formats::dns_subdomain);
    check_series();
    if !event.at("eventTime").is_set() {
        event.at("eventTime").required("");
    }
    let kind = event.at("type");
    if !["Normal", "Warning"].contains(&kind.text()) {
        kind.invalid_as("", &format!("has invalid value: {}", kind.text()));
    }
    for (name, called) in [
        ("deprecatedFirstTimestamp", "firstTimestamp"),
        ("deprecatedLastTimestamp", "lastTimestamp"),
        ("deprecatedCount", "count"),
    ] {
        if !event.at(name).is_empty() {
            part(name, called).invalid_as("", "needs to be unset");
        }
    }
    let source = event.at("deprecatedSource");
    if !source.at("component").is_empty() || !source.at("host").is_empty() {
        source.called("source").invalid_as("", "needs to be unset");
    }
}

fn common(event: At<'_>, is_new: bool) {
    let namespace = event.at("metadata").at("namespace").text();
    let about = event.at(if is_new { "regarding" } else { "involvedObject" }).called("involvedObject").at("namespace");
    const OTHER: &str = "does not match event.namespace";
    if !event.at("eventTime").is_set() {
        let is_same = if about.is_empty() { ["", "default"].contains(&namespace) } else { about.text() == namespace };
        if !is_same {
            about.invalid(OTHER);
        }
    } else {
        if about.is_empty() && !["default", "kube-system"].contains(&namespace) {
            about.invalid(OTHER);
        }
        let reporter = event.at(if is_new { "reportingController" } else { "reportingComponent" });
        reporter.need();
        reporter.checked(formats::qualified_name);
        let note = event.at(if is_new { "note" } else { "message" }).called("message");
        for at in [event.at("reportingInstance"), event.at("action"), event.at("reason")] {
            at.need();
            if at.len() > 128 {
                at.invalid_as("", "can have at most 128 characters");
            }
        }
        if note.len() > 1024 {
            note.invalid_as("", "can have at most 1024 characters");
        }
    }
    let place = event.at("metadata").at("namespace").under(event, "namespace");
    place.checked(formats::dns_subdomain);
}

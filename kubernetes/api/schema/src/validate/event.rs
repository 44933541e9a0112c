//! Validation of Event in the core and `events.k8s.io` groups (`pkg/apis/core/validation/events.go`).

use super::at::At;
use super::{formats, internal, meta};

/// Validates an Event. `is_events_group` selects the stricter rules of `events.k8s.io`.
pub fn event(event: At<'_>, old: Option<At<'_>>, is_events_group: bool) {
    let part = |new: &'static str, old: &'static str| event.at(if is_events_group { new } else { old }).renamed(old);
    common(event, is_events_group);
    if !is_events_group {
        return;
    }
    let series = event.at("series");
    let check_series = || {
        if series.is_set() {
            if series.at("count").int() < 2 {
                series.at("count").invalid_as("", "should be at least 2");
            }
            if !series.at("lastObservedTime").is_set() {
                series.at("lastObservedTime").required("");
            }
        }
    };
    if let Some(old) = old {
        meta::update(event.at("metadata"), old.at("metadata"));
        if series.value != old.at("series").value {
            check_series();
        }
        const IMMUTABLE: [(&str, &str); 14] = [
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
        for (name, renamed) in IMMUTABLE {
            let kind = match name {
                "regarding" => "core/v1.ObjectReference",
                "related" => "*core/v1.ObjectReference",
                "deprecatedSource" => "core/v1.EventSource",
                "deprecatedCount" => "n",
                "deprecatedFirstTimestamp" | "deprecatedLastTimestamp" | "eventTime" => "t",
                _ => "s",
            };
            internal::immutable(part(name, renamed), old.at(name), kind);
        }
        return;
    }
    meta::create(event.at("metadata"), true, formats::dns_subdomain);
    check_series();
    if !event.at("eventTime").is_set() {
        event.at("eventTime").required("");
    }
    let kind = event.at("type");
    if !["Normal", "Warning"].contains(&kind.text()) {
        kind.invalid_as("", &format!("has invalid value: {}", kind.text()));
    }
    for (name, renamed) in [
        ("deprecatedFirstTimestamp", "firstTimestamp"),
        ("deprecatedLastTimestamp", "lastTimestamp"),
        ("deprecatedCount", "count"),
    ] {
        if !event.at(name).is_empty() {
            part(name, renamed).invalid_as("", "needs to be unset");
        }
    }
    let source = event.at("deprecatedSource");
    if !source.at("component").is_empty() || !source.at("host").is_empty() {
        source.renamed("source").invalid_as("", "needs to be unset");
    }
}

fn common(event: At<'_>, is_events_group: bool) {
    let namespace = event.at("metadata").at("namespace").text();
    let involved_namespace = event
        .at(if is_events_group { "regarding" } else { "involvedObject" })
        .renamed("involvedObject")
        .at("namespace");
    const OTHER: &str = "does not match event.namespace";
    if !event.at("eventTime").is_set() {
        let is_same = if involved_namespace.is_empty() {
            ["", "default"].contains(&namespace)
        } else {
            involved_namespace.text() == namespace
        };
        if !is_same {
            involved_namespace.invalid(OTHER);
        }
    } else {
        if involved_namespace.is_empty() && !["default", "kube-system"].contains(&namespace) {
            involved_namespace.invalid(OTHER);
        }
        let reporter = event.at(if is_events_group { "reportingController" } else { "reportingComponent" });
        reporter.require();
        reporter.check_format(formats::qualified_name);
        let note = event.at(if is_events_group { "note" } else { "message" }).renamed("message");
        for at in [event.at("reportingInstance"), event.at("action"), event.at("reason")] {
            at.require();
            if at.len() > 128 {
                at.invalid_as("", "can have at most 128 characters");
            }
        }
        if note.len() > 1024 {
            note.invalid_as("", "can have at most 1024 characters");
        }
    }
    let field_path = event.at("metadata").at("namespace").under(event, "namespace");
    field_path.check_format(formats::dns_subdomain);
}

//! Selectors of fields and of labels.
#![no_main]

use schema::{FieldSelector, LabelSelector};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let pod = serde_json::json!({"metadata": {"name": "a", "labels": {"a": "1"}}});
    let pods = schema::resource("", "v1", "pods").expect("pods are built in");
    let _ = FieldSelector::parse(text, pods).map(|fields| fields.matches(&pod));
    let _ = LabelSelector::parse(text).map(|labels| labels.matches(&pod));
});

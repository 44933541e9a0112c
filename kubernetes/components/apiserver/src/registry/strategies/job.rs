//! The Job strategy: generates a unique selector and the matching pod labels.

use schema::{Object, ObjectExt, validate::formats};
use serde_json::json;

pub fn create(job: &mut Object) {
    if job.flag("/spec/manualSelector") {
        return;
    }
    let name = job.name().to_owned();
    let uid = job.uid().to_owned();
    let labels = &mut job["spec"]["template"]["metadata"]["labels"];
    if !labels.is_object() {
        *labels = json!({});
    }
    for (label, value) in [
        ("job-name", &name),
        ("batch.kubernetes.io/job-name", &name),
        ("controller-uid", &uid),
        ("batch.kubernetes.io/controller-uid", &uid),
    ] {
        if labels[label].is_null() {
            labels[label] = value.as_str().into();
        }
    }
    let selector = &mut job["spec"]["selector"];
    if !selector.is_object() {
        *selector = json!({});
    }
    if selector["matchLabels"]["batch.kubernetes.io/controller-uid"].is_null() {
        selector["matchLabels"]["batch.kubernetes.io/controller-uid"] = uid.into();
    }
    // An invalid name is not copied, so that validation reports it only once, for the template.
    if job["metadata"]["labels"].is_null() && formats::label_value(&name).is_empty() {
        job["metadata"]["labels"] = job["spec"]["template"]["metadata"]["labels"].clone();
    }
}

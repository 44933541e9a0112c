//! An object's labels, kept without the object.

use std::collections::BTreeMap;

use schema::{LabelSelector, Object, ObjectExt as _};

pub type Labels = BTreeMap<String, String>;

pub fn matches(selector: &LabelSelector, labels: &Labels) -> bool {
    selector.matches_by(|key| labels.get(key).map(String::as_str))
}

pub fn of(object: &Object) -> Labels {
    let pairs = object.map("/metadata/labels").into_iter().flatten();
    pairs.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())).collect()
}

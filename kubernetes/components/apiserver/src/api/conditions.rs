//! Status conditions of CustomResourceDefinitions and APIServices.

use schema::time;
use serde_json::{Value, json};

/// Sets a status condition. `lastTransitionTime` changes only when the condition's status does.
pub fn set_condition(status: &mut Value, kind: &str, value: &str, reason: &str, message: &str) {
    let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
    let at = conditions.iter().position(|condition| condition["type"] == kind);
    let since = at.map(|at| &conditions[at]).filter(|before| before["status"] == value);
    let since = since.map_or_else(|| time::format(time::now()).into(), |before| before["lastTransitionTime"].clone());
    let condition =
        json!({"type": kind, "status": value, "lastTransitionTime": since, "reason": reason, "message": message});
    match at {
        Some(at) => conditions[at] = condition,
        None => conditions.push(condition),
    }
    status["conditions"] = conditions.into();
}

//! The four node conditions that the kubelet owns. Conditions of other components are left as they are.

use api_types::{
    List,
    core::{NodeCondition, NodeConditionType},
    meta::ConditionStatus,
};

use super::RuntimeState;
use crate::time::Time;

/// The current state of one condition.
pub struct Observed {
    type_: NodeConditionType,
    is_true: bool,
    reason: &'static str,
    message: String,
    /// The reason of the event that is recorded on a transition to this state.
    event: &'static str,
}

pub fn observe(pressure: &[NodeConditionType], runtime: RuntimeState, shutting_down: bool) -> [Observed; 4] {
    let resource = |type_: NodeConditionType, if_true: [&'static str; 3], if_false: [&'static str; 3]| {
        let is_true = pressure.contains(&type_);
        let [reason, message, event] = if is_true { if_true } else { if_false };
        Observed { type_, is_true, reason, message: message.to_owned(), event }
    };
    [
        resource(
            NodeConditionType::MemoryPressure,
            ["KubeletHasInsufficientMemory", "kubelet has insufficient memory available", "NodeHasInsufficientMemory"],
            ["KubeletHasSufficientMemory", "kubelet has sufficient memory available", "NodeHasSufficientMemory"],
        ),
        resource(
            NodeConditionType::DiskPressure,
            ["KubeletHasDiskPressure", "kubelet has disk pressure", "NodeHasDiskPressure"],
            ["KubeletHasNoDiskPressure", "kubelet has no disk pressure", "NodeHasNoDiskPressure"],
        ),
        resource(
            NodeConditionType::PIDPressure,
            ["KubeletHasInsufficientPID", "kubelet has insufficient PID available", "NodeHasInsufficientPID"],
            ["KubeletHasSufficientPID", "kubelet has sufficient PID available", "NodeHasSufficientPID"],
        ),
        ready(runtime, shutting_down),
    ]
}

fn ready(state: RuntimeState, shutting_down: bool) -> Observed {
    // A runtime that is down has the same message in both fields.
    let network = state.network.filter(|network| state.runtime.as_ref() != Some(network));
    let shutdown = shutting_down.then(|| "node is shutting down".to_owned());
    let errors: Vec<String> = [state.runtime, network, shutdown].into_iter().flatten().collect();
    let message = match errors.as_slice() {
        [] => "kubelet is posting ready status".to_owned(),
        [one] => one.clone(),
        several => format!("[{}]", several.join(", ")),
    };
    let is_true = errors.is_empty();
    let (reason, event) = if is_true { ("KubeletReady", "NodeReady") } else { ("KubeletNotReady", "NodeNotReady") };
    Observed { type_: NodeConditionType::Ready, is_true, reason, message, event }
}

/// Updates the kubelet's conditions and moves them to the end. Returns the event reasons of the transitions.
pub fn update(conditions: &mut List<NodeCondition>, observed: [Observed; 4], now: Time) -> Vec<&'static str> {
    let mut events = Vec::new();
    for Observed { type_, is_true, reason, message, event } in observed {
        let mut condition = conditions.find(&type_).cloned().unwrap_or_default();
        conditions.unset(&type_);
        let status = ConditionStatus::from(is_true);
        if condition.status != status {
            condition.last_transition_time = Some(now.api());
            events.push(event);
        }
        conditions.push(NodeCondition {
            type_,
            status,
            reason: reason.into(),
            message: message.into(),
            last_heartbeat_time: Some(now.api()),
            ..condition
        });
    }
    events
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn foreign_conditions_and_unknown_fields_are_kept() {
        let earlier = "2026-01-01T00:00:00Z";
        let now = "2026-01-02T00:00:00Z";
        let foreign = json!({"type": "KernelDeadlock", "status": "False", "future": 1,
            "lastHeartbeatTime": earlier, "lastTransitionTime": earlier});
        let mut conditions = List::<NodeCondition>::from_json(&json!([
            {"type": "Ready", "status": "True", "lastTransitionTime": earlier, "future": 2},
            {"type": "DiskPressure", "status": "False", "lastTransitionTime": earlier},
            foreign,
        ]))
        .unwrap();
        let observed = observe(&[NodeConditionType::DiskPressure], RuntimeState::default(), false);
        let events = update(&mut conditions, observed, Time::parse(now));
        assert_eq!(events, ["NodeHasSufficientMemory", "NodeHasDiskPressure", "NodeHasSufficientPID"]);

        let written = conditions.to_json();
        assert_eq!(written[0], foreign);
        assert_eq!((&written[2]["status"], &written[2]["lastTransitionTime"]), (&json!("True"), &json!(now)));
        let ready = json!({"type": "Ready", "status": "True", "future": 2, "reason": "KubeletReady",
            "message": "kubelet is posting ready status", "lastHeartbeatTime": now, "lastTransitionTime": earlier});
        assert_eq!(written[4], ready);
    }
}

//! Predicates and accessors for pods (`pkg/api/v1/pod`).

use crate::core::{Container, ContainerRestartPolicy, Pod, PodConditionType, PodPhase, PodSpec};

impl PodPhase {
    /// Whether the phase is `Succeeded` or `Failed`, which a pod never leaves.
    pub fn is_terminal(&self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

impl Pod {
    /// Upstream's `IsPodTerminal`.
    pub fn is_terminal(&self) -> bool {
        self.status.phase.is_terminal()
    }

    /// Whether the `Ready` condition is true (upstream's `IsPodReady`).
    pub fn is_ready(&self) -> bool {
        self.status.conditions.is_true(PodConditionType::Ready)
    }

    /// Upstream's `PodPriority`. It is zero for a pod that the Priority admission plugin has not seen.
    pub fn priority(&self) -> i32 {
        self.spec.priority.unwrap_or(0)
    }
}

impl PodSpec {
    /// The init, regular and ephemeral containers, in that order (upstream's `VisitContainers`).
    pub fn all_containers(&self) -> impl Iterator<Item = &Container> + Clone {
        self.init_containers.iter().chain(&self.containers).chain(&self.ephemeral_containers)
    }

    /// The init containers that keep running alongside the regular containers.
    pub fn sidecars(&self) -> impl Iterator<Item = &Container> + Clone {
        self.init_containers.iter().filter(|container| container.is_sidecar())
    }
}

impl Container {
    /// Upstream's `IsRestartableInitContainer`. Call it only for an init container: a regular container may have
    /// `restartPolicy: Always` too.
    pub fn is_sidecar(&self) -> bool {
        self.restart_policy == Some(ContainerRestartPolicy::Always)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::rules::decode;

    #[test]
    fn predicates_read_phase_condition_and_priority() {
        let state = |pod: Pod| (pod.is_terminal(), pod.is_ready(), pod.priority());
        let pod = |phase: &str, ready: &str| {
            let conditions = json!([{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": ready}]);
            decode(json!({"spec": {"priority": 7}, "status": {"phase": phase, "conditions": conditions}}))
        };
        assert_eq!(state(Pod::default()), (false, false, 0));
        assert_eq!(state(pod("Running", "True")), (false, true, 7));
        assert_eq!(state(pod("Failed", "False")), (true, false, 7));
        assert_eq!(state(pod("Succeeded", "Unknown")), (true, false, 7));
    }

    #[test]
    fn only_init_containers_are_sidecars() {
        let spec: PodSpec = decode(json!({
            "containers": [{"name": "c", "restartPolicy": "Always"}],
            "initContainers": [{"name": "a"}, {"name": "b", "restartPolicy": "Always"}],
            "ephemeralContainers": [{"name": "d"}],
        }));
        assert_eq!(spec.all_containers().map(|container| container.name.as_str()).collect::<String>(), "abcd");
        assert_eq!(spec.sidecars().map(|container| container.name.as_str()).collect::<String>(), "b");
    }
}

//! The final status of containers that a terminated pod has no result for. They count as failed
//! (`pkg/kubelet/status/status_manager.go`, `TerminatePod`).

use api_types::core::{ContainerState, ContainerStatus, Pod};

use super::container::status_unknown;

/// Call this when nothing of the pod runs any more. Containers that the pod's start never reached stay `waiting`.
pub fn fail_missing_containers(pod: &Pod, init: &mut [ContainerStatus], regular: &mut [ContainerStatus]) {
    if is_initialized(pod, init, regular) {
        regular.iter_mut().for_each(fail);
    }
    let reached = init.iter().rposition(has_started).map_or(1, |last| last + 1).min(init.len());
    init[..reached].iter_mut().for_each(fail);
}

fn fail(status: &mut ContainerStatus) {
    if status.state.terminated.is_none() {
        status.state = status_unknown("The container could not be located when the pod was terminated");
    }
}

fn has_started(status: &ContainerStatus) -> bool {
    status.state.waiting.is_none() || status.last_state.terminated.is_some()
}

/// Whether the last init container is done, or a regular container has started.
fn is_initialized(pod: &Pod, init: &[ContainerStatus], regular: &[ContainerStatus]) -> bool {
    let Some((container, last)) = pod.spec.init_containers.last().zip(init.last()) else { return true };
    let succeeded = |state: &ContainerState| state.terminated.as_ref().is_some_and(|exit| exit.exit_code == 0);
    let done = match container.is_sidecar() {
        true => last.started == Some(true),
        false => succeeded(&last.state) || succeeded(&last.last_state),
    };
    done || regular.iter().any(has_started)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn only_containers_that_were_reached_fail() {
        let waiting: ContainerStatus =
            fixture(json!({"name": "c", "state": {"waiting": {"reason": "PodInitializing"}}}));
        let done: ContainerStatus = fixture(json!({"name": "a", "state": {"terminated": {"exitCode": 0}}}));
        let mut pod: Pod =
            fixture(json!({"spec": {"initContainers": [{"name": "a"}, {"name": "b"}], "containers": [{"name": "c"}]}}));
        let reason = |status: &ContainerStatus| status.state.terminated.as_ref().unwrap().reason.clone();

        let mut init = [done.clone(), waiting.clone()];
        let mut regular = [waiting.clone()];
        fail_missing_containers(&pod, &mut init, &mut regular);
        assert_eq!((&init[0], &init[1], &regular[0]), (&done, &waiting, &waiting));

        let mut init = [done.clone(), done.clone()];
        let mut regular = [waiting.clone()];
        fail_missing_containers(&pod, &mut init, &mut regular);
        assert_eq!(reason(&regular[0]), "ContainerStatusUnknown");

        let mut regular = [waiting];
        pod.spec.init_containers.clear();
        fail_missing_containers(&pod, &mut [], &mut regular);
        assert_eq!(reason(&regular[0]), "ContainerStatusUnknown");
    }
}

//! Runs pods through the state machine, with a simulated runtime in which each step succeeds immediately.

use api_types::core::PodConditionType;
use serde_json::{Value, json};

use super::*;
use crate::{
    pod::{
        gc::evictable_containers,
        restart_all,
        state::{ProbeResults, SyncError},
        status,
    },
    runtime::observed::Sandbox,
    spec::fixture,
};

struct World {
    pod: Pod,
    observed: Observed,
    state: WorkerState,
    now: Time,
    /// The exit code of a container that is stopped.
    stop_code: i32,
}

impl World {
    /// A pod with this spec. Each container's image is its name.
    fn new(mut spec: Value) -> Self {
        for list in ["containers", "initContainers", "ephemeralContainers"] {
            for container in spec[list].as_array_mut().into_iter().flatten() {
                container["image"] = container["name"].clone();
            }
        }
        spec.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        let pod = fixture(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}));
        Self {
            pod,
            observed: Observed::default(),
            state: WorkerState::default(),
            now: Time(1_000_000_000_000_000_000),
            stop_code: 137,
        }
    }

    /// Takes all steps up to the next wait, and describes them. A wait with a deadline is listed with its seconds.
    fn run(&mut self) -> Vec<String> {
        let mut steps = Vec::new();
        loop {
            assert!(steps.len() < 50, "it never waits: {steps:?}");
            restart_all::mark_outdated(&self.pod, &self.observed, &mut self.state, self.now);
            self.pod.status = status::generate(&self.pod, &self.observed, &self.state, &[], self.now);
            let step = next(&self.pod, &self.observed, &self.state, self.now);
            steps.push(match &step {
                Step::Wait(None) => return steps,
                Step::Wait(Some(until)) => {
                    steps.push(format!("wait {}", until.since(self.now).as_secs()));
                    return steps;
                }
                Step::Fail(termination) => format!("fail {}", termination.reason),
                Step::MountVolumes => "mount".into(),
                Step::CreateSandbox { attempt } => format!("sandbox {attempt}"),
                Step::Start { container } => format!("start {container}"),
                Step::Stop { message, .. } => message.clone(),
                Step::StopPod { recreate } => if *recreate { "stop all, go on" } else { "stop all" }.into(),
                Step::UnmountVolumes => "unmount".into(),
                Step::Purge => "purge".into(),
                Step::Finish => {
                    steps.push("finish".into());
                    return steps;
                }
            });
            self.take(step);
            self.now = self.now + Duration::from_millis(1);
        }
    }

    fn take(&mut self, step: Step) {
        self.state.replaced.extend(step.replaces(&self.pod, &self.observed));
        if let Some(sandbox) = step.finishes(&self.pod, &self.observed, &self.state) {
            self.state.finished_sandbox = Some(sandbox);
        }
        match step {
            Step::Fail(termination) => self.state.termination = Some(termination),
            Step::MountVolumes => self.state.volumes = VolumeState::Mounted,
            Step::UnmountVolumes => self.state.volumes = VolumeState::Unmounted,
            Step::CreateSandbox { attempt } => {
                let sandbox = Sandbox {
                    id: format!("s{attempt}"),
                    attempt,
                    ready: true,
                    addresses: vec!["10.0.0.1".into()],
                    ..Sandbox::default()
                };
                self.observed.sandboxes.insert(0, sandbox);
            }
            Step::Start { container: name } => {
                let last = self.observed.latest(&name);
                let (_, spec) = spec::container(&self.pod, &name).unwrap();
                if let Some(last) = last.filter(|last| last.finished != Time(0)) {
                    self.state.record_restart(spec, last, Backoff::MAX, self.now);
                }
                let restarts = last.map_or(0, |last| last.restarts + 1);
                let container = RuntimeContainer {
                    id: format!("{name}{restarts}"),
                    reference: format!("r://{name}{restarts}"),
                    sandbox: self.observed.sandboxes[0].id.clone(),
                    hash: labels::hash(spec),
                    round: restart_all::round(&self.pod, &self.observed),
                    state: RuntimeState::Running,
                    created: self.now,
                    started: self.now,
                    name,
                    restarts,
                    ..RuntimeContainer::default()
                };
                self.observed.containers.insert(0, container);
            }
            Step::Stop { container, .. } => self.exit(&container, self.stop_code),
            Step::StopPod { .. } => {
                for container in self.observed.containers.iter_mut().filter(|one| one.state == RuntimeState::Running) {
                    (container.state, container.exit_code, container.finished) =
                        (RuntimeState::Exited, self.stop_code, self.now);
                }
                for sandbox in &mut self.observed.sandboxes {
                    (sandbox.ready, sandbox.addresses) = (false, Vec::new());
                }
                self.state.stopped_sandboxes.extend(self.observed.sandboxes.iter().map(|sandbox| sandbox.id.clone()));
            }
            Step::Purge => self.observed = Observed::default(),
            Step::Wait(_) | Step::Finish => {}
        }
    }

    fn exit(&mut self, name: &str, code: i32) {
        let latest = self.observed.containers.iter_mut().find(|container| container.name == name).unwrap();
        (latest.state, latest.exit_code, latest.finished) = (RuntimeState::Exited, code, self.now);
        self.now = self.now + Duration::from_millis(1);
    }

    fn pass(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
    }

    fn phase(&self) -> String {
        let status = status::generate(&self.pod, &self.observed, &self.state, &[], self.now);
        status.phase.to_string()
    }
}

#[test]
fn init_containers_come_first_and_run_once() {
    let mut world =
        World::new(json!({"initContainers": [{"name": "i"}, {"name": "j"}], "containers": [{"name": "c"}]}));
    assert_eq!(world.run(), ["mount", "sandbox 0", "start i"]);
    assert_eq!(world.phase(), "Pending");
    world.exit("i", 0);
    assert_eq!(world.run(), ["start j"]);
    world.exit("j", 1);
    assert_eq!(world.run(), ["start j"]);
    world.exit("j", 0);
    assert_eq!(world.run(), ["start c"]);
    assert_eq!(world.phase(), "Running");
    // The pod keeps running after its init containers have been garbage collected.
    world.observed.containers.retain(|container| container.name == "c");
    assert_eq!(world.run(), Vec::<String>::new());
}

#[test]
fn containers_wait_for_the_startup_probe_of_a_sidecar() {
    let side = json!({"name": "s", "restartPolicy": "Always", "startupProbe": {}});
    let mut world =
        World::new(json!({"restartPolicy": "Never", "initContainers": [side], "containers": [{"name": "c"}]}));
    assert_eq!(world.run(), ["mount", "sandbox 0", "start s"]);
    world.state.probes.insert("s0".into(), ProbeResults { startup: Some(true), ..Default::default() });
    assert_eq!(world.run(), ["start c"]);
    world.exit("s", 1);
    assert_eq!(world.run(), ["start s"]);
    world.exit("c", 0);
    assert_eq!(world.run(), ["stop all", "unmount"]);
    assert_eq!(world.phase(), "Succeeded");
}

#[test]
fn a_sidecar_does_not_restart_after_the_last_regular_container() {
    let init = json!([{"name": "s", "restartPolicy": "Always"}, {"name": "t", "restartPolicy": "Always"}]);
    let mut world =
        World::new(json!({"restartPolicy": "Never", "initContainers": init, "containers": [{"name": "c"}]}));
    world.run();
    world.exit("c", 0);
    world.exit("t", 0);
    assert_eq!(world.run(), ["stop all", "unmount"]);
    assert_eq!(world.phase(), "Succeeded");
}

#[test]
fn the_restart_backoff_doubles_up_to_its_maximum() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    assert_eq!(world.run(), ["mount", "sandbox 0", "start c"]);
    world.exit("c", 1);
    assert_eq!(world.run(), ["start c"]);
    for seconds in [10, 20, 40, 80, 160, 300, 300] {
        world.exit("c", 1);
        world.pass(1);
        assert_eq!(world.run(), [format!("wait {}", seconds - 2)]);
        assert_eq!(world.phase(), "Running");
        assert_eq!(world.pod.status.container_statuses[0].state.waiting.as_ref().unwrap().reason, "CrashLoopBackOff");
        world.pass(seconds);
        assert_eq!(world.run(), ["start c"]);
    }
    // A new image starts at once, and with the shortest backoff.
    world.exit("c", 1);
    world.pod.spec.containers[0].image = "new".into();
    assert_eq!(world.run(), ["start c"]);
    world.exit("c", 1);
    world.pass(1);
    assert_eq!(world.run(), ["wait 8"]);
    world.pass(10);
    assert_eq!(world.run(), ["start c"]);
    // The backoff is reset after a long run.
    world.pass(3600);
    world.exit("c", 1);
    assert_eq!(world.run(), ["start c"]);
    // There is no backoff either if the clock was set back after the exit.
    world.exit("c", 1);
    world.now = Time(world.now.0 - 3_600_000_000_000);
    assert_eq!(world.run(), ["start c"]);
}

#[test]
fn the_restart_policy_decides_on_restarts() {
    for (policy, code, step, phase) in [
        ("Never", 0, "stop all", "Succeeded"),
        ("Never", 3, "stop all", "Failed"),
        ("OnFailure", 0, "stop all", "Succeeded"),
        ("OnFailure", 3, "start c", "Running"),
        ("Always", 0, "start c", "Running"),
    ] {
        let mut world = World::new(json!({"restartPolicy": policy, "containers": [{"name": "c"}]}));
        world.run();
        world.exit("c", code);
        let taken = world.run();
        assert_eq!((taken[0].as_str(), world.phase().as_str()), (step, phase), "{policy} {code}");
    }
}

#[test]
fn a_new_image_restarts_whatever_the_policy() {
    let mut world = World::new(json!({"restartPolicy": "Never", "containers": [{"name": "c"}]}));
    world.run();
    world.pod.spec.containers[0].image = "other".into();
    assert_eq!(world.run(), ["Container c definition changed, will be restarted", "start c"]);
}

#[test]
fn a_deleted_pod_leaves_nothing() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    world.run();
    world.pod.metadata.deletion_timestamp = Some(world.now.api());
    assert_eq!(world.run(), ["stop all", "unmount", "finish"]);
}

#[test]
fn a_new_sandbox_starts_from_the_first_init_container() {
    let mut world = World::new(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    world.run();
    world.exit("i", 0);
    world.run();
    world.observed.sandboxes[0].ready = false;
    assert_eq!(world.run(), ["stop all, go on", "sandbox 1", "start i"]);
}

#[test]
fn a_restarted_kubelet_continues_from_the_runtime_state() {
    let mut world = World::new(json!({"containers": [{"name": "c"}, {"name": "d"}]}));
    world.run();
    world.state = WorkerState::default();
    assert_eq!(world.run(), ["mount"]);
    world.exit("d", 1);
    world.state = WorkerState::default();
    assert_eq!(world.run(), ["mount", "start d"]);
}

#[test]
fn a_pod_fails_at_its_active_deadline() {
    let mut world = World::new(json!({"activeDeadlineSeconds": 60, "containers": [{"name": "c"}]}));
    assert_eq!(world.run().last().unwrap(), "wait 59");
    world.pass(60);
    assert_eq!(world.run(), ["fail DeadlineExceeded", "stop all", "unmount"]);
    assert_eq!((world.phase().as_str(), world.pod.status.reason.as_str()), ("Failed", "DeadlineExceeded"));
}

#[test]
fn only_the_last_exited_instance_of_each_container_is_kept() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    world.run();
    for _ in 0..3 {
        world.exit("c", 1);
        world.pass(1000);
        world.run();
    }
    let ids: Vec<&str> =
        evictable_containers(&world.pod, &world.observed).iter().map(|container| container.id.as_str()).collect();
    assert_eq!(ids, ["c1", "c0"]);
}

#[test]
fn after_a_reboot_the_dead_sandbox_is_stopped_first() {
    let own_policy = json!({"name": "c", "restartPolicy": "Always"});
    for (policy, container, steps) in [
        ("Always", json!({"name": "c"}), &["mount", "stop all, go on", "sandbox 1", "start c"][..]),
        ("Never", own_policy, &["mount", "stop all, go on", "sandbox 1", "start c"]),
        ("Never", json!({"name": "c"}), &["stop all", "unmount"]),
    ] {
        let mut world = World::new(json!({"restartPolicy": policy, "containers": [container]}));
        world.run();
        world.exit("c", 255);
        world.observed.sandboxes[0].ready = false;
        world.state = WorkerState::default();
        assert_eq!(world.run(), steps);
    }
}

#[test]
fn a_pod_fails_only_when_its_containers_have_ended() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    world.run();
    world.state.termination = Some(Termination { reason: "Evicted".into(), disrupted: true, ..Termination::default() });
    world.pod.status = status::generate(&world.pod, &world.observed, &world.state, &[], world.now);
    assert_eq!((world.pod.status.phase.as_str(), world.pod.is_ready()), ("Running", false));
    assert_eq!(world.run(), ["stop all", "unmount", "purge"]);
    assert!(spec::is_evicted(&world.pod) && world.pod.status.conditions.is_true(PodConditionType::DisruptionTarget));
    assert_eq!(world.pod.status.container_statuses[0].state.terminated.as_ref().unwrap().exit_code, 137);

    let init = json!([{"name": "s", "restartPolicy": "Always"}, {"name": "i"}]);
    let mut world =
        World::new(json!({"restartPolicy": "Never", "initContainers": init, "containers": [{"name": "c"}]}));
    world.run();
    world.exit("i", 1);
    assert_eq!(world.phase(), "Pending");
    assert_eq!(world.run(), ["stop all", "unmount"]);
    assert_eq!(world.phase(), "Failed");
}

#[test]
fn a_rule_restarts_all_containers_in_the_same_sandbox() {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let containers = json!([{"name": "c", "restartPolicy": "Never", "restartPolicyRules": rules}, {"name": "d"}]);
    let mut world =
        World::new(json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": containers}));
    world.run();
    world.exit("i", 0);
    world.run();
    world.exit("c", 42);
    // The runtime created `d` after that exit, but before the kubelet had seen it.
    world.observed.containers[0].created = world.now + Duration::from_secs(1);
    assert_eq!(world.run(), ["Stopping container d to restart all containers", "start i"]);
    assert_eq!(world.phase(), "Pending");
    world.exit("i", 0);
    world.state = WorkerState::default();
    assert_eq!(world.run(), ["mount", "start c", "start d"]);
    world.exit("c", 0);
    assert_eq!(world.run(), Vec::<String>::new());
    world.exit("d", 0);
    assert_eq!(world.run(), ["stop all", "unmount"]);
    assert_eq!(world.phase(), "Succeeded");
}

#[test]
fn a_pod_does_not_finish_before_its_claims_are_unprepared() {
    let mut world = World::new(json!({"restartPolicy": "Never", "containers": [{"name": "c"}]}));
    assert_eq!(world.run(), ["mount", "sandbox 0", "start c"]);
    world.state.has_prepared_claims = true;
    world.exit("c", 0);
    // The second step is that of a kubelet that restarted after it had stopped the sandbox.
    for _ in 0..2 {
        let step = next(&world.pod, &world.observed, &world.state, world.now);
        assert_eq!(step, Step::StopPod { recreate: false });
        world.take(step);
        assert_eq!(world.phase(), "Running");
    }
    world.state.has_prepared_claims = false;
    assert_eq!(world.phase(), "Succeeded");
}

#[test]
fn a_clean_exit_after_a_failed_probe_does_not_complete_the_pod() {
    let none = ProbeResults::default();
    for failed in [ProbeResults { liveness: Some(false), ..none }, ProbeResults { startup: Some(false), ..none }] {
        let stopped = |policy: &str| {
            let mut world = World::new(json!({"restartPolicy": policy, "containers": [{"name": "c"}]}));
            world.stop_code = 0;
            world.state.probes.extend([("c0".into(), failed), ("c1".into(), failed)]);
            world.run();
            world
        };
        assert_eq!(stopped("Never").phase(), "Succeeded");
        let mut world = stopped("OnFailure");
        assert_eq!((world.phase().as_str(), world.observed.containers.len()), ("Running", 2));
        // The kubelet restarts during the backoff.
        world.state = WorkerState::default();
        world.state.recover_restarts(&world.pod);
        assert_eq!(world.run(), ["mount", "start c"]);
        world.exit("c", 0);
        assert_eq!(world.phase(), "Succeeded");
    }
}

#[test]
fn a_container_that_restarts_against_its_policy_is_not_reported_as_terminated() {
    for (policy, image) in [("OnFailure", "c"), ("Never", "other")] {
        let mut world = World::new(json!({"restartPolicy": policy, "containers": [{"name": "c"}]}));
        world.stop_code = 0;
        world.run();
        world.pod.spec.containers[0].image = image.into();
        world.state.probes.insert("c0".into(), ProbeResults { liveness: Some(false), ..Default::default() });
        let stop = next(&world.pod, &world.observed, &world.state, world.now);
        world.take(stop);
        let status = status::generate(&world.pod, &world.observed, &world.state, &[], world.now);
        let stopped = &status.container_statuses[0];
        assert!(stopped.state.waiting.is_some() && stopped.last_state.terminated.is_some(), "{policy}");
        assert_eq!(world.phase(), "Running");
        assert_eq!(world.run(), ["start c"]);
    }
}

#[test]
fn a_clean_exit_for_a_new_sandbox_does_not_complete_the_pod() {
    let mut world = World::new(json!({"restartPolicy": "OnFailure", "containers": [{"name": "c"}, {"name": "done"}]}));
    world.stop_code = 0;
    world.run();
    world.exit("done", 0);
    world.observed.sandboxes[0].ready = false;
    assert_eq!(world.run(), ["stop all, go on", "sandbox 1", "start c"]);
}

#[test]
fn a_pod_that_is_deleted_during_its_initialization_fails() {
    let mut world = World::new(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    world.run();
    world.pod.metadata.deletion_timestamp = Some(world.now.api());
    assert_eq!(world.run(), ["stop all", "unmount", "finish"]);
    assert_eq!(world.phase(), "Failed");
}

#[test]
fn a_new_image_does_not_interrupt_an_init_container() {
    let mut world = World::new(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    world.run();
    world.pod.spec.init_containers[0].image = "other".into();
    assert_eq!(world.run(), Vec::<String>::new());
}

#[test]
fn a_pod_runs_although_nothing_records_its_init_container() {
    let mut world = World::new(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    world.run();
    world.exit("i", 0);
    world.run();
    // A static pod has no status after the kubelet's restart.
    world.pod.status = Default::default();
    world.observed.containers.retain(|container| container.name == "c");
    assert_eq!(world.phase(), "Running");
    world.run();
    let exit = world.pod.status.init_container_statuses[0].state.terminated.as_ref().unwrap();
    assert!(exit.message.contains("Unable to get init container status"));
}

#[test]
fn a_pod_stays_initialized_while_its_containers_are_in_backoff() {
    let sidecar = json!({"name": "s", "restartPolicy": "Always"});
    let mut world = World::new(json!({"initContainers": [sidecar], "containers": [{"name": "c"}]}));
    world.run();
    for name in ["s", "c", "s", "c"] {
        world.exit(name, 1);
        world.run();
    }
    assert!(world.pod.status.conditions.is_true(PodConditionType::Initialized));
}

/// A running pod whose sidecar restarts all containers when it fails.
fn with_watching_sidecar() -> World {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "NotIn", "values": [0]}}]);
    let init = json!([{"name": "s", "restartPolicy": "Always", "restartPolicyRules": rules}]);
    let mut world =
        World::new(json!({"restartPolicy": "Never", "initContainers": init, "containers": [{"name": "c"}]}));
    world.run();
    world
}

#[test]
fn the_stop_of_a_sidecar_does_not_run_a_finished_pod_again() {
    for (code, phase) in [(0, "Succeeded"), (1, "Failed")] {
        let mut world = with_watching_sidecar();
        world.exit("s", 1);
        assert_eq!(world.run(), ["Stopping container c to restart all containers", "start s", "start c"]);
        world.exit("c", code);
        assert_eq!(world.run(), ["stop all", "unmount"]);
        assert_eq!(world.phase(), phase);
    }
}

#[test]
fn a_restarted_kubelet_does_not_run_a_finished_pod_again() {
    for (code, phase) in [(0, "Succeeded"), (1, "Failed")] {
        for sandbox_runs in [true, false] {
            let mut world = with_watching_sidecar();
            let sandboxes = world.observed.sandboxes.clone();
            world.exit("c", code);
            world.take(Step::StopPod { recreate: false });
            if sandbox_runs {
                world.observed.sandboxes = sandboxes;
            }
            let finished_sandbox = world.state.finished_sandbox.take();
            world.state = WorkerState { finished_sandbox, ..WorkerState::default() };
            assert_eq!(world.run(), ["stop all", "unmount"]);
            assert_eq!(world.phase(), phase);
        }
    }
}

#[test]
fn the_rule_of_a_sidecar_fires_when_the_sandbox_dies() {
    let mut world = with_watching_sidecar();
    world.observed.sandboxes[0].ready = false;
    assert_eq!(world.run(), ["stop all", "sandbox 1", "start s", "start c"]);

    // The node reboots.
    world.exit("c", 255);
    world.exit("s", 255);
    world.observed.sandboxes[0].ready = false;
    world.state = WorkerState::default();
    assert_eq!(world.run(), ["mount", "stop all, go on", "sandbox 2", "start s", "start c"]);
    assert_eq!(world.phase(), "Running");
}

#[test]
fn a_pod_that_the_kubelet_stops_still_shows_its_address() {
    let mut world = World::new(json!({"activeDeadlineSeconds": 60, "containers": [{"name": "c"}]}));
    world.run();
    world.pass(60);
    world.run();
    assert_eq!((world.phase().as_str(), world.pod.status.pod_ip.as_str()), ("Failed", "10.0.0.1"));
}

#[test]
fn a_resize_ends_the_restart_backoff() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    for _ in 0..2 {
        world.run();
        world.exit("c", 137);
    }
    assert_eq!(world.run(), ["wait 9"]);
    world.pod.spec.containers[0].resources = fixture(json!({"limits": {"memory": "1Gi"}}));
    assert_eq!(world.run(), ["start c"]);
}

#[test]
fn a_container_that_cannot_start_is_in_a_crash_loop() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    for _ in 0..2 {
        world.run();
        world.exit("c", 128);
    }
    let retry_at = world.now + Duration::from_secs(5);
    let error = SyncError { reason: "RunContainerError", message: String::new(), retry_at };
    world.state.container_errors.insert("c".into(), error);
    for (step, reason) in [("wait 5", "RunContainerError"), ("wait 4", "CrashLoopBackOff")] {
        assert_eq!(world.run(), [step]);
        assert_eq!(world.pod.status.container_statuses[0].state.waiting.as_ref().unwrap().reason.as_str(), reason);
        world.pass(5);
    }
    assert_eq!(world.run(), ["start c"]);
}

#[test]
fn an_init_container_fails_after_an_oom_kill_whatever_its_exit_code() {
    for (policy, step, phase) in
        [("Always", "start i", "Pending"), ("OnFailure", "start i", "Pending"), ("Never", "stop all", "Failed")]
    {
        let mut world = World::new(
            json!({"restartPolicy": policy, "initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}),
        );
        world.run();
        world.exit("i", 0);
        world.observed.containers[0].reason = "OOMKilled".into();
        assert_eq!(world.run()[0], step);
        assert_eq!(world.phase(), phase);
        assert!(!world.pod.status.conditions.is_true(PodConditionType::Initialized));
    }
}

#[test]
fn an_init_container_that_exits_with_0_after_each_oom_kill_is_in_a_crash_loop() {
    let spec = json!({"restartPolicy": "OnFailure", "initContainers": [{"name": "i"}], "containers": [{"name": "c"}]});
    let mut world = World::new(spec);
    for reason in ["ContainerCreating", "CrashLoopBackOff"] {
        world.run();
        world.exit("i", 0);
        world.observed.containers[0].reason = "OOMKilled".into();
        let status = status::generate(&world.pod, &world.observed, &world.state, &[], world.now);
        assert_eq!(status.init_container_statuses[0].state.waiting.as_ref().unwrap().reason.as_str(), reason);
        assert!(!status.conditions.is_true(PodConditionType::Initialized));
    }
}

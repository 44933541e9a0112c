//! Whole lives of pods, with a runtime that does at once what it is told.

use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::pod::{garbage::surplus, observed::Sandbox, restart_all, status};

struct World {
    pod: Object,
    observed: Observed,
    memory: Memory,
    now: Time,
}

impl World {
    /// A pod with this spec; its containers have their names for images.
    fn new(mut spec: Value) -> Self {
        for list in ["containers", "initContainers", "ephemeralContainers"] {
            for container in spec[list].as_array_mut().into_iter().flatten() {
                container["image"] = container["name"].clone();
            }
        }
        spec.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec});
        Self { pod, observed: Observed::default(), memory: Memory::default(), now: Time(1_000_000_000_000_000_000) }
    }

    /// All steps up to the next wait, in a word or two each. The wait shows its seconds, if it has an end.
    fn run(&mut self) -> Vec<String> {
        let mut steps = Vec::new();
        loop {
            assert!(steps.len() < 50, "it never waits: {steps:?}");
            self.memory.outdated = restart_all::outdated(&self.pod, &self.observed, self.now);
            self.pod["status"] = status::of_pod(&self.pod, &self.observed, &self.memory, &[], self.now);
            let step = next(&self.pod, &self.observed, &self.memory, self.now);
            steps.push(match &step {
                Step::Wait(None) => return steps,
                Step::Wait(Some(until)) => {
                    steps.push(format!("wait {}", until.since(self.now).as_secs()));
                    return steps;
                }
                Step::Fail(verdict) => format!("fail {}", verdict.reason),
                Step::MountVolumes => "mount".into(),
                Step::CreateSandbox { attempt } => format!("sandbox {attempt}"),
                Step::Start { container } => format!("start {container}"),
                Step::Stop { message, .. } => message.clone(),
                Step::StopPod { again } => if *again { "stop all, go on" } else { "stop all" }.into(),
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
        match step {
            Step::Fail(verdict) => self.memory.verdict = Some(verdict),
            Step::MountVolumes => self.memory.volumes = Volumes::Mounted,
            Step::UnmountVolumes => self.memory.volumes = Volumes::Gone,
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
                if let Some(last) = last.filter(|last| last.finished != Time(0)) {
                    let back_off = Backoff::next(self.memory.restarts.get(&name), last.finished, self.now);
                    self.memory.restarts.insert(name.clone(), back_off);
                }
                let restarts = last.map_or(0, |last| last.restarts + 1);
                let (_, spec) = spec::container(&self.pod, &name).unwrap();
                let container = Container {
                    id: format!("{name}{restarts}"),
                    reference: format!("r://{name}{restarts}"),
                    sandbox: self.observed.sandboxes[0].id.clone(),
                    hash: labels::hash(spec),
                    state: State::Running,
                    created: self.now,
                    started: self.now,
                    name,
                    restarts,
                    ..Container::default()
                };
                self.observed.containers.insert(0, container);
            }
            Step::Stop { container, id, because, .. } => {
                if because == StopReason::Changed {
                    self.memory.replaced.insert(id);
                }
                self.exit(&container, 137);
            }
            Step::StopPod { .. } => {
                for container in self.observed.containers.iter_mut().filter(|one| one.state == State::Running) {
                    (container.state, container.exit_code, container.finished) = (State::Exited, 137, self.now);
                }
                self.observed.sandboxes.iter_mut().for_each(|sandbox| sandbox.ready = false);
                self.memory.stopped.extend(self.observed.sandboxes.iter().map(|sandbox| sandbox.id.clone()));
            }
            Step::Purge => self.observed = Observed::default(),
            Step::Wait(_) | Step::Finish => {}
        }
    }

    fn exit(&mut self, name: &str, code: i32) {
        let latest = self.observed.containers.iter_mut().find(|container| container.name == name).unwrap();
        (latest.state, latest.exit_code, latest.finished) = (State::Exited, code, self.now);
        self.now = self.now + Duration::from_millis(1);
    }

    fn pass(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
    }

    fn phase(&self) -> String {
        let status = status::of_pod(&self.pod, &self.observed, &self.memory, &[], self.now);
        status.text("/phase").to_owned()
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
    // Without its init containers' remains it goes on all the same.
    world.observed.containers.retain(|container| container.name == "c");
    assert_eq!(world.run(), Vec::<String>::new());
}

#[test]
fn a_sidecar_lets_the_next_begin_once_it_has_started() {
    let side = json!({"name": "s", "restartPolicy": "Always", "startupProbe": {}});
    let mut world =
        World::new(json!({"restartPolicy": "Never", "initContainers": [side], "containers": [{"name": "c"}]}));
    assert_eq!(world.run(), ["mount", "sandbox 0", "start s"]);
    world.memory.health.insert("s0".into(), crate::pod::memory::Health { started: Some(true), ..Default::default() });
    assert_eq!(world.run(), ["start c"]);
    world.exit("s", 1);
    assert_eq!(world.run(), ["start s"]);
    world.exit("c", 0);
    assert_eq!(world.run(), ["stop all", "unmount"]);
    assert_eq!(world.phase(), "Succeeded");
}

#[test]
fn restarts_come_later_each_time() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    assert_eq!(world.run(), ["mount", "sandbox 0", "start c"]);
    world.exit("c", 1);
    assert_eq!(world.run(), ["start c"]);
    for seconds in [10, 20, 40, 80, 160, 300, 300] {
        world.exit("c", 1);
        world.pass(1);
        assert_eq!(world.run(), [format!("wait {}", seconds - 2)]);
        assert_eq!(world.phase(), "Running");
        assert_eq!(world.pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"], "CrashLoopBackOff");
        world.pass(seconds);
        assert_eq!(world.run(), ["start c"]);
    }
    // What ran for long enough begins anew at once.
    world.pass(3600);
    world.exit("c", 1);
    assert_eq!(world.run(), ["start c"]);
    // So does what ended in a time that has been set back since.
    world.exit("c", 1);
    world.now = Time(world.now.0 - 3_600_000_000_000);
    assert_eq!(world.run(), ["start c"]);
}

#[test]
fn the_policy_says_who_starts_again() {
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
    world.pod["spec"]["containers"][0]["image"] = "other".into();
    assert_eq!(world.run(), ["Container c definition changed, will be restarted", "start c"]);
}

#[test]
fn a_deleted_pod_leaves_nothing() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    world.run();
    world.pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    assert_eq!(world.run(), ["stop all", "unmount", "finish"]);
}

#[test]
fn a_lost_sandbox_begins_from_the_first_init_container() {
    let mut world = World::new(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    world.run();
    world.exit("i", 0);
    world.run();
    world.observed.sandboxes[0].ready = false;
    assert_eq!(world.run(), ["stop all, go on", "sandbox 1", "start i"]);
}

#[test]
fn another_kubelet_goes_on_where_the_last_one_was() {
    let mut world = World::new(json!({"containers": [{"name": "c"}, {"name": "d"}]}));
    world.run();
    world.memory = Memory::default();
    assert_eq!(world.run(), ["mount"]);
    world.exit("d", 1);
    world.memory = Memory::default();
    assert_eq!(world.run(), ["mount", "start d"]);
}

#[test]
fn time_runs_out() {
    let mut world = World::new(json!({"activeDeadlineSeconds": 60, "containers": [{"name": "c"}]}));
    assert_eq!(world.run().last().unwrap(), "wait 59");
    world.pass(60);
    assert_eq!(world.run(), ["fail DeadlineExceeded", "stop all", "unmount"]);
    assert_eq!((world.phase().as_str(), world.pod.text("/status/reason")), ("Failed", "DeadlineExceeded"));
}

#[test]
fn only_the_last_end_of_each_container_is_kept() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    world.run();
    for _ in 0..3 {
        world.exit("c", 1);
        world.pass(1000);
        world.run();
    }
    let ids: Vec<&str> = surplus(&world.pod, &world.observed).iter().map(|container| container.id.as_str()).collect();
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
        world.memory = Memory::default();
        assert_eq!(world.run(), steps);
    }
}

#[test]
fn a_pod_fails_only_when_its_containers_have_ended() {
    let mut world = World::new(json!({"containers": [{"name": "c"}]}));
    world.run();
    world.memory.verdict = Some(Verdict { reason: "Evicted".into(), disrupted: true, ..Verdict::default() });
    world.pod["status"] = status::of_pod(&world.pod, &world.observed, &world.memory, &[], world.now);
    assert_eq!((world.pod.text("/status/phase"), world.pod.is_condition_true("Ready")), ("Running", false));
    assert_eq!(world.run(), ["stop all", "unmount", "purge"]);
    assert!(spec::is_evicted(&world.pod) && world.pod.is_condition_true("DisruptionTarget"));
    assert_eq!(world.pod.int("/status/containerStatuses/0/state/terminated/exitCode"), Some(137));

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
    assert_eq!(world.run(), ["Stopping container d to restart all containers", "start i"]);
    assert_eq!(world.phase(), "Pending");
    world.exit("i", 0);
    world.memory = Memory::default();
    assert_eq!(world.run(), ["mount", "start c", "start d"]);
    world.exit("c", 0);
    assert_eq!(world.run(), Vec::<String>::new());
    world.exit("d", 0);
    assert_eq!(world.run(), ["stop all", "unmount"]);
    assert_eq!(world.phase(), "Succeeded");
}

"""Generates a pod, and the steps of its life, from a seed. kubelet-differential runs them.

A container exits, and a probe changes its result, only when a step says so. After each step the pod therefore comes to
rest in a state that does not depend on timing. The model here knows just enough to recognize that state.

Containers and the driver share a directory. It has a `journal` of starts, hooks, signals and exits, a FIFO `NAME.exit`
for each container's exit code, and a file `NAME.is-VERDICT` for each probe result that differs from the initial one.
"""

import copy
import random
from dataclasses import dataclass, field
from typing import Any, Literal

Json = dict[str, Any]
Role = Literal["init", "sidecar", "main"]
Action = Literal["create", "exit", "started", "stuck", "dead", "ready", "unready", "expire", "delete"]
# Longer than the driver waits, so that no such timeout decides an outcome.
LONG_SECONDS = 600
KILLED = 137


@dataclass
class Container:
    name: str
    role: Role
    # The exit code after SIGTERM. With KILLED it waits for SIGKILL.
    term_code: int
    # The kind of handler, by the name of the field in the spec.
    probes: dict[str, str] = field(default_factory=dict)
    hooks: dict[str, str] = field(default_factory=dict)


@dataclass
class State:
    runs: int = 0
    running: bool = False
    started: bool = False
    ready: bool = False


@dataclass
class Step:
    action: Action
    container: str
    code: int
    # Where the pod comes to rest.
    states: dict[str, State]
    terminal: bool

    def __str__(self) -> str:
        return f"{self.action} {self.container} {self.code if self.action == 'exit' else ''}".strip()


def generate_container(rng: random.Random, name: str, role: Role) -> Container:
    container = Container(name, role, rng.choice([0, 0, 1, 143]))
    if role != "init":
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"]:
            if rng.random() < 0.35:
                # Each exec costs a run of runc.
                container.probes[probe] = "exec" if probe != "startupProbe" and rng.random() < 0.1 else "http"
        for hook in ["postStart", "preStop"]:
            if rng.random() < 0.3:
                container.hooks[hook] = rng.choice(["http", "http", "exec", "fails-once", "sleep"])
    return container


class Case:
    def __init__(self, seed: int) -> None:
        rng = random.Random(seed)
        self.policy = rng.choice(["Always", "OnFailure", "Never"])
        # CNI plugins cost more than a container.
        self.host_network = rng.random() < 0.75
        roles: list[Role] = [rng.choice(["init", "sidecar"]) for _ in range(rng.choice([0, 0, 1, 1, 2, 3]))]
        roles += ["main", "main"] if rng.random() < 0.3 else ["main"]
        self.containers = [generate_container(rng, f"{role}{index}", role) for index, role in enumerate(roles)]
        self.grace = LONG_SECONDS
        # Hooks and sidecars would race with the end of a short grace period.
        if "sidecar" not in roles and not any(one.hooks for one in self.containers) and rng.random() < 0.4:
            self.grace = 5
            rng.choice(self.containers).term_code = KILLED
        self.states = {one.name: State() for one in self.containers}
        self.terminal = False
        self.steps: list[Step] = []
        self._record("create")
        for _ in range(rng.randint(0, 3 + len(roles))):
            if not self.terminal:
                self._act(rng)
        expires = not self.terminal and rng.random() < 0.15
        self.terminal = True
        if expires:
            self._record("expire")
        self._record("delete")

    def _act(self, rng: random.Random) -> None:
        container = rng.choice([one for one in self.containers if self.states[one.name].running])
        state = self.states[container.name]
        actions: list[Action] = ["exit"] if state.started else ["started", "started", "stuck"]
        if state.started and "livenessProbe" in container.probes:
            actions.append("dead")
        if state.started and "readinessProbe" in container.probes:
            actions.append("unready" if state.ready else "ready")
        action = rng.choice(actions)
        code = 0 if rng.random() < (0.7 if container.role == "init" else 0.4) else rng.choice([1, 2, KILLED, 255])
        if action == "exit":
            self._end(container, failed=code != 0)
        elif action in ("stuck", "dead"):
            self._end(container, failed=True)
        else:
            state.started = True
            state.ready = action == "ready" or "readinessProbe" not in container.probes
        self._record(action, container.name, code)

    def _start(self, container: Container) -> None:
        runs = self.states[container.name].runs + 1
        started = "startupProbe" not in container.probes
        ready = started and container.role != "init" and "readinessProbe" not in container.probes
        self.states[container.name] = State(runs, True, started, ready)
        if runs == 1 and container.hooks.get("postStart") == "fails-once":
            self._end(container, failed=container.term_code != 0)

    def _end(self, container: Container, failed: bool) -> None:
        self.states[container.name].running = False
        always = container.role == "sidecar" or (container.role == "main" and self.policy == "Always")
        if always or (failed and self.policy != "Never"):
            self._start(container)
        elif failed and container.role == "init":
            self.terminal = True

    def _record(self, action: Action, name: str = "", code: int = 0) -> None:
        """Starts the containers whose turn has come, and adds the step."""
        may_start = True
        for container in self.containers:
            if may_start and not self.terminal and not self.states[container.name].runs:
                self._start(container)
            state = self.states[container.name]
            if container.role != "main":
                may_start = state.started and (container.role == "sidecar" or not state.running)
        mains = [self.states[one.name] for one in self.containers if one.role == "main"]
        self.terminal |= all(state.runs and not state.running for state in mains)
        self.steps.append(Step(action, name, code, copy.deepcopy(self.states), self.terminal))

    def spec(self, directory: str, http: Json) -> Json:
        """`http` is the httpGet action below whose path the driver answers this pod's probes and hooks."""
        return {
            "restartPolicy": self.policy,
            "terminationGracePeriodSeconds": self.grace,
            "hostNetwork": self.host_network,
            "dnsPolicy": "Default",
            "automountServiceAccountToken": not self.host_network,
            "volumes": [{"name": "shared", "hostPath": {"path": directory}}, {"name": "run", "emptyDir": {}}],
            "initContainers": [container_spec(one, http) for one in self.containers if one.role != "main"],
            "containers": [container_spec(one, http) for one in self.containers if one.role == "main"],
        }


def container_spec(container: Container, http: Json) -> Json:
    name = container.name

    def handler(event: str, kind: str) -> Json:
        if kind == "http":
            return {"httpGet": {**http, "path": f"{http['path']}/{name}/{event}"}}
        if kind == "sleep":
            return {"sleep": {"seconds": 1}}
        probes = {"livenessProbe": f"[ ! -e {name}.is-dead ]", "readinessProbe": f"[ -e {name}.is-ready ]"}
        script = probes.get(event, f"echo {name} {event} >>journal")
        if kind == "fails-once":
            # SIGTERM must find the trap in place.
            script += f"; until grep -q '{name} start' journal; do sleep 0.1; done; ! mkdir {name}.{event}"
        return {"exec": {"command": ["sh", "-c", script]}}

    # The pause lets a sidecar's premature signal show in the journal.
    pause = LONG_SECONDS if container.term_code == KILLED else 0.3
    script = f"""
        end() {{ rm -f {name}.is-*; echo {name} exit >>journal; echo code $1 >/dev/termination-log; exit $1; }}
        trap 'trap "" TERM; echo {name} TERM >>journal; rm -f {name}.is-*; sleep {pause}; end {container.term_code}' TERM
        exec 3<>{name}.exit
        (echo {name} start >>journal; read code <&3; exit $code) & wait $!
        end $?"""
    spec: Json = {
        "name": name,
        "image": "busybox",
        "imagePullPolicy": "Never",
        "command": ["sh", "-c", script],
        "workingDir": "/shared",
        # The image has no /run, without which crun 1.8.1 cannot mount the token.
        "volumeMounts": [{"name": "shared", "mountPath": "/shared"}, {"name": "run", "mountPath": "/run"}],
    }
    for probe, kind in container.probes.items():
        timing = {"periodSeconds": 5 if kind == "exec" else 2, "timeoutSeconds": LONG_SECONDS, "failureThreshold": 1}
        spec[probe] = handler(probe, kind) | timing
    if container.hooks:
        spec["lifecycle"] = {hook: handler(hook, kind) for hook, kind in container.hooks.items()}
    if container.role == "sidecar":
        spec["restartPolicy"] = "Always"
    return spec

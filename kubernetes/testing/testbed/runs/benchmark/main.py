"""Measures the chosen parts, each in a process of its own, and prints the table of all: main.py PROGRAMS SEED [PART…]

| file | holds |
|---|---|
| samples, table, results | what a part prints; the table; how a part is run and its results are kept |
| store, control_plane, network, volumes | the parts that run another benchmark, through `pieces` |
| pintlectl, node, commands, changes, operations | the parts that measure by themselves, with `meter`; all but the first in a `host` |
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

import pieces
import samples
from results import Results


class Part(NamedTuple):
    # MODULE.FUNCTION
    function: str
    # This project's programs, those in PROGRAMS, and those that may also be on the PATH.
    own: str
    inputs: str = ""
    tools: str = ""


CONTROL_PLANE = "etcd kube-apiserver kube-controller-manager kube-scheduler"
PARTS = {
    "store": Part("store.requests", "pintle pintle-bench", "etcd"),
    "store-clients": Part("store.go_client", "pintle pintle-bench", "etcd", "go"),
    "store-size": Part("store.upkeep", "pintle pintle-bench", "etcd"),
    "pintlectl": Part("pintlectl.compare", "pintle pintlectl pintle-bench", "etcd etcdctl"),
    "api-server": Part("control_plane.api_server", "rudder pintle-bench", "etcd kube-apiserver"),
    "production": Part("control_plane.production", "rudder pintle-bench", CONTROL_PLANE),
    "cluster": Part("control_plane.cluster", "rudder pintle-bench", CONTROL_PLANE),
    "scheduler": Part("control_plane.scheduler", "rudder pintle", "kube-scheduler"),
    "node": Part("node.compare", "rudder", f"{CONTROL_PLANE} kubectl kubelet kube-proxy"),
    "commands": Part("commands.start", "rudder", "kubectl"),
    "changes": Part("changes.start", "rudder", "kubectl"),
    "operations": Part("operations.start", "rudder", "kubectl", "pebble openssl"),
    "joins": Part("operations.joins", "rudder", "kubectl"),
    "services": Part("network.services", "bench-node", "kube-proxy", "nft"),
    "dns": Part("network.dns", "bench-node", "coredns", "dnsperf"),
    "ingress": Part("network.ingress", "rudder", "kubectl", "nginx haproxy h2load"),
    "volume-backups": Part("volumes.backups", "bench-restic", "", "restic"),
    "sized-volumes": Part("volumes.pgbench", "rudder", "kubectl"),
}
# How cargo selects each of this project's programs.
TARGETS = {
    "rudder": "rudder",
    "pintle": "server",
    "pintlectl": "pintlectl",
    "pintle-bench": "benches",
    "bench-node": "network example",
    "bench-restic": "restic example",
}


def measure(results: Results, name: str, programs: Path, seed: str) -> str:
    """Returns the outcome."""
    part = PARTS[name]
    search_path = f"{programs}:{os.environ['PATH']}"
    missing = [f"PROGRAMS/{program}" for program in part.inputs.split() if not (programs / program).exists()]
    missing += [tool for tool in part.tools.split() if not shutil.which(tool, path=search_path)]
    if missing:
        return f"not run, for lack of {', '.join(missing)}"
    environment = os.environ | {"PATH": search_path, "PROGRAMS": str(programs), "BENCHMARK_SEED": seed}
    for program in part.own.split():
        command = pieces.shell_function("program", program, *TARGETS[program].split())
        found = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
        if found.returncode:
            return f"not run, for lack of {program}"
        environment[pieces.variable(program)] = found.stdout.strip()
    return results.measure(name, pieces.python_function(part.function), environment)


def main(programs: Path, seed: str, chosen: list[str]) -> None:
    if unknown := set(chosen) - {*PARTS, "table"}:
        sys.exit(f"benchmark: there is no part {', '.join(unknown)}; there are {', '.join(PARTS)} and table")
    title = seed if samples.factor() == 1 else f"{seed}-times-{samples.factor():g}"
    results = Results(Path(os.environ["CARGO_TARGET_DIR"], "benchmark", title))
    print(f"benchmark: results and logs are in {results.directory}", file=sys.stderr)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    is_interrupted = False
    measured = [name for name in PARTS if name in chosen or not chosen]
    try:
        for name in measured:
            began = time.monotonic()
            results.begin(name)
            results.end(name, measure(results, name, programs, seed))
            print(f"benchmark: {name} after {time.monotonic() - began:.0f} s: {results.read(name)[1]}", file=sys.stderr)
    except KeyboardInterrupt:
        is_interrupted = True
    text, _ = results.report(list(PARTS))
    _, has_passed = results.report(measured or list(PARTS))
    print(f"Seed {seed}.\n\n{text}")
    sys.exit(0 if has_passed and not is_interrupted else 1)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve(), sys.argv[2], sys.argv[3:])

"""Rudder's API server, controllers and scheduler beside upstream's."""

import sys

from pieces import columns, json_line, long_run, own, pintle_bench, programs, run
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual

# For a workload of `pintle-bench api-server`, its feature, its encoding, and how its job grows with the pods.
REQUESTS = {
    "list": ("a list of all pods", "JSON", LINEAR),
    "list-protobuf": ("a list of all pods", "protobuf", LINEAR),
    "list-node": ("a list of one node's pods", "JSON", LEVEL),
    "get": ("a get of a pod", "JSON", LEVEL),
    "update": ("an update of a pod", "JSON", LEVEL),
    "patch": ("a patch of a pod", "JSON", LEVEL),
    "watch": ("a pod's event at one of 100 watchers", "JSON", LEVEL),
    # It is the last, because it changes the number of pods.
    "create": ("creating a pod", "JSON", LEVEL),
}
# For a phase of `pintle-bench production`, its feature, and how its job grows with the Deployments.
PHASES = {
    "a pod of a Deployment, until it is ready": ("a Deployment's pod of 5 KB, until it is ready", LEVEL),
    "an apply without a change": ("a server-side apply without a change", LEVEL),
    "a Job with its own template": ("a Job", LEVEL),
    "10 pods by label": ("10 pods by label", LEVEL),
    "a table of all pods": ("a table of all pods", LINEAR),
    "creating a Secret of 100 KB": ("creating a Secret of 100 KB", LEVEL),
    "5 Secrets by label": ("5 Secrets by label, as Helm reads a release", LEVEL),
    "creating a custom resource of 22 KB": ("creating a custom resource of 22 KB", LEVEL),
    "a patch of one of its fields": ("a patch of that custom resource", LEVEL),
}
SCHEDULED = {
    "spread": "scheduling a pod with topology spread",
    "anti-affinity": "scheduling a pod with anti-affinity",
    "volumes": "scheduling a pod with a volume",
    "preemption": "scheduling a pod by preemption",
}


def api_server() -> None:
    # A node has 100 pods.
    pods = max(100, usual(300))
    servers = ["--rudder", own("rudder"), "--kube-apiserver", programs() / "kube-apiserver", "--etcd", programs() / "etcd"]
    load = ["--rounds=1", "--warmup=0.3", "--duration=1", "--clients=10", "--workloads", ",".join(REQUESTS)]
    for scale in SCALES:
        output = pintle_bench("api-server", *servers, *load, "--objects", pods * scale)
        for workload, (feature, encoding, growth) in REQUESTS.items():
            if any(columns(output, f"{workload}: errors")):
                sys.exit(f"requests of {workload} have failed")
            parts = [columns(output, f"{workload}: {part} CPU us/operation") for part in ("API server", "store")]
            peers, ours = map(sum, zip(*parts, strict=True))
            interface = f"Kubernetes' API, {encoding}"
            metric = Metric(feature, interface, "CPU of the API server and etcd, µs", f"{pods:,} pods", growth, "upstream")
            metric.report_both(scale, ours, peers)


def on_control_planes(*arguments: object) -> str:
    """These commands isolate themselves."""
    systems = ["--rudder", own("rudder"), "--upstream", programs(), "--etcd", programs() / "etcd"]
    return run(own("pintle-bench"), *arguments, *systems, "--seed", seed())


def production() -> None:
    apps = usual(10)
    size = f"{apps} Deployments of 10 pods"
    for scale in SCALES:
        output = on_control_planes("production", "--apps", apps * scale)
        for phase, (feature, growth) in PHASES.items():
            metric = Metric(feature, "Kubernetes' API, JSON", "servers' CPU, ms", size, growth, "upstream")
            metric.report_both(scale, *columns(output, f"{phase}: CPU, ms"))
        for measure in "peak memory, MiB", "written to disk, MiB":
            metric = Metric("objects of production size", "Kubernetes' API, JSON", measure, size, LINEAR, "upstream")
            metric.report_both(scale, *columns(output, measure))


def cluster() -> None:
    nodes = usual(3)
    for scale in SCALES:
        output = on_control_planes("cluster", "--nodes", nodes * scale, "--rest=1")
        size = f"{nodes} nodes of 30 pods"
        metric = Metric("a pod's start, with its Service", "simulated kubelets", "servers' CPU, ms", size, LEVEL, "upstream")
        metric.report_both(scale, *columns(output, "fill: CPU for a pod, ms"))


def scheduler() -> None:
    nodes = usual(20)
    # A node takes 39 volumes, and a group with anti-affinity needs a node for each pod.
    load = ["--pods", 25 * nodes, "--replicas", min(10, nodes), "--cases", ",".join(SCHEDULED), "--seed", seed()]
    for scale in SCALES:
        output = long_run("benchmark-control-plane", programs(), "scheduler", "--nodes", nodes * scale, *load)
        for case, feature in SCHEDULED.items():
            sides = [json_line(output, f"{nodes * scale} {case} {side}") for side in ("rudder", "upstream")]
            # Each node is a candidate for each pod.
            metric = Metric(feature, "Kubernetes' API", "scheduler's CPU, µs", f"{nodes} nodes", LINEAR, "upstream")
            metric.report_both(scale, *(side["cpu_us_per_pod"] for side in sides))

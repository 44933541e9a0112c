"""A node with real pods, of Rudder and of upstream's programs in turn: pod starts, rest, memory, and kubectl's commands."""

import random
import re
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from functools import partial

import host
from host import APP_PORT, CONTAINERD, PODS, SERVERS, SHIMS, kubectl
from meter import Meter, until
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual
from table import WHOLE_NODE

# The kubelets repeat their periodic work within this time.
REST_SECONDS = 10
TURNS = 11
MEMORY = {
    "the store, the control plane, the kubelet and the network": SERVERS,
    "containerd": CONTAINERD,
    "its shims": SHIMS,
    "the pods' processes": PODS,
}


def compare() -> None:
    host.start("rudder", "node.measure_rudder")
    host.start("upstream", "node.measure_upstream")


def measure_rudder() -> None:
    Node(is_peer=False).measure()


def measure_upstream() -> None:
    Node(is_peer=True).measure()


class Node:
    def __init__(self, is_peer: bool) -> None:
        self.is_peer = is_peer
        self.usual_apps = usual(10)
        self.apps = 0
        self.scale = 1
        self.random = random.Random(seed())
        self.servers = Meter(host.servers)
        self.whole = Meter(lambda: host.processes(SERVERS, CONTAINERD, SHIMS))

    def measure(self) -> None:
        self.servers.settle()
        for self.scale in SCALES:
            if self.apps:
                self.grow(2 * self.usual_apps)
                self.memory()
            self.start_pods()
            self.servers.measure_rest(2)
            self.objects()
            self.streams()
            self.delete_namespace()

    def report(self, names: tuple[str, str, str], growth: int, value: float, size: str = "") -> None:
        Metric(*names, size or f"{self.usual_apps} pods", growth, "upstream").report(self.scale, value, self.is_peer)

    def grow(self, apps: int) -> None:
        host.start_apps(range(self.apps, apps))
        self.apps = apps

    def start_pods(self) -> None:
        count = self.usual_apps * self.scale - self.apps
        cpu, elapsed = self.whole.spent(lambda: self.grow(self.apps + count))
        names = "starting a Deployment with its Service", "`kubectl apply`"
        self.report((*names, "CPU of the node, with containerd, ms"), LEVEL, cpu * 1000 / count)
        self.report((*names, "time for each, ms"), LEVEL, elapsed * 1000 / count)
        self.servers.settle()
        self.report(("a node at rest", "", "CPU, with containerd, % of a core"), LINEAR, self.whole.share(REST_SECONDS) * 100)

    def memory(self) -> None:
        """The proportional set size counts once the code that the shims share."""
        self.servers.settle()
        for name, pattern in (MEMORY | {"all of these": "|".join(MEMORY.values())}).items():
            pids = host.processes(pattern)
            if pattern == PODS and len(pids) < 2 * self.apps:
                sys.exit(f"{self.apps} pods have only {len(pids)} processes")
            mib = sum(host.figure(pid, "smaps_rollup", "Pss") for pid in pids) / 1024
            metric = Metric(WHOLE_NODE, name, "proportional set size, MiB", f"{self.apps} pods", None, "upstream")
            metric.report(1, mib, self.is_peer)

    def time(self, name: str, growth: int, action: Callable[[], object], size: str = "") -> None:
        self.report((f"`{name}`", "kubectl", "servers' CPU, ms"), growth, self.servers.median_ms([action] * TURNS), size)

    def objects(self) -> None:
        number = self.random.randrange(self.apps)
        pod = host.pod_of(number)
        self.time("get pods", LINEAR, partial(kubectl, "get", "pods"))
        self.time("get all", LINEAR, partial(kubectl, "get", "all"))
        self.time("get pod -o yaml", LEVEL, partial(kubectl, "get", "pod", pod, "-o", "yaml"))
        self.time("describe pod", LEVEL, partial(kubectl, "describe", "pod", pod))
        self.time("describe node", LINEAR, partial(kubectl, "describe", "node"))
        self.time("apply, of four unchanged objects", LEVEL, partial(host.apply_apps, range(number, number + 1)))
        self.time("explain", LEVEL, partial(kubectl, "explain", "deployment.spec"))

    def streams(self) -> None:
        # A pod that is new at this size, and so has no log yet.
        pod = host.pod_of(self.apps - 1)
        lines = 1000 * self.scale
        size = (1 << 20) * self.scale
        kubectl("exec", pod, "--", "sh", "-c", f"seq {lines} >/proc/1/fd/1; head -c {size} /dev/zero >/tmp/file")
        until("the log is complete", lambda: kubectl("logs", pod).count("\n") == lines)
        self.time("logs", LINEAR, partial(kubectl, "logs", pod), "1,000 lines")
        self.time("exec", LEVEL, partial(kubectl, "exec", pod, "--", "true"))
        self.time("cp", LINEAR, partial(kubectl, "cp", f"{pod}:/tmp/file", "/run/copy"), "1 MiB")
        with subprocess.Popen(["kubectl", "port-forward", pod, f":{APP_PORT}"], stdout=subprocess.PIPE, text=True) as forward:
            try:
                assert forward.stdout
                (address,) = re.findall(r"127\.0\.0\.1:\d+", forward.stdout.readline())

                def download() -> None:
                    with urllib.request.urlopen(f"http://{address}/file", timeout=60) as response:
                        if len(response.read()) != size:
                            sys.exit("the download is incomplete")

                self.time("port-forward", LINEAR, download, "1 MiB")
            finally:
                forward.terminate()

    def delete_namespace(self) -> None:
        services = usual(30)
        namespace = f"services-{self.scale}"
        host.create_services(namespace, services * self.scale)
        self.servers.measure_rest(2)
        milliseconds = self.servers.total_ms(partial(kubectl, "delete", "namespace", namespace))
        self.report(("`delete namespace`", "kubectl", "servers' CPU, ms"), LINEAR, milliseconds, f"{services} Services")

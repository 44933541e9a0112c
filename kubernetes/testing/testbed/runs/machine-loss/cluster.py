"""The machines and the API of the cluster that script/long-run machine-loss has started."""
import base64
import http.client
import json
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from load import Failure

T = TypeVar("T")
NODES = [1, 2, 3]
OUTSIDE = 4
SWITCH = 0
VIRTUAL_IP = "10.88.0.100"
PODS = "/api/v1/namespaces/default/pods"
POLL = 0.25


class Unavailable(Exception):
    """The API has not answered, as during an election."""


def until(what: str, condition: Callable[[], T | None], seconds: float = 300) -> T:
    deadline, cause = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
            cause = ""
        except Unavailable as error:
            cause = f" ({error})"
        time.sleep(POLL)
    raise Failure(f"not within {seconds:.0f} s: {what}{cause}")


def address(host: int) -> str:
    return f"10.88.0.{host}"


def is_ready(item: dict[str, Any]) -> bool:
    return any(it["type"] == "Ready" and it["status"] == "True" for it in item["status"].get("conditions", []))


@dataclass(frozen=True)
class Pod:
    name: str
    uid: str
    node: int | None
    ip: str
    is_ready: bool
    is_deleted: bool


class Cluster:
    """With `rudder`, all nodes are Rudder's servers. Otherwise the first is kubeadm's control plane."""

    def __init__(self, hosts: str, kubeconfig: Path, rudder: str | None, kubelet: str | None) -> None:
        self.program, self.rudder, self.kubelet = hosts, rudder, kubelet
        self.servers = NODES if rudder else NODES[:1]
        self.off: int | None = None
        self.connections: dict[int, http.client.HTTPSConnection] = {}
        config = json.loads(kubeconfig.read_text())
        authority = config["clusters"][0]["cluster"]["certificate-authority-data"]
        self.tls = ssl.create_default_context(cadata=base64.b64decode(authority).decode())
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            for part in "client-certificate-data", "client-key-data":
                file.write(base64.b64decode(config["users"][0]["user"][part]) + b"\n")
            self.tls.load_cert_chain(file.name)
        self.find_hosts()

    def hosts(self, *arguments: str | int) -> str:
        command = [self.program, *map(str, arguments)]
        return subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=True).stdout

    def find_hosts(self) -> None:
        lines = [line.split() for line in self.hosts("list").splitlines()]
        self.inits = {int(host): Path("/proc", pid) for host, pid, *_ in lines}

    def process(self, pod: Pod) -> Path | None:
        """The directory of one of the pod's processes, in its node's /proc."""
        if pod.node is None:
            return None
        for process in (self.inits[pod.node] / "root/proc").glob("[0-9]*"):
            try:
                # runc has the pod's root before it has become the container's program.
                if (process / "root/etc/hostname").read_text().strip() == pod.name and \
                        (process / "comm").read_text().strip() in ("nginx", "sleep"):
                    return process
            except OSError:
                continue
        return None

    def holders(self) -> set[int]:
        """The nodes that have the virtual IP."""
        return {node for node in NODES if f"|-- {VIRTUAL_IP}\n" in (self.inits[node] / "net/fib_trie").read_text()}

    def cut(self, node: int) -> None:
        # The link goes first, because the kernel would close the connections of the processes that it kills.
        self.hosts("run", SWITCH, "ip", "link", "set", f"h{node}", "down")
        self.hosts("off", node)
        self.off = node
        self.connections.pop(node, None)

    def boot(self, node: int) -> None:
        self.hosts("up", OUTSIDE)
        self.find_hosts()
        if self.rudder:
            self.start_rudder(node)
        else:
            self.hosts("start", node, "containerd", "containerd")
            self.hosts("start", node, "kubelet", "sh", "-c", """
                until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
                . /var/lib/kubelet/kubeadm-flags.env
                exec "$0" --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS
                """, str(self.kubelet))

    def start_rudder(self, node: int) -> None:
        self.hosts("start", node, "rudder", str(self.rudder), "--node-ip", address(node))

    def signal_rudder(self, node: int, name: str) -> None:
        self.hosts("run", node, "sh", "-c", f'kill -{name} "$(cat /run/hosts/rudder.pid)"')

    def request(self, method: str, path: str, server: int | None = None) -> bytes:
        """By default it asks a server other than the one that was cut last."""
        server = server or next(it for it in self.servers if it != self.off)
        if server not in self.connections:
            self.connections[server] = http.client.HTTPSConnection(address(server), 6443, timeout=5, context=self.tls)
        connection = self.connections[server]
        try:
            connection.request(method, path)
            response = connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise Unavailable(f"h{server}: {error!r}") from error
        if response.status >= 300:
            raise Unavailable(f"h{server}: {response.status} {body[:200]!r}")
        return body

    def pods(self, app: str) -> list[Pod]:
        return [
            Pod(name=item["metadata"]["name"], uid=item["metadata"]["uid"], ip=item["status"].get("podIP", ""),
                node=int(item["spec"]["nodeName"][1:]) if "nodeName" in item["spec"] else None,
                is_ready=is_ready(item), is_deleted="deletionTimestamp" in item["metadata"])
            for item in json.loads(self.request("GET", f"{PODS}?labelSelector=app%3D{app}"))["items"]
        ]

    def is_whole(self) -> bool:
        """Whether all servers are ready, and all nodes take pods."""
        for server in self.servers:
            self.request("GET", "/readyz", server)
        nodes = json.loads(self.request("GET", "/api/v1/nodes"))["items"]
        return sum(is_ready(node) and not node["spec"].get("taints") for node in nodes) == len(NODES)

    def spread(self) -> dict[int, Pod]:
        """Deletes replicas that share a node until each node has one that is ready, and returns those."""
        def step() -> dict[int, Pod] | None:
            pods = self.pods("web")
            if len(pods) != len(NODES) or not all(pod.is_ready and not pod.is_deleted for pod in pods):
                return None
            by_node = {pod.node: pod for pod in pods if pod.node}
            if surplus := [pod for pod in pods if pod not in by_node.values()]:
                self.request("DELETE", f"{PODS}/{surplus[0].name}")
                return None
            return by_node

        until("all servers and nodes are ready", self.is_whole)
        return until("each node has one replica", step)

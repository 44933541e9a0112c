"""A cluster of one node, as seen from its test host: its processes, its API, and applications for it."""

import http.client
import json
import random
import re
import sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pieces
from meter import command
from samples import seed

# Patterns for the names of processes. kubectl belongs to the load.
SERVERS = "rudder.*|etcd|kubelet|kube-.*"
CONTAINERD = "containerd"
SHIMS = "containerd-shim"
PODS = "pause|httpd"
APP_PORT = 8080
RUDDER_PID = Path("/run/hosts/rudder.pid")

kubectl = partial(command, "kubectl")


def start(side: str, function: str) -> None:
    """Calls MODULE.FUNCTION on a new host."""
    pieces.forward(pieces.HERE / "on-host", side, *pieces.python_function(function))


def processes(*patterns: str) -> list[int]:
    found = []
    for path in Path("/proc").glob("[0-9]*/comm"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if re.fullmatch("|".join(patterns), path.read_text().strip()):
                found.append(int(path.parent.name))
    return found


def servers() -> list[int]:
    return processes(SERVERS)


def figure(pid: int, file: str, name: str) -> int:
    """The number behind `name` in a file of the process in /proc."""
    return int(re.findall(rf"^{name}:\s+(\d+)", Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE)[0])


def request(method: str, path: str, body: object = None) -> Any:  # noqa: ANN401
    """Through `kubectl proxy`. A PATCH is a server-side apply, and a GET of a missing object gives None."""
    media = "application/apply-patch+yaml" if method == "PATCH" else "application/json"
    with closing(http.client.HTTPConnection("127.0.0.1", 8001)) as api:
        api.request(method, path, json.dumps(body) if body else None, {"Content-Type": media})
        response = api.getresponse()
        text = response.read()
    if (method, response.status) == ("GET", 404):
        return None
    if response.status >= 300:
        sys.exit(f"{method} {path}: {text.decode()}")
    return json.loads(text)


def app(number: int) -> list[object]:
    """A Deployment of one pod that serves /tmp, with its Service, ConfigMap and Secret."""
    chance = random.Random(f"{seed()}-{number}")
    name = f"app-{number}"
    labels = {"app": name}

    def settings(most: int) -> dict[str, str]:
        return {f"KEY_{index}": chance.randbytes(20).hex() for index in range(chance.randint(1, most))}

    def item(version: str, kind: str, **fields: object) -> object:
        return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": labels}, **fields}

    container = {
        "name": "app",
        "image": "busybox",
        "imagePullPolicy": "Never",
        "command": ["httpd", "-f", "-p", str(APP_PORT), "-h", "/tmp"],
        "envFrom": [{"secretRef": {"name": name}}],
        "volumeMounts": [{"name": "settings", "mountPath": "/settings"}],
        "livenessProbe": {"tcpSocket": {"port": APP_PORT}},
    }
    volumes = [{"name": "settings", "configMap": {"name": name}}]
    # As the first process of its container, httpd ignores SIGTERM.
    pod = {"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1}
    template = {"metadata": {"labels": labels}, "spec": pod}
    return [
        item("v1", "ConfigMap", data=settings(20)),
        item("v1", "Secret", stringData=settings(5)),
        item("v1", "Service", spec={"selector": labels, "ports": [{"port": 80, "targetPort": APP_PORT}]}),
        item("apps/v1", "Deployment", spec={"selector": {"matchLabels": labels}, "template": template}),
    ]


def apply_apps(numbers: range) -> None:
    items = [item for number in numbers for item in app(number)]
    kubectl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


def start_apps(numbers: range) -> None:
    """Returns when their pods are ready."""
    if numbers:
        apply_apps(numbers)
        kubectl("wait", "--for=condition=Available", "--timeout=10m", *(f"deployment/app-{number}" for number in numbers))


def pod_of(number: int) -> str:
    return str(request("GET", f"/api/v1/namespaces/default/pods?labelSelector=app%3Dapp-{number}")["items"][0]["metadata"]["name"])


def create_services(namespace: str, count: int) -> None:
    request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    for number in range(count):
        spec = {"selector": {"app": f"app-{number}"}, "ports": [{"port": 80}]}
        request("POST", f"/api/v1/namespaces/{namespace}/services", {"metadata": {"name": f"service-{number}"}, "spec": spec})

"""Whether the cost of a change follows the change or the cluster: Ingresses, NetworkPolicies, and a deleted namespace."""

import http.client
import random
import time
from collections.abc import Callable
from functools import partial

import host
from meter import Meter, command, until
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual

CHANGES = 100
# Changes that come faster are planned together, which would hide the cost of one.
PAUSE_SECONDS = 0.08
REST_SECONDS = 4
NETWORKING = "/apis/networking.k8s.io/v1/namespaces/default"


def start() -> None:
    host.start("rudder", "changes.measure")


def measure() -> None:
    random.seed(seed())
    until("the IngressClass exists", lambda: host.request("GET", "/apis/networking.k8s.io/v1/ingressclasses/rudder"))
    change("Ingress", "Ingresses", usual(100), write_ingress, is_routed)
    host.start_apps(range(pods()))
    change("NetworkPolicy", "policies", usual(20), write_policy, is_enforced)
    for scale in SCALES:
        delete_namespace(scale)


def pods() -> int:
    return usual(20)


def apply(kind: str, plural: str, name: str, spec: object) -> None:
    body = {"apiVersion": "networking.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    host.request("PATCH", f"{NETWORKING}/{plural}/{name}?fieldManager=benchmark", body)


def write_ingress(number: int, version: int) -> None:
    backend = {"service": {"name": "absent", "port": {"number": 80}}}
    paths = [{"path": f"/v{version}", "pathType": "Prefix", "backend": backend}]
    apply("Ingress", "ingresses", f"site-{number}", {"rules": [{"host": f"site-{number}.test", "http": {"paths": paths}}]})


def is_routed(number: int, version: int) -> bool:
    """A route without endpoints answers 503, and a path without a route 404."""
    proxy = http.client.HTTPConnection("10.88.0.1", 80, timeout=5)
    try:
        proxy.request("GET", f"/v{version}", headers={"Host": f"site-{number}.test"})
        return proxy.getresponse().status == 503
    except ConnectionError:
        return False
    finally:
        proxy.close()


def write_policy(number: int, version: int) -> None:
    peer = {"podSelector": {"matchLabels": {"app": f"app-{(number + 1) % pods()}"}}}
    rule = {"from": [peer], "ports": [{"port": 20000 + version}]}
    spec = {"podSelector": {"matchLabels": {"app": f"app-{number % pods()}"}}, "ingress": [rule]}
    apply("NetworkPolicy", "networkpolicies", f"policy-{number}", spec)


def is_enforced(_: int, version: int) -> bool:
    return str(20000 + version) in command("nft", "list", "ruleset")


def change(kind: str, plural: str, count: int, write: Callable[[int, int], None], has_effect: Callable[[int, int], bool]) -> None:
    """Random objects change one after the other."""
    meter = Meter(host.servers)
    metric = Metric(f"one changed {kind}", "Kubernetes' API", "server CPU, ms", f"{count} {plural}", LEVEL)

    def change_some(scale: int) -> None:
        for version in range(scale * CHANGES, (scale + 1) * CHANGES):
            number = random.randrange(count * scale)
            write(number, version)
            time.sleep(PAUSE_SECONDS)
        until(f"the last {kind} has effect", lambda: has_effect(number, version))

    written = 0
    for scale in SCALES:
        for number in range(written, count * scale):
            write(number, 0)
        written = count * scale
        meter.measure_rest(REST_SECONDS)
        metric.report(scale, meter.total_ms(partial(change_some, scale)) / CHANGES)


def delete_namespace(scale: int) -> None:
    services = usual(150)
    path = f"/api/v1/namespaces/services-{scale}"
    host.create_services(f"services-{scale}", services * scale)
    Meter(host.servers).settle()
    server = int(host.RUDDER_PID.read_text())
    threads = []
    resident = []

    def is_gone() -> bool:
        threads.append(host.figure(server, "status", "Threads"))
        resident.append(host.figure(server, "status", "VmRSS") / 1024)
        return host.request("GET", path) is None

    host.request("DELETE", path)
    until("the namespace is gone", is_gone, 0.02)
    for measure, growth, values in ("peak threads", LEVEL, threads), ("peak memory, MiB", LINEAR, resident):
        Metric("deleting a namespace", "Kubernetes' API", measure, f"{services} Services", growth).report(scale, max(values))

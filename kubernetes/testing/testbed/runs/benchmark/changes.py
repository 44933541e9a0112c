"""Whether the cost of a change follows the change or the cluster: routes, policies, load balancers, and a deleted namespace."""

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
# Each version of an object has a port of its own, by which its rule is found.
POLICY_PORTS = 20000
SERVICE_PORTS = 40000
NETWORKING = "networking.k8s.io/v1"
GATEWAYS = "gateway.networking.k8s.io"


def start() -> None:
    host.start("rudder", "changes.measure")


def measure() -> None:
    random.seed(seed())
    until("the IngressClass exists", lambda: host.request("GET", "/apis/networking.k8s.io/v1/ingressclasses/rudder"))
    create_gateway()
    change("HTTPRoute", "routes", usual(30), write_route, is_routed)
    host.kubectl("delete", "httproutes,gateways", "--all", "--wait=false")
    change("Ingress", "Ingresses", usual(100), write_ingress, is_routed)
    host.start_apps(range(pods()))
    change("NetworkPolicy", "policies", usual(20), write_policy, partial(has_rule, POLICY_PORTS))
    host.kubectl("-n", "kube-system", "create", "configmap", "rudder-load-balancer", "--from-literal=addresses=10.88.0.40-10.88.0.250")
    change("LoadBalancer Service", "Services", usual(20), write_balancer, partial(has_rule, SERVICE_PORTS))
    for scale in SCALES:
        delete_namespace(scale)


def pods() -> int:
    return usual(20)


def apply(version: str, kind: str, plural: str, name: str, spec: object) -> None:
    body = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}
    root = "apis" if "/" in version else "api"
    host.request("PATCH", f"/{root}/{version}/namespaces/default/{plural}/{name}?fieldManager=benchmark", body)


def create_gateway() -> None:
    """The definitions have no schema, so the figures leave out the validation that the real ones add."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema, "subresources": {"status": {}}}
    for kind, plural, scope in (
        ("GatewayClass", "gatewayclasses", "Cluster"),
        ("Gateway", "gateways", "Namespaced"),
        ("HTTPRoute", "httproutes", "Namespaced"),
    ):
        metadata = {"name": f"{plural}.{GATEWAYS}", "annotations": {"api-approved.kubernetes.io": "unapproved"}}
        spec = {"group": GATEWAYS, "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]}
        host.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": metadata, "spec": spec})
    until("the GatewayClass exists", lambda: host.request("GET", f"/apis/{GATEWAYS}/v1/gatewayclasses/rudder"))
    listener = {"name": "http", "protocol": "HTTP", "port": 80}
    apply(f"{GATEWAYS}/v1", "Gateway", "gateways", "site", {"gatewayClassName": "rudder", "listeners": [listener]})


def write_route(number: int, version: int) -> None:
    rule = {"matches": [{"path": {"type": "PathPrefix", "value": f"/v{version}"}}], "backendRefs": [{"name": "absent", "port": 80}]}
    spec = {"parentRefs": [{"name": "site"}], "hostnames": [f"site-{number}.test"], "rules": [rule]}
    apply(f"{GATEWAYS}/v1", "HTTPRoute", "httproutes", f"site-{number}", spec)


def write_ingress(number: int, version: int) -> None:
    backend = {"service": {"name": "absent", "port": {"number": 80}}}
    paths = [{"path": f"/v{version}", "pathType": "Prefix", "backend": backend}]
    rule = {"host": f"site-{number}.test", "http": {"paths": paths}}
    apply(NETWORKING, "Ingress", "ingresses", f"site-{number}", {"rules": [rule]})


def is_routed(number: int, version: int) -> bool:
    """A route to a missing Service answers 500 or 503, and a path without a route 404."""
    proxy = http.client.HTTPConnection("10.88.0.1", 80, timeout=5)
    try:
        proxy.request("GET", f"/v{version}", headers={"Host": f"site-{number}.test"})
        return proxy.getresponse().status in (500, 503)
    except ConnectionError:
        return False
    finally:
        proxy.close()


def write_policy(number: int, version: int) -> None:
    peer = {"podSelector": {"matchLabels": {"app": f"app-{(number + 1) % pods()}"}}}
    rule = {"from": [peer], "ports": [{"port": POLICY_PORTS + version}]}
    spec = {"podSelector": {"matchLabels": {"app": f"app-{number % pods()}"}}, "ingress": [rule]}
    apply(NETWORKING, "NetworkPolicy", "networkpolicies", f"policy-{number}", spec)


def write_balancer(number: int, version: int) -> None:
    port = {"name": "web", "port": SERVICE_PORTS + version, "targetPort": host.APP_PORT}
    spec = {"type": "LoadBalancer", "selector": {"app": f"app-{number % pods()}"}, "ports": [port]}
    apply("v1", "Service", "services", f"balanced-{number}", spec)


def has_rule(first_port: int, _: int, version: int) -> bool:
    return str(first_port + version) in command("nft", "list", "ruleset")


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

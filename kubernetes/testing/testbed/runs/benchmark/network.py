"""Services beside kube-proxy, DNS beside CoreDNS, and the Ingress beside nginx."""

import os
import sys

from pieces import json_line, long_run, programs
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual


def network_scale(what: str, peer: str, services: int, *options: str) -> str:
    return long_run("benchmark-network", what, programs() / peer, "--services", services, "--endpoints=3", "--seed", seed(), *options)


def services() -> None:
    count = usual(100)
    for scale in SCALES:
        # kube-proxy has no policies.
        output = network_scale("packets", "kube-proxy", count * scale, "--policies=0", "--changes=20", "--timeout=120")
        sides = [json_line(output, side) for side in ("rudder", "kube-proxy")]
        for feature, measure, growth, name in (
            ("the rules of all Services, at the start", "proxy's CPU, s", LINEAR, "start_cpu_s"),
            ("a changed endpoint", "proxy's CPU, ms", LEVEL, "endpoint_cpu_ms"),
            ("a changed endpoint", "time until it has effect, ms", LEVEL, "replace_p50_ms"),
            ("a connection to a cluster IP", "CPU of both ends and the kernel, µs", LEVEL, "connection_cpu_us"),
        ):
            metric = Metric(feature, "Services", measure, f"{count} Services", growth, "kube-proxy")
            metric.report_both(scale, *(side[name] for side in sides))


def dns() -> None:
    count = usual(100)
    for scale in SCALES:
        output = network_scale("dns", "coredns", count * scale, "--seconds=1", "--timeout=120")
        for feature, load in ("a Service's address", "found"), ("a query along a pod's search path", "search"):
            ours, *peers = (1e6 / json_line(output, side)[f"{load}_per_cpu_s"] for side in ("rudder", "coredns", "coredns-cache"))
            # Its cache does not always help CoreDNS.
            Metric(feature, "DNS", "server CPU, µs", f"{count} Services", LEVEL, "CoreDNS").report_both(scale, ours, min(peers))


def ingress() -> None:
    connections = usual(64)
    for scale in SCALES:
        os.environ["CONNECTIONS"] = str(connections * scale)
        # In shorter rounds, setting up the connections would be most of the work.
        lines = long_run("ingress-load", programs(), "benchmark", 3, 4).splitlines()
        proxies = next(line.split() for line in lines if line.endswith("rudder/nginx"))
        for protocol in "HTTP/1.1", "HTTP/1.1 with TLS", "HTTP/2 with TLS":
            for feature, measure, growth, name in (
                ("a request through the Ingress", "proxy's CPU, µs", LEVEL, "CPU per request, µs"),
                ("the Ingress under load", "anonymous memory, MiB", LINEAR, "anonymous memory, MiB"),
            ):
                found = [line.partition(name)[2] for line in lines if line.partition(name)[0].strip() == protocol]
                if len(found) != 1:
                    sys.exit(f"{len(found)} lines have the figure {name!r} of {protocol}")
                figures = dict(zip(proxies, map(float, found[0].split()), strict=True))
                metric = Metric(feature, protocol, measure, f"{connections} connections", growth, "nginx")
                metric.report_both(scale, figures["rudder"], figures["nginx"])

"""Asks the Prometheus of a test host, or the one at the address PROMETHEUS. NAMESPACE is that of workload.yaml.

check.py healthy CHART   waits for enough samples, then prints the alerts and a table of the dashboards' panels
check.py alert NAME…     waits until these alerts are pending or firing
"""

import json
import os
import re
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from configure import Object, read_chart

ADDRESS = os.environ.get("PROMETHEUS", "127.0.0.1:9090")
NAMESPACE = os.environ.get("NAMESPACE", "default")
WORKLOAD = f'kube_pod_info{{namespace="{NAMESPACE}",pod=~"web-.*"}}'
# The start of the cluster must have left the five minutes that most rates cover.
SAMPLING_SECONDS = 390
ALERT_SECONDS = 300
DASHBOARDS = re.compile(
    "apiserver|controller-manager|scheduler|proxy|kubelet|etcd|k8s-coredns|persistentvolumesusage"
    "|k8s-resources-(?!windows|multicluster).*|(cluster|pod|workload)-total|namespace-by-.*"
)
# Patterns of queries that are empty for a reason other than a missing series of Rudder's.
KNOWN_EMPTY = {
    "go_goroutines": "there is no Go runtime",
    "kubelet_node_config_error|storage_operation_errors_total|scheduler_volume_scheduling": "upstream has removed it",
    r'code=~"[345]\.\."': "no request had such a status",
    "container_memory_swap": "the chart drops it",
    'job="kube-proxy".*verb="POST"': "the proxy writes nothing",
}
BLOCK_IO = Path("/sys/fs/cgroup/blkio/blkio.throttle.io_serviced_recursive")
if BLOCK_IO.exists() and ":" not in BLOCK_IO.read_text():
    KNOWN_EMPTY["container_fs_(reads|writes)"] = "this kernel accounts no block I/O to v1 cgroups"


def ask(path: str, **parameters: str) -> Any:
    data = urllib.parse.urlencode(parameters).encode() if parameters else None
    with urllib.request.urlopen(f"http://{ADDRESS}/api/v1/{path}", data, timeout=60) as response:
        return json.load(response)["data"]


def query(expression: str) -> list[Object]:
    return ask("query", query=expression)["result"]


def panels(parent: Object) -> Iterator[Object]:
    for child in parent.get("panels", []) + parent.get("rows", []):
        yield child
        yield from panels(child)


def variables(dashboard: str) -> dict[str, str]:
    """What a user would select to see the workload."""
    pod = query(WORKLOAD)[0]["metric"]
    return {
        "cluster": "kube-etcd" if dashboard == "etcd" else "",
        "instance": f"{pod['host_ip']}:9100" if dashboard.startswith("node") else ".*",
        "job": "coredns",
        "namespace": NAMESPACE,
        "node": pod["node"],
        "pod": pod["pod"],
        "type": "deployment",
        "workload": "web",
        "volume": "data",
        "__rate_interval": "5m",
    }


def check_dashboard(name: str, dashboard: Object, problems: list[str]) -> None:
    values = variables(name)
    total, with_data, notes = 0, 0, []
    for panel in panels(dashboard):
        templates = [target["expr"] for target in panel.get("targets", []) if target.get("expr")]
        expressions = [re.sub(r"\$\{?(\w+)\}?", lambda found: values.get(found[1], found[0]), text) for text in templates]
        # The node dashboards hide a series while it is zero.
        empty = [expression for expression in expressions if not query(expression.replace(" != 0", ""))]
        for expression in empty:
            if not any(re.search(pattern, expression) for pattern in KNOWN_EMPTY):
                problems.append(f"{name}, {panel['title']}: no series for {' '.join(expression.split())}")
        total += bool(expressions)
        with_data += len(empty) < len(expressions)
        if expressions and empty == expressions:
            notes.append(panel["title"])
    print(f"| {dashboard['title']} | {with_data} of {total} | {', '.join(notes)} |")


def check_rules(is_false: Callable[[Object], bool]) -> list[str]:
    targets = ask("targets")["activeTargets"]
    problems = [f"{target['scrapeUrl']}: {target['lastError']}" for target in targets if target["health"] != "up"]
    rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
    problems += [f"rule {rule['name']}: {rule.get('lastError')}" for rule in rules if rule["health"] != "ok"]
    active = ask("alerts")["alerts"]
    problems += [f"{alert['state']}: {alert['labels']}" for alert in active if is_false(alert)]
    names = sorted({alert["labels"]["alertname"] for alert in active})
    if "Watchdog" not in names:
        problems.append("Watchdog does not fire")
    alerting = sum(rule["type"] == "alerting" for rule in rules)
    print(f"{len(targets)} targets, {alerting} alert rules, {len(rules) - alerting} recording rules.")
    print(f"Pending or firing: {', '.join(names)}\n")
    return problems


def check_dashboards(chart: str, names: re.Pattern[str]) -> list[str]:
    if not query(WORKLOAD):
        return [f"no series for {WORKLOAD}"]
    problems: list[str] = []
    print("| dashboard | panels with data | empty panels |\n|---|---|---|")
    files = [file for item in read_chart(chart) if item["kind"] == "ConfigMap" for file in item["data"].items()]
    dashboards = [(name.removesuffix(".json"), text) for name, text in files if name.endswith(".json")]
    dashboards = [(name, text) for name, text in dashboards if names.fullmatch(name)]
    for name, text in dashboards:
        check_dashboard(name, json.loads(text), problems)
    return problems if dashboards else [*problems, "the chart has no dashboards"]


def healthy(chart: str) -> list[str]:
    time.sleep(SAMPLING_SECONDS)
    # A server first reads its backup back ten minutes after its start. Until then that alert is pending.
    expected = ("Watchdog", "RudderBackupNotReadBack")
    return check_rules(lambda alert: alert["labels"]["alertname"] not in expected) + check_dashboards(chart, DASHBOARDS)


def alert(*names: str) -> list[str]:
    deadline = time.monotonic() + ALERT_SECONDS
    while missing := set(names) - {alert["labels"]["alertname"] for alert in ask("alerts")["alerts"]}:
        if time.monotonic() > deadline:
            return [f"{name} did not become pending" for name in missing]
        time.sleep(5)
    print("Raised:", ", ".join(names))
    return []


if __name__ == "__main__":
    found = {"healthy": healthy, "alert": alert}[sys.argv[1]](*sys.argv[2:])
    sys.exit("\n".join(found) or None)

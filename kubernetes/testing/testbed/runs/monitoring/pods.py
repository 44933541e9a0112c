"""The monitoring stack as pods, on a cluster that is in use. CHART is the output of `helm template`.

pods.py install CHART   applies the chart's workloads, and the configuration that the operator would write
pods.py check CHART     fails if a false alert is firing or a panel for pods or nodes is empty
pods.py alerts          prints each alert that has fired, with its first and last time, and fails if one is false
"""

import re
import sys
import time

from check import check_dashboards, check_rules, query
from configure import (
    Object,
    create_kubelet_service,
    kubectl,
    node_addresses,
    prometheus_files,
    read_chart,
    scrape_configs,
)

KINDS = ("ServiceAccount", "ClusterRole", "ClusterRoleBinding", "Service", "DaemonSet", "Deployment")
DASHBOARDS = re.compile(
    "nodes|node-.*|kubelet|persistentvolumesusage|k8s-resources-(?!windows|multicluster).*"
    "|(cluster|pod|workload)-total|namespace-by-.*"
)
# The severity of Watchdog and InfoInhibitor, which report no problem.
HARMLESS = "none"
# These are true in script/long-run platform, whose certificates last for minutes.
EXPECTED = re.compile("Kube(Client|letClient|letServer)CertificateExpiration|RudderCertificateExpires(Soon)?")


def install(path: str) -> None:
    chart = read_chart(path)
    create_kubelet_service(node_addresses())
    configs = [config for item in chart if item["kind"] == "ServiceMonitor" for config in scrape_configs(item, {})]
    files = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"namespace": "monitoring", "name": "prometheus"},
        "data": prometheus_files(chart, configs, "45s"),
    }
    items = [files, *(item for item in chart if item["kind"] in KINDS)]
    kubectl("apply", "--server-side", "-f", "-", given={"apiVersion": "v1", "kind": "List", "items": items})


def is_false(alert: Object) -> bool:
    """A pending alert is not false: every rollout causes some."""
    labels = alert["labels"]
    if labels.get("severity") == HARMLESS or EXPECTED.fullmatch(labels["alertname"]):
        return False
    return bool(alert["state"] == "firing")


def print_alerts() -> set[str]:
    """Returns the names of the false ones."""
    names: set[str] = set()
    for series in query(f'ALERTS{{alertstate="firing",severity!="{HARMLESS}"}}[1y]'):
        first, last = (time.strftime("%FT%TZ", time.gmtime(series["values"][end][0])) for end in (0, -1))
        labels = series["metric"]
        del labels["__name__"], labels["alertstate"]
        names.add(labels["alertname"])
        print(labels.pop("alertname"), first, last, *(f"{name}={value}" for name, value in labels.items()))
    return {name for name in names if not EXPECTED.fullmatch(name)}


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["install", chart]:
            install(chart)
        case ["check", chart]:
            sys.exit("\n".join(check_rules(is_false) + check_dashboards(chart, DASHBOARDS)) or None)
        case ["alerts"]:
            sys.exit(", ".join(sorted(print_alerts())) or None)
        case _:
            sys.exit(__doc__)

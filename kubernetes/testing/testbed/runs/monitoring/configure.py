"""configure.py CHART OUT: does the Prometheus operator's part, inside a test host.

CHART is the output of `helm template`. This creates Prometheus's service account and the kubelets' Service, and writes
OUT/prometheus.yaml and OUT/rules.yaml from the ServiceMonitors and PrometheusRules.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

Object = dict[str, Any]
SECRETS = Path("/var/run/secrets/kubernetes.io/serviceaccount")
API_FROM_HOST = {
    "api_server": "https://10.88.0.1:6443",
    "bearer_token_file": f"{SECRETS}/token",
    "tls_config": {"ca_file": f"{SECRETS}/ca.crt"},
}


def kubectl(*arguments: str, given: Object | None = None) -> str:
    text = json.dumps(given) if given else None
    return subprocess.run(["kubectl", *arguments], input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def read_chart(path: str) -> list[Object]:
    documents = filter(None, yaml.load_all(Path(path).read_text(), yaml.CSafeLoader))
    return [item for document in documents for item in document.get("items", [document])]


def snake_case(fields: Object) -> Object:
    return {re.sub("[A-Z]", lambda found: "_" + found[0].lower(), key): value for key, value in fields.items()}


def service_label(name: str) -> str:
    return "__meta_kubernetes_service_label_" + re.sub(r"\W", "_", name)


def is_for_the_cluster(monitor: Object) -> bool:
    return monitor["spec"].get("namespaceSelector", {}).get("matchNames") in (["default"], ["kube-system"])


def scrape_configs(monitor: Object, api: Object) -> list[Object]:
    """`api` says how discovery reaches the API server. In a pod it is empty."""
    spec = monitor["spec"]
    namespaces = spec.get("namespaceSelector", {}).get("matchNames") or [monitor["metadata"]["namespace"]]
    configs = []
    for index, endpoint in enumerate(spec["endpoints"]):
        wanted = {service_label(name): value for name, value in spec["selector"]["matchLabels"].items()}
        wanted["__meta_kubernetes_endpoint_port_name"] = endpoint["port"]
        relabelings = [{"action": "keep", "source_labels": [name], "regex": value} for name, value in wanted.items()]
        copied = {
            "job": service_label(spec["jobLabel"]) if "jobLabel" in spec else "__meta_kubernetes_service_name",
            "namespace": "__meta_kubernetes_namespace",
            "service": "__meta_kubernetes_service_name",
            "endpoint": "__meta_kubernetes_endpoint_port_name",
            "node" if is_for_the_cluster(monitor) else "pod": "__meta_kubernetes_endpoint_address_target_name",
        }
        relabelings += [{"source_labels": [source], "target_label": label} for label, source in copied.items()]
        configs.append({
            "job_name": f"{monitor['metadata']['name']}/{index}",
            "kubernetes_sd_configs": [{"role": "endpoints", "namespaces": {"names": namespaces}, **api}],
            "scheme": endpoint.get("scheme", "http"),
            "metrics_path": endpoint.get("path", "/metrics"),
            "honor_labels": endpoint.get("honorLabels", False),
            "bearer_token_file": endpoint.get("bearerTokenFile", ""),
            "tls_config": snake_case(endpoint.get("tlsConfig", {})),
            "relabel_configs": relabelings + [snake_case(rule) for rule in endpoint.get("relabelings", [])],
            "metric_relabel_configs": [snake_case(rule) for rule in endpoint.get("metricRelabelings", [])],
        })
    return configs


def create_service_account(chart: list[Object]) -> None:
    kubectl("create", "namespace", "monitoring")
    for item in chart:
        name = item["metadata"]["name"]
        if item["kind"] in ("ServiceAccount", "ClusterRole", "ClusterRoleBinding") and name.endswith("-prometheus"):
            kubectl("apply", "-f", "-", given=item)
            account = name
    SECRETS.mkdir(parents=True)
    (SECRETS / "token").write_text(kubectl("create", "token", "-n", "monitoring", account))
    (SECRETS / "ca.crt").write_text(kubectl("get", "configmap", "kube-root-ca.crt", "-o", r"jsonpath={.data.ca\.crt}"))


def create_kubelet_service(addresses: dict[str, str]) -> None:
    labels = {"app.kubernetes.io/name": "kubelet", "k8s-app": "kubelet"}
    common = {"apiVersion": "v1", "metadata": {"namespace": "kube-system", "name": "kubelet", "labels": labels}}
    ports = [{"name": "https-metrics", "port": 10250}]
    nodes = [{"ip": address, "targetRef": {"kind": "Node", "name": name}} for name, address in addresses.items()]
    kubectl("apply", "-f", "-", given={**common, "kind": "Service", "spec": {"clusterIP": "None", "ports": ports}})
    kubectl("apply", "-f", "-", given={**common, "kind": "Endpoints", "subsets": [{"addresses": nodes, "ports": ports}]})


def node_addresses() -> dict[str, str]:
    nodes = json.loads(kubectl("get", "nodes", "-o", "json"))["items"]
    return {node["metadata"]["name"]: node["status"]["addresses"][0]["address"] for node in nodes}


def prometheus_files(chart: list[Object], configs: list[Object], interval: str) -> dict[str, str]:
    groups = [group for item in chart if item["kind"] == "PrometheusRule" for group in item["spec"]["groups"]]
    for group in groups:
        group.pop("interval", None)
    intervals = {"scrape_interval": interval, "evaluation_interval": interval}
    config = {"global": intervals, "rule_files": ["rules.yaml"], "scrape_configs": configs}
    return {"rules.yaml": yaml.safe_dump({"groups": groups}), "prometheus.yaml": yaml.safe_dump(config)}


def main(chart_path: str, out: str) -> None:
    chart = read_chart(chart_path)
    addresses = node_addresses()
    create_service_account(chart)
    create_kubelet_service(addresses)
    # The chart's own pods do not run. The two exporters are processes of the hosts.
    monitors = [item for item in chart if item["kind"] == "ServiceMonitor" and is_for_the_cluster(item)]
    configs = [config for monitor in monitors for config in scrape_configs(monitor, API_FROM_HOST)]
    exporters = {"kube-state-metrics": ["127.0.0.1:8080"], "node-exporter": [f"{ip}:9100" for ip in addresses.values()]}
    configs += [{"job_name": job, "static_configs": [{"targets": targets}]} for job, targets in exporters.items()]
    for name, text in prometheus_files(chart, configs, "30s").items():
        Path(out, name).write_text(text)


if __name__ == "__main__":
    main(*sys.argv[1:])

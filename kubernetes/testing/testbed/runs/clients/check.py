"""Lists, watches, runs a command and reads logs with the Python client. script/long-run clients runs it."""
import sys

from kubernetes import client, config, watch
from kubernetes.stream import stream


def expect(what: str, found: object, expected: object) -> None:
    if found != expected: sys.exit(f"python: {what}: expected {expected!r}, found {found!r}")


config.load_kube_config()
api = client.CoreV1Api()
expect("list", "target" in [pod.metadata.name for pod in api.list_pod_for_all_namespaces().items], True)

version = api.list_namespaced_config_map("default").metadata.resource_version
api.create_namespaced_config_map("default", {"metadata": {"name": "python"}})
api.delete_namespaced_config_map("python", "default")
events = watch.Watch().stream(api.list_namespaced_config_map, "default", resource_version=version)
expect("watch", [next(events)["type"], next(events)["type"]], ["ADDED", "DELETED"])

expect("log", api.read_namespaced_pod_log("target", "default").strip(), "started")
expect("followed log", next(watch.Watch().stream(api.read_namespaced_pod_log, "target", "default")), "started")

command = ["sh", "-c", "read line; echo $line; echo error >&2; exit 3"]
session = stream(api.connect_get_namespaced_pod_exec, "target", "default", command=command,
                 stdin=True, stdout=True, stderr=True, _preload_content=False)
session.write_stdin("input\n")
session.run_forever()
expect("exec", (session.read_stdout(), session.read_stderr(), session.returncode), ("input\n", "error\n", 3))

"""Runs a pod on each node, and fails unless all its lines reach the receiver of logs.yaml, in order and labelled."""

import json
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator

DELIVERY_SECONDS = 120
# The runtime splits a line at 16 KiB.
OUTPUT = {
    "stdout": "".join(f"line {number} {'x' * (40000 if number == 50 else 1)}\n" for number in range(100)),
    "stderr": "".join(f"error {number}\n" for number in range(10)),
}


def kubectl(*arguments: str, given: str = "") -> str:
    return subprocess.check_output(["kubectl", "-n", "logs", *arguments], input=given, text=True, errors="replace")


def start_pod(run: str, node: str) -> None:
    command = ["sh", "-c", 'printf %s "$0"; printf %s "$1" >&2', OUTPUT["stdout"], OUTPUT["stderr"]]
    container = {"name": "printer", "image": "busybox:1.37", "command": command}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"{run}-{node}", "labels": {"run": run}},
        "spec": {"nodeName": node, "restartPolicy": "Never", "containers": [container]},
    }
    kubectl("create", "-f", "-", given=json.dumps(pod))


def problems(run: str, nodes: list[str]) -> Iterator[str]:
    received = kubectl("exec", "deployment/receiver", "--", "sh", "-c", f"cat /data/* | sed -n /{run}/p")
    # The receiver may still be writing what follows the last line break.
    records = [json.loads(line) for line in received.split("\n")[:-1]]
    for node in nodes:
        pod = f"{run}-{node}"
        labels = {"namespace_name": "logs", "container_name": "printer", "host": node, "labels": {"run": run}}
        own = [record for record in records if record.get("kubernetes", {}).get("pod_name") == pod]
        if wrong := [record["kubernetes"] for record in own if not labels.items() <= record["kubernetes"].items()]:
            yield f"logs: {pod}: expected the labels {labels}, found {wrong[0]}"
        for stream, expected in OUTPUT.items():
            pieces = [record for record in own if record["stream"] == stream]
            text = "".join(piece["message"] + ("\n" if piece["part"] == "F" else "") for piece in pieces)
            if text != expected:
                yield f"logs: {pod}: {stream} differs: {len(expected)} bytes printed, {len(text)} received"


def main() -> list[str]:
    run = f"printer-{uuid.uuid4().hex[:8]}"
    nodes = kubectl("get", "nodes", "-o", "jsonpath={.items[*].metadata.name}").split()
    try:
        for node in nodes:
            start_pod(run, node)
        deadline = time.monotonic() + DELIVERY_SECONDS
        while (found := list(problems(run, nodes))) and time.monotonic() < deadline:
            time.sleep(3)
        return [*found, kubectl("get", "pods", "-o", "wide")] if found else []
    finally:
        kubectl("delete", "pods", "-l", f"run={run}", "--wait=false")


if __name__ == "__main__":
    sys.exit("\n".join(main()) or None)

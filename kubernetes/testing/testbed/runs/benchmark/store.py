"""Pintle beside etcd, under the loads of `pintle-bench`."""

import json
import sys
from pathlib import Path
from typing import Any

from pieces import ROOT, columns, own, pintle_bench, programs, run
from samples import LEVEL, LINEAR, SCALES, Metric, usual

CPU = "server CPU, µs"
# For a workload of `compare`, its feature, and how its job grows with the keys.
BY_KEYS = {
    "get:100": ("a get", LEVEL),
    "range:10": ("a range of 100 keys", LEVEL),
    "list:2": ("a range of all keys", LINEAR),
    "kube-page:2": ("a page of 500 keys", LEVEL),
    "kube-update:100": ("an update as Kubernetes makes it", LEVEL),
    "stm:10": ("a get and a conditional put", LEVEL),
    "txn-put:10": ("a transaction of 8 puts", LEVEL),
}
# For a workload, its feature and its usual number of clients.
BY_CLIENTS = {
    "put": ("a put", 1),
    "kube": ("a create, update or delete as Kubernetes makes it", 100),
    "lease": ("a lease's keep-alive", 100),
    "watch": ("an event at a watcher", 100),
}
ON_THREE_MEMBERS = {"put": ("a put on three members", 10), "get": ("a get on three members", 10)}


def stores() -> list[object]:
    return ["--pintle", own("pintle"), "--etcd", programs() / "etcd"]


def compare(workloads: list[str], *options: object, seconds: int = 1) -> dict[str, list[Any]]:
    """For each workload, Pintle's figures and etcd's."""
    times = ["--rounds=1", "--warmup=0.5", f"--duration={seconds}", "--settle=0.2"]
    pintle_bench("compare", *stores(), *times, "--no-ceilings", "--json=figures", "--workloads", ",".join(workloads), *options)
    figures = {(each["workload"], each["system"]): each for each in json.loads(Path("figures").read_text())}
    if failed := [key for key, each in figures.items() if each["errors"]]:
        sys.exit(f"requests have failed: {failed}")
    return {workload: [figures[workload, system] for system in ("Pintle", "etcd")] for workload in workloads}


def report(metric: Metric, scale: int, sides: list[Any], figure: str = "cpu_us_per_operation") -> None:
    metric.report_both(scale, *(side[figure] for side in sides))


def by_clients(workloads: dict[str, tuple[str, int]], scale: int, *options: object) -> None:
    figures = compare([f"{name}:{usual(clients) * scale}" for name, (_, clients) in workloads.items()], *options)
    for (feature, clients), sides in zip(workloads.values(), figures.values(), strict=True):
        size = f"{usual(clients)} clients" if usual(clients) > 1 else "1 client"
        report(Metric(feature, "gRPC", CPU, size, LEVEL, "etcd"), scale, sides)


def requests() -> None:
    keys = usual(5000)
    for scale in SCALES:
        figures = compare(list(BY_KEYS), "--keys", keys * scale, "--objects", keys * scale)
        for workload, (feature, growth) in BY_KEYS.items():
            report(Metric(feature, "gRPC", CPU, f"{keys:,} keys", growth, "etcd"), scale, figures[workload])
        by_clients(BY_CLIENTS, scale)
        by_clients(ON_THREE_MEMBERS, scale, "--nodes=3")
        # The time must suffice for tables to be written and merged.
        sides = compare(["put:4"], "--keys=500", "--value-size", 100_000 * scale, seconds=3)["put:4"]
        report(Metric("a put of a large value", "gRPC", CPU, "100 KB", LINEAR, "etcd"), scale, sides)
        written = Metric("a put of a large value", "gRPC", "bytes to disk for each byte", "100 KB", LEVEL, "etcd")
        report(written, scale, sides, "written_per_put")


def go_client() -> None:
    program = Path("go").resolve()
    run("go", "build", "-C", ROOT / "benches/clients/go", "-o", program)
    # On slow cores, the puts need this long to write every key that the gets read.
    times = ["--rounds=1", "--duration=7"]
    for scale in SCALES:
        output = pintle_bench("clients", *stores(), *times, "--programs", program, "--clients", 100 * scale)
        for operation in "put", "get":
            row = next(line for line in output.splitlines() if line.startswith(f"| go | {operation} |"))
            our_rate, peers_rate, _, our_cpu, peers_cpu = map(float, row.split("|")[3:8])
            names = f"a {operation}", "etcd's Go client"
            Metric(*names, CPU, "100 clients", LEVEL, "etcd").report_both(scale, our_cpu, peers_cpu)
            time = Metric(*names, "time for each, µs", "100 clients", LEVEL, "etcd")
            time.report_both(scale, 1e6 / our_rate, 1e6 / peers_rate)


def upkeep() -> None:
    keys = usual(20_000)

    def metric(feature: str, interface: str, measure: str) -> Metric:
        return Metric(feature, interface, measure, f"{keys:,} keys of 1 KiB", LINEAR, "etcd")

    for scale in SCALES:
        output = pintle_bench("restart", *stores(), "--keys", keys * scale)
        seconds = [keys * scale / rate for rate in columns(output, "load, keys/s")]
        metric("loading a store", "the Rust client", "time, s").report_both(scale, *seconds)
        for feature, measure, name in (
            ("a restart of the store", "CPU, s", "CPU time until ready, s"),
            ("a loaded store", "memory, MiB", "RSS after the load, MiB"),
            ("a loaded store", "disk, MiB", "disk, MiB"),
        ):
            metric(feature, "`pintle`", measure).report_both(scale, *columns(output, name))
        output = pintle_bench("scale", "defragment", *stores(), "--keys", keys * scale)
        for feature, case in (
            ("a defragmentation without history", "without history"),
            ("a compaction of one old version of each key", "the compaction"),
            ("a defragmentation after that compaction", "after a compaction"),
        ):
            metric(feature, "gRPC", "server CPU, s").report_both(scale, *columns(output, f"{case}: server CPU, s"))

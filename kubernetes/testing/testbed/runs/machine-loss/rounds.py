"""The rounds of script/long-run machine-loss, whose `run` describes them and starts the cluster."""
import argparse
import math
import os
import random
import signal
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TextIO

from cluster import (
    NODES,
    OUTSIDE,
    POLL,
    SWITCH,
    VIRTUAL_IP,
    Cluster,
    Pod,
    Unavailable,
    address,
    until,
)
from load import (
    STALL,
    TIMEOUT,
    Entry,
    Failure,
    Load,
    LongRequests,
    Request,
    enter_network,
    in_network,
)

CLUSTER_IP = "10.90.0.80"
NODE_PORT = 30080
# For each entry. All kinds but the virtual IP have one on each node.
PER_SECOND = {"Service": 5, "node port": 2, "Ingress": 5, "virtual IP": 10, "DNS": 2}
GOALS = {"Service": 5, "node port": 5, "Ingress": 5, "virtual IP": 5, "replica": 20, "in flight, Service": 10, "in flight, Ingress": 10}
FAULTS = ["stop", "pause", "kill", "cpu", "disk", "loss", "link", "firewall", "one-way"]
# Longer than it takes to move the pods of a dead machine.
FAULT_SECONDS = 18
# A third of the requests go to each pod, so in this time some would have met one that is lost.
QUIET_SECONDS = 4
LEGEND = """Seconds from the cut. For each way to the site: until the start of the last request that failed or took over 1 s, or
the last lookup that did so or named the lost pod. replica: until it is ready elsewhere. in flight: until the last request
that the lost pod had accepted ends. "never": not before the machine was booted again."""


def shown(seconds: float) -> str:
    return "never" if math.isinf(seconds) else f"{seconds:.1f}"


def drain(requests: list[Request]) -> None:
    """Waits for their ends. Connecting and reading have a timeout each."""
    deadline = time.monotonic() + 2 * TIMEOUT
    for request in requests:
        while request.ended is None and time.monotonic() < deadline:
            time.sleep(0.05)
        if request.ended is None:
            request.error = "no answer"


def failures(requests: list[Request], when: str) -> list[str]:
    failed = [request for request in requests if request.error]
    entries = ", ".join(sorted({str(request.entry) for request in failed}))
    return [f"{len(failed)} requests failed {when} ({entries}), the first with {failed[0].error}"] if failed else []


class Rounds:
    def __init__(self, cluster: Cluster, seed: int, log: TextIO) -> None:
        self.cluster, self.random, self.log = cluster, random.Random(seed), log
        self.load = Load()
        self.figures: dict[str, list[float]] = defaultdict(list)
        self.number = self.failed = 0
        self.began = time.monotonic()
        self.pods = cluster.spread()
        entries = [entry for node in NODES for entry in self.entries(node)]
        if cluster.rudder:
            entries.append(Entry("virtual IP", None, cluster.inits[OUTSIDE], (VIRTUAL_IP, 80)))
        for entry in entries:
            self.await_site(entry)
        for entry in entries:
            self.load.start(entry, PER_SECOND[entry.kind])

    def await_site(self, entry: Entry) -> None:
        def answers() -> bool:
            request = in_network(entry.client, lambda: Request(entry, entry.ask))
            drain([request])
            if request.error:
                raise Unavailable(request.error)
            return True

        until(f"the {entry} answers", answers)

    def entries(self, node: int) -> list[Entry]:
        """Waits for the node's client pod."""
        cluster, outside = self.cluster, self.cluster.inits[OUTSIDE]
        client = until(f"the client runs on h{node}",
                       lambda: next((cluster.process(pod) for pod in cluster.pods("client") if pod.node == node), None))
        entries = [Entry("Service", node, client, (CLUSTER_IP, 80)), Entry("node port", node, outside, (address(node), NODE_PORT))]
        if node in cluster.servers:
            entries.append(Entry("Ingress", node, outside, (address(node), 80)))
        if cluster.rudder:
            words = (client / "root/etc/resolv.conf").read_text().split()
            entries.append(Entry("DNS", node, client, (words[words.index("nameserver") + 1], 53)))
        return entries

    def hold_requests(self, nodes: set[int]) -> LongRequests:
        """Sends long requests to the pods on these nodes, through each node's Service and Ingress."""
        def process(pod: Pod) -> Path:
            return until(f"{pod.name} runs", lambda: self.cluster.process(pod))

        long = LongRequests({node: process(pod) for node, pod in self.pods.items()})
        for entry in self.load.streams:
            if entry.kind in ("Service", "Ingress"):
                long.send(entry, nodes)
        # Lets delayed acknowledgements arrive, and keeps the fault out of step with the cluster's timers.
        time.sleep(0.3 + self.random.random())
        return long

    def report(self, line: str, problems: list[str], requests: list[Request], origin: float) -> None:
        self.number += 1
        self.failed += bool(problems)
        now = time.monotonic()
        verdict = "".join(f"; FAILED: {problem}" for problem in problems)
        print(f"{self.number:3} {time.strftime('%T')} {line}; round {now - self.began:.0f} s{verdict}", flush=True)
        self.began = now
        print(f"round {self.number}: the fault began at {time.time() - (now - origin):.3f}", file=self.log)
        for request in requests:
            if request.is_bad():
                outcome = request.error or " ".join(request.answer) or "no answer yet"
                print(f"  {request.began - origin:+8.2f} s  {request.entry!s:16} took {request.seconds():6.2f} s  {outcome}", file=self.log)
        self.log.flush()

    def cut(self) -> None:
        cluster = self.cluster
        victim = self.random.choice(NODES if cluster.rudder else NODES[1:])
        self.load.stop(victim)
        long = self.hold_requests({victim})
        before = self.load.take()
        drain([request for request in before if request.entry.node == victim])
        role = " with the virtual IP" if victim in cluster.holders() else ""
        cut = time.monotonic()
        cluster.cut(victim)
        long.release()
        figures, problems = self.await_healing(cut, self.pods[victim], [request for node, request, _ in long.held if node == victim], before)
        spared = [request for node, request, _ in long.held if node != victim]
        drain(spared)
        problems += failures(spared, "that were in flight to other machines")
        problems += failures([request for request in before if request.ended and request.ended < cut], "before the cut")

        outage, booted = before + self.load.take(), time.monotonic()
        cluster.boot(victim)
        # The machine cannot serve while it boots. Each request counts from when it accepts connections.
        for entry in self.entries(victim):
            if entry.kind != "DNS":
                until(f"the {entry} accepts connections", entry.is_open)
            self.load.start(entry, PER_SECOND[entry.kind])
        self.pods = cluster.spread()
        after = self.load.take()
        drain(after)
        problems += failures(after, "during the return")

        for name, seconds in figures.items():
            self.figures[name].append(seconds)
        line = (f"h{victim}{role}: " + "; ".join(f"{name} {shown(seconds)}" for name, seconds in figures.items())
                + f"; {sum(bool(it.error) for it in outage)} failed and {sum(it.is_bad() and not it.error for it in outage)} stalled"
                + f" of {len(outage)}; booted at {booted - cut:.0f} s, then {sum(it.is_bad() for it in after)} bad of {len(after)}")
        self.report(line, problems, outage + [request for _, request, _ in long.held] + after, cut)

    def await_healing(self, cut: float, lost: Pod, in_flight: list[Request], before: list[Request]) -> tuple[dict[str, float], list[str]]:
        limit = 120 if self.cluster.rudder else 600
        replica = math.inf
        while True:
            with suppress(Unavailable):
                if math.isinf(replica) and sum(it.is_ready and it.node != lost.node for it in self.cluster.pods("web")) == len(NODES):
                    replica = time.monotonic() - cut
            elapsed = time.monotonic() - cut
            last_bad = {kind: 0.0 for kind in PER_SECOND if any(entry.kind == kind for entry in self.load.streams)}
            for request in before + self.load.requests:
                if request.is_bad() or lost.ip in request.answer:
                    last_bad[request.entry.kind] = max(last_bad[request.entry.kind], request.began - cut)
            # Only requests that are older than STALL are known to be good.
            figures = {kind: last if last + QUIET_SECONDS + STALL < elapsed else math.inf for kind, last in last_bad.items()}
            figures["replica"] = replica
            for request in in_flight:
                name = f"in flight, {request.entry.kind}"
                figures[name] = max(figures.get(name, 0), (request.ended or math.inf) - cut)
            # Nothing in upstream's components ends a connection on which neither side sends.
            waiting = [name for name, it in figures.items() if math.isinf(it) and (self.cluster.rudder or "in flight" not in name)]
            if not waiting or elapsed > limit:
                return figures, [f"not healed within {limit} s: {'; '.join(waiting)}"] if waiting else []
            time.sleep(POLL)

    def near_miss(self, fault: str) -> None:
        cluster = self.cluster
        is_rudders = fault in ("stop", "pause", "kill")
        nodes = self.random.sample(NODES, self.random.randint(1, 3) if is_rudders else {"one-way": 2, "loss": 3}.get(fault, 1))
        long = self.hold_requests(set(NODES))
        holders, began = cluster.holders(), time.monotonic()
        self.inject(fault, nodes)
        holders |= cluster.holders()
        until("all servers and nodes are ready", cluster.is_whole)
        # A server that wakes up could take the time that it has missed for the others' silence.
        time.sleep(QUIET_SECONDS)
        long.release()
        kept = {pod.uid for pod in until("the pods are listed", lambda: cluster.pods("web")) if not pod.is_deleted}
        problems = [f"the pod on h{node} has moved" for node, pod in self.pods.items() if pod.uid not in kept]
        self.pods = cluster.spread()
        short, held = self.load.take(), [request for _, request, _ in long.held]
        drain(short + held)

        def is_excused(request: Request) -> bool:
            if request.entry.kind == "virtual IP":
                # The address leaves a server whose Rudder does not run.
                return (is_rudders or fault == "one-way") and bool(holders & set(nodes))
            # Which pod a failed request was sent to is unknown, so this covers all that enter at the pair.
            return fault == "one-way" and request.entry.node in nodes and request.entry.kind != "DNS"

        problems += failures([it for it in short if not is_excused(it)], "under the fault")
        problems += failures([it for it in held if not is_excused(it)], "in flight")
        slowest = max(it.seconds() for it in short if not is_excused(it))
        self.figures[fault].append(slowest)
        excused = [it for it in short + held if is_excused(it)]
        partial = sum(it.entry.kind == "DNS" and 0 < len(it.answer) < len(NODES) for it in short)
        line = f"{fault} {' '.join(f'h{node}' for node in nodes)}: {len(short) + len(held)} requests, the slowest {slowest:.1f} s"
        if partial:
            line += f"; {partial} lookups lacked a pod"
        if excused:
            where = "through the pair" if fault == "one-way" else "at the virtual IP"
            line += f"; not counted: {len(excused)} {where}, of which {sum(bool(it.error) for it in excused)} failed"
        self.report(line, problems, short + [it for it in held if it.error], began)

    def inject(self, fault: str, nodes: list[int]) -> None:
        """Returns when the fault is over."""
        cluster, node = self.cluster, nodes[0]

        def drop(host: int, family: str, hooks: list[str], packets: str) -> None:
            chains = "".join(f"chain {hook} {{ type filter hook {hook} priority -300; {packets} drop; }}; " for hook in hooks)
            cluster.hosts("run", host, "nft", f"table {family} fault {{ {chains}}}")
            time.sleep(FAULT_SECONDS)
            cluster.hosts("run", host, "nft", f"delete table {family} fault")

        def saturate(count: int, command: str) -> None:
            # timeout ends the process group that it has made, and then exits with 124.
            script = f"for i in $(seq {count}); do while :; do {command}; done & done; wait"
            cluster.hosts("run", node, "sh", "-c", f'timeout {FAULT_SECONDS} sh -ec "$0"; [ $? = 124 ]', script)

        match fault:
            case "stop" | "kill":
                if fault == "kill":
                    for it in nodes:
                        cluster.signal_rudder(it, "KILL")
                with ThreadPoolExecutor() as threads:
                    list(threads.map(lambda it: cluster.hosts("stop", it, "rudder"), nodes))
                time.sleep(FAULT_SECONDS)
                for it in nodes:
                    cluster.start_rudder(it)
            case "pause":
                for it in nodes:
                    cluster.signal_rudder(it, "STOP")
                time.sleep(FAULT_SECONDS)
                for it in nodes:
                    cluster.signal_rudder(it, "CONT")
            case "cpu":
                saturate(8 * (os.cpu_count() or 1), ":")
            case "disk":
                saturate(4, "dd if=/dev/zero of=/var/lib/etcd/filler-$i bs=1M count=64 conv=fsync status=none")
                cluster.hosts("run", node, "sh", "-c", "rm /var/lib/etcd/filler-*")
            case "loss":
                drop(SWITCH, "bridge", ["forward"], "numgen random mod 100 < 5")
            case "link":
                # One command, so that a busy machine adds little to the time.
                cluster.hosts("run", SWITCH, "sh", "-ec", 'ip link set "$0" down; sleep 2; ip link set "$0" up', f"h{node}")
                time.sleep(FAULT_SECONDS - 2)
            case "firewall":
                drop(node, "ip", ["prerouting", "postrouting"], "ip protocol icmp")
            case "one-way":
                drop(SWITCH, "bridge", ["forward"], f"iifname h{node} oifname h{nodes[1]}")

    def summarize(self, legend: str) -> None:
        print(f"\n{legend}\n{'':20}" + "".join(f"{title:>9}" for title in ("rounds", "minimum", "median", "95th", "maximum", "goal")))
        for name, values in self.figures.items():
            ranks = [sorted(values)[max(math.ceil(share * len(values)) - 1, 0)] for share in (0, 0.5, 0.95, 1)]
            print(f"{name:20}{len(values):9}" + "".join(f"{shown(it):>9}" for it in ranks) + f"{GOALS.get(name, ''):>9}")
        print(f"{self.failed} of {self.number} rounds failed", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mode", choices=["cuts", "near-misses", "upstream"])
    parser.add_argument("count", type=int)
    parser.add_argument("seed", type=int)
    parser.add_argument("--hosts", required=True, help="the program test-hosts")
    parser.add_argument("--kubeconfig", required=True, type=Path, help="in JSON, with its certificates")
    parser.add_argument("--log", required=True, type=argparse.FileType("w"))
    parser.add_argument("--rudder")
    parser.add_argument("--kubelet")
    parser.add_argument("--faults", type=lambda text: text.split(","), default=FAULTS)
    options = parser.parse_args()
    if not set(options.faults) <= set(FAULTS):
        parser.error(f"the faults are {','.join(FAULTS)}")
    # An interrupted run still prints its table.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("interrupted"))

    cluster = Cluster(options.hosts, options.kubeconfig, options.rudder, options.kubelet)
    enter_network(cluster.inits[OUTSIDE])
    rounds = Rounds(cluster, options.seed, options.log)
    faults: list[str] = []
    try:
        for _ in range(options.count):
            if options.mode == "near-misses":
                # Each fault has its turn before any has another.
                faults = faults or rounds.random.sample(options.faults, len(options.faults))
                rounds.near_miss(faults.pop())
            else:
                rounds.cut()
    finally:
        rounds.summarize("Seconds that the slowest request of a round took." if options.mode == "near-misses" else LEGEND)
    return 1 if rounds.failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")

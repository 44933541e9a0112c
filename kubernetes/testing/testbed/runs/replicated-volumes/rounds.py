"""Runs the rounds of `script/long-run replicated-volumes DIR rounds`, in the network of the server's host."""

import argparse
import json
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

from customer import Customer, Session

MACHINES = os.path.join(os.path.dirname(os.path.abspath(__file__)), "../../machines")
PATIENCE = 600


def run(*command: str, **variables: str) -> str:
    return subprocess.run(command, env=os.environ | variables, check=True, stdout=subprocess.PIPE, text=True).stdout


def until(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not holds():
        if time.monotonic() > end:
            sys.exit(f"not in time: {what}")
        time.sleep(0.5)


class Cluster:
    def __init__(self) -> None:
        self.customer = Customer()

    def vm(self, node: str, *arguments: str) -> str:
        return run(f"{MACHINES}/vm", *arguments, HOST=node[1:], VM=f"{os.environ['TESTBED']}-vm{node[1:]}")

    def shell(self, node: str, script: str) -> str:
        return self.vm(node, "run", "sh", "-c", script)

    def link(self, node: str, state: str) -> None:
        run(f"{MACHINES}/hosts", "run", "0", "ip", "link", "set", node, state)

    def volume(self) -> dict[str, Any]:
        annotations: dict[str, str] = json.loads(run("kubectl", "get", "pv", "-o", "json"))["items"][0]["metadata"]["annotations"]
        return {"home": annotations["rudder.io/node"], **json.loads(annotations["rudder.io/replicas"])}

    def nodes(self) -> tuple[str, str]:
        """The node with the pod, and the one with the idle copy."""
        volume = self.volume()
        return volume["home"], next(copy["node"] for copy in volume["copies"] if copy["node"] != volume["home"])

    def is_whole(self) -> bool:
        copies = self.volume()["copies"]
        ready = run("kubectl", "get", "nodes", "-o", "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}")
        is_well = [copy["isCurrent"] and copy.get("status", {}).get("link") == "established" for copy in copies]
        return is_well == [True, True] and set(ready.split()) == {"True"}

    def await_commit(self) -> None:
        now = time.monotonic()
        until("the database commits", lambda: self.customer.has_committed(now))

    def await_home(self, node: str) -> None:
        until(f"{node} has the volume", lambda: self.volume()["home"] == node)
        on_node = ["kubectl", "get", "pods", "-o", "name", f"--field-selector=spec.nodeName={node},status.phase=Running"]
        until(f"{node} runs the pod", lambda: run(*on_node))
        self.await_commit()

    def await_alone(self) -> None:
        until("one copy is outdated", lambda: not all(copy["isCurrent"] for copy in self.volume()["copies"]))
        self.await_commit()

    def check(self) -> int:
        """Fails unless the database has every acknowledged order. Returns their number."""
        acknowledged = {name for _, name in self.customer.acknowledged}
        for node in self.nodes():
            # A power cut may leave a line unfinished.
            lines = self.shell(node, "cat /root/acknowledged/orders 2>/dev/null | tr -d '\\000'").split()
            acknowledged.update(line for line in lines if len(line) == 36)
        lost = acknowledged - set(Session(seconds=120).query("select id from orders"))
        if lost:
            sys.exit(f"{len(lost)} of {len(acknowledged)} acknowledged orders are lost, such as {min(lost)}")
        return len(acknowledged)

    def primary_loses_power(self, primary: str, idle: str) -> None:
        self.vm(primary, "off")
        self.await_home(idle)
        self.vm(primary, "up")

    def idle_loses_power(self, _: str, idle: str) -> None:
        self.vm(idle, "off")
        self.await_alone()
        self.vm(idle, "up")

    def both_lose_power(self, primary: str, idle: str) -> None:
        order = random.sample([primary, idle], 2)
        for action in ("off", "up"):
            for node in order:
                self.vm(node, action)

    def last_copy_loses_power(self, primary: str, idle: str) -> None:
        """The outdated copy is back first, and must not take over."""
        self.link(idle, "down")
        self.await_alone()
        self.vm(primary, "off")
        self.link(idle, "up")
        until("the outdated copy knows", lambda: "Outdated" in self.shell(idle, "cat /proc/drbd"))
        until("the servers miss the primary", lambda: "NotReady" in run("kubectl", "get", "node", primary))
        if self.volume()["home"] != primary:
            sys.exit("an outdated copy has taken over")
        self.vm(primary, "up")

    def primary_is_cut_off(self, primary: str, idle: str) -> None:
        self.link(primary, "down")
        self.await_home(idle)
        self.link(primary, "up")
        until("the old pod has ended", lambda: not self.shell(primary, "pgrep -x postgres || :"))

    def idle_is_cut_off(self, _: str, idle: str) -> None:
        self.link(idle, "down")
        self.await_alone()
        self.link(idle, "up")

    def copies_are_apart(self, primary: str, idle: str) -> None:
        """Both nodes reach the server."""
        route = f"blackhole 10.88.0.{idle[1:]}"
        self.shell(primary, f"ip route add {route}")
        self.await_alone()
        self.shell(primary, f"ip route delete {route}")

    def link_flaps(self, primary: str, idle: str) -> None:
        """The cuts end around the times at which DRBD and the servers give a node up."""
        for _ in range(3):
            node = random.choice([primary, idle])
            self.link(node, "down")
            time.sleep(random.uniform(1, 16))
            self.link(node, "up")
            time.sleep(random.uniform(0, 4))

    def disk_fills_up(self, primary: str, idle: str) -> None:
        """The primary's disk is full when it loses its peer."""
        fill = "fallocate -l $(($(stat -f -c '%f * %S' /) - (64 << 20))) /filler; cat /dev/zero >>/filler"
        self.shell(primary, f"({fill}) 2>/dev/null; :")
        self.idle_is_cut_off(primary, idle)
        self.shell(primary, "rm /filler")

    def set_disk(self, node: str, works: bool) -> None:
        """Each write to an immutable file fails, so the metadata cannot record the failure."""
        self.shell(node, f"cd /var/lib/rudder/volumes/pvc-*/ && chattr {'-' if works else '+'}i image drbd")

    def primary_disk_fails(self, primary: str, idle: str) -> None:
        self.set_disk(primary, works=False)
        self.await_home(idle)
        self.set_disk(primary, works=True)

    def idle_disk_fails(self, _: str, idle: str) -> None:
        self.set_disk(idle, works=False)
        self.await_alone()
        self.set_disk(idle, works=True)

    def disk_fails_unreported(self, primary: str, idle: str) -> None:
        """Both machines die before a server hears of it. The disk works again, is back first, and must not go on."""
        # A server that is only stopped would read the report later.
        rule = ["INPUT", "-p", "tcp", "--dport", "6443", "!", "-i", "lo", "-j", "DROP"]
        run(f"{MACHINES}/hosts", "run", "1", "iptables", "--insert", *rule)
        self.set_disk(primary, works=False)
        until("DRBD has detached the disk", lambda: "Diskless" in self.shell(primary, "cat /proc/drbd"))
        self.await_commit()
        self.vm(primary, "off")
        self.vm(idle, "off")
        self.vm(primary, "up")
        self.set_disk(primary, works=True)
        run(f"{MACHINES}/hosts", "run", "1", "iptables", "--delete", *rule)

        def waits() -> bool:
            if "ro:Primary" in self.shell(primary, "cat /proc/drbd 2>/dev/null || :"):
                sys.exit("a copy that lacks writes has gone on alone")
            return "which may be newer" in run("kubectl", "get", "events", "-o", "jsonpath={.items[*].message}")

        until("the pod waits for the other copy", waits)
        self.vm(idle, "up")
        run("kubectl", "delete", "events", "--all")

    def primary_is_drained(self, primary: str, idle: str) -> None:
        run("kubectl", "drain", primary, "--timeout=300s")
        self.await_home(idle)
        run("kubectl", "uncordon", primary)

    def drain_waits(self, primary: str, idle: str) -> None:
        self.link(idle, "down")
        self.await_alone()
        refused = subprocess.run(["kubectl", "drain", primary, "--timeout=3s"], check=False, capture_output=True, text=True)
        if "only current copy" not in refused.stderr:
            sys.exit(f"the drain has not waited: {refused}")
        self.link(idle, "up")
        self.primary_is_drained(primary, idle)

    def rudder_is_killed(self, primary: str, idle: str) -> None:
        for node in (primary, idle):
            self.shell(node, "systemctl kill --kill-whom=main --signal=KILL rudder; systemctl restart rudder")

    def signal_server(self, name: str) -> None:
        run(f"{MACHINES}/hosts", "run", "1", "sh", "-c", f"kill -{name} $(cat /run/hosts/rudder.pid)")

    def server_stops(self, _: str, __: str) -> None:
        self.signal_server("STOP")
        time.sleep(20)
        self.await_commit()
        self.signal_server("CONT")


FAULTS: dict[str, Callable[[Cluster, str, str], None]] = {
    "power": Cluster.primary_loses_power,
    "idle-power": Cluster.idle_loses_power,
    "both-power": Cluster.both_lose_power,
    "last-power": Cluster.last_copy_loses_power,
    "partition": Cluster.primary_is_cut_off,
    "idle-partition": Cluster.idle_is_cut_off,
    "apart": Cluster.copies_are_apart,
    "flapping": Cluster.link_flaps,
    "full-disk": Cluster.disk_fills_up,
    "disk": Cluster.primary_disk_fails,
    "idle-disk": Cluster.idle_disk_fails,
    "unreported-disk": Cluster.disk_fails_unreported,
    "drain": Cluster.primary_is_drained,
    "drain-waits": Cluster.drain_waits,
    "kill": Cluster.rudder_is_killed,
    "no-server": Cluster.server_stops,
}


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("count", type=int)
    parser.add_argument("seed", type=int)
    parser.add_argument("--faults", default=",".join(FAULTS))
    options = parser.parse_args()
    random.seed(options.seed)
    names = options.faults.split(",")
    # Each fault comes once before any comes again.
    order = [name for _ in range(0, options.count, len(names)) for name in random.sample(names, len(names))]
    cluster = Cluster()
    cluster.await_commit()
    # A node unpacks the image at the pod's first start there, which is no part of a pause.
    until("both copies are current", cluster.is_whole)
    cluster.primary_is_drained(*cluster.nodes())
    pauses: dict[str, list[float]] = {}
    for number, name in enumerate(order[: options.count], 1):
        until("both copies are current", cluster.is_whole)
        start = time.monotonic()
        FAULTS[name](cluster, *cluster.nodes())
        until("both copies are current again", cluster.is_whole)
        cluster.await_commit()
        pause = cluster.customer.longest_pause(start)
        pauses.setdefault(name, []).append(pause)
        orders = cluster.check()
        print(f"{number} {name}: no commit for {pause:.1f} s; all {orders} orders are there; {time.monotonic() - start:.0f} s", flush=True)
    print("fault           rounds  longest pause of commits in s: median, most")
    for name, all_pauses in sorted(pauses.items()):
        print(f"{name:15} {len(all_pauses):6}  {statistics.median(all_pauses):5.1f} {max(all_pauses):5.1f}")


main()

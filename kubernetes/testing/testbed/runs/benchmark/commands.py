"""Rudder's own commands and its console, on a node with real pods. Upstream has nothing like them."""

import http.client
import os
import random
import re
import select
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import host
from host import kubectl
from meter import Meter, command, until
from pieces import own
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual

# How often each command runs.
TURNS = range(5)
# The codes of a check that has run, whatever it has found.
CHECKED = (0, 3, 4)
EXPLAINED = (0, 1)


def start() -> None:
    host.start("rudder", "commands.measure")


def measure() -> None:
    apps = 0
    for scale in SCALES:
        commands = Commands(scale)
        host.start_apps(range(apps, commands.apps))
        apps = commands.apps
        commands.meter.measure_rest(2)
        commands.checks()
        commands.history()
        commands.console()
        commands.restore()


def rudder(*words: str, codes: tuple[int, ...] = (0,)) -> str:
    return command(own("rudder"), *words, codes=codes)


class Commands:
    def __init__(self, scale: int) -> None:
        self.scale = scale
        self.usual_apps = usual(10)
        self.apps = self.usual_apps * scale
        self.random = random.Random(seed())
        self.meter = Meter(host.servers, counts_commands=True)

    def report(self, feature: str, interface: str, growth: int, milliseconds: float) -> None:
        metric = Metric(feature, interface, "CPU of it and the server, ms", f"{self.usual_apps} pods", growth)
        metric.report(self.scale, milliseconds)

    def time(self, name: str, growth: int, action: Callable[[int], object]) -> None:
        self.report(f"`{name}`", "`rudder`", growth, self.meter.median_ms(partial(action, turn) for turn in TURNS))

    def any_app(self) -> str:
        return f"app-{self.random.randrange(self.apps)}"

    def checks(self) -> None:
        pod = host.pod_of(self.random.randrange(self.apps))
        # It looks for broken workloads, as `why` does.
        self.time("status", LINEAR, lambda _: rudder("status", codes=CHECKED))
        self.time("doctor", LEVEL, lambda _: rudder("doctor", "--node-ip=10.88.0.1", codes=CHECKED))
        self.time("why", LINEAR, lambda _: rudder("why", codes=EXPLAINED))
        self.time("why deployment/NAME", LEVEL, lambda _: rudder("why", f"deployment/{self.any_app()}", codes=EXPLAINED))
        self.time("why --from --to", LEVEL, lambda _: rudder("why", "--from", pod, "--to", self.any_app(), codes=EXPLAINED))
        self.time("member list", LEVEL, lambda _: rudder("member", "list"))
        self.time("token", LEVEL, lambda _: rudder("token"))
        self.time("volume list", LEVEL, lambda _: rudder("volume", "list"))
        until("the pods have metrics", lambda: kubectl("top", "pods", codes=(0, 1)).count("app-") == self.apps, 1)
        self.report("`top pods`", "kubectl", LINEAR, Meter(host.servers).median_ms([partial(kubectl, "top", "pods")] * len(TURNS)))

    def history(self) -> None:
        names = [f"deleted-{self.scale}-{turn}" for turn in TURNS]
        for name in names:
            kubectl("create", "configmap", name, f"--from-literal=key={self.random.randbytes(20).hex()}")
        kubectl("delete", "configmap", *names)
        self.meter.settle()
        self.time("history", LEVEL, lambda _: rudder("history", f"deployment/{self.any_app()}"))
        # It searches the namespace for the objects that the deleted one owned.
        self.time("undelete", LINEAR, lambda turn: rudder("undelete", f"configmap/{names[turn]}"))
        kubectl("get", "configmap", *names)
        self.time("backup list", LEVEL, lambda _: rudder("backup", "list"))
        self.time("backup verify", LINEAR, lambda _: rudder("backup", "verify"))

    def console(self) -> None:
        with subprocess.Popen([own("rudder"), "console"], stdout=subprocess.PIPE, text=True) as console:
            try:
                assert console.stdout
                ((address, token),) = re.findall(r"http://(\S+)/#token=(\S+)", next(line for line in console.stdout if "#" in line))

                def get(path: str) -> None:
                    with closing(http.client.HTTPConnection(address)) as connection:
                        connection.request("GET", f"/api/{path}", headers={"Authorization": f"Bearer {token}"})
                        response = connection.getresponse()
                        text = response.read()
                    if response.status != 200:
                        sys.exit(f"{path}: {response.status} {text[:500]!r}")

                for feature, growth, path in (
                    ("the overview", LINEAR, "overview"),
                    ("the list of pods", LINEAR, "list?kinds=Pod"),
                    ("a search", LINEAR, f"search?text={self.any_app()}"),
                    ("a Deployment's page", LEVEL, f"object?kind=Deployment.apps&namespace=default&name={self.any_app()}"),
                ):
                    self.report(feature, "Rudder's console", growth, self.meter.median_ms([partial(get, path)] * len(TURNS)))
            finally:
                console.terminate()

    def restore(self) -> None:
        """Stops the server, restores its newest backup, and starts it again."""
        pid = int(host.RUDDER_PID.read_text())
        arguments = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        with open(os.pidfd_open(pid)) as process:
            os.kill(pid, signal.SIGTERM)
            select.select([process], [], [])
        alone = Meter(list, counts_commands=True)
        self.report("`restore`", "`rudder`", LINEAR, alone.total_ms(partial(rudder, "restore", "--yes")))
        # As a child of this process, the server would add all its CPU to the command that follows its end.
        subprocess.run(["sh", "-c", '"$@" >&2 & echo $! >"$0"', str(host.RUDDER_PID), *arguments], check=True)
        last = f"deployment/app-{self.apps - 1}"
        until("the restored cluster answers", lambda: kubectl("get", last, codes=(0, 1)), 0.5)

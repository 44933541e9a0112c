"""pintlectl on Pintle beside etcdctl on etcd, their JSON gateways, and what only Pintle has: backups, history, a console."""

import base64
import http.client
import json
import random
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pieces
from meter import Meter, command, until
from pieces import own, programs
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual

PREFIX = "/bench/load/"
# How often each command runs.
TURNS = range(7)
REQUESTS = 300


def compare() -> None:
    pieces.forward(*pieces.shell_function("isolated", *pieces.python_function("pintlectl.measure_all")))


def measure_all() -> None:
    for scale in SCALES:
        for is_peer in False, True:
            Store(scale, is_peer).measure()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Store:
    """One member of one size."""

    def __init__(self, scale: int, is_peer: bool) -> None:
        self.scale = scale
        self.is_peer = is_peer
        self.usual_keys = usual(5000)
        self.keys = self.usual_keys * scale
        self.random = random.Random(seed())
        self.work = Path(f"{'etcd' if is_peer else 'pintle'}-{scale}")
        self.backups = self.work / "backups"
        self.backups.mkdir(parents=True)
        client = programs() / "etcdctl" if is_peer else own("pintlectl")
        self.ctl = partial(command, client, "--dial-timeout=1m", "--command-timeout=1m")
        self.http = http.client.HTTPConnection("127.0.0.1", 2379)
        self.pids: list[int] = []
        self.meter = Meter(lambda: self.pids, counts_commands=True)

    def measure(self) -> None:
        program = [programs() / "etcd"] if self.is_peer else [own("pintle"), "--console", "--backup-dir", self.backups]
        with subprocess.Popen(list(map(str, [*program, "--data-dir", self.work / "data"])), stdout=sys.stderr) as server:
            try:
                self.pids.append(server.pid)
                until("the store listens", lambda: server.poll() is not None or is_listening(2379))
                self.ctl("endpoint", "health")
                pieces.run(own("pintle-bench"), "load", "--keys", self.keys, "--prefix", PREFIX, "--seed", seed())
                # A store at rest uses too little to be subtracted.
                self.meter.settle()
                self.common_commands()
                self.gateway()
                if not self.is_peer:
                    self.own_commands()
                    self.console()
                    self.mirror()
                self.with_password()
            finally:
                server.kill()

    def report(self, names: tuple[str, str, str], growth: int, value: float, has_peer: bool) -> None:
        metric = Metric(*names, f"{self.usual_keys:,} keys of 1 KiB", growth, "etcd" if has_peer else None)
        metric.report(self.scale, value, self.is_peer)

    def time(self, name: str, growth: int, action: Callable[[int], object], has_peer: bool = True) -> None:
        milliseconds = self.meter.median_ms(partial(action, turn) for turn in TURNS[: 3 if growth == LINEAR else None])
        self.report((f"`{name}`", "`pintlectl`", "CPU of it and the server, ms"), growth, milliseconds, has_peer)

    def key(self) -> str:
        return f"{PREFIX}{self.random.randrange(self.keys):012}"

    def value(self) -> str:
        return self.random.randbytes(512).hex()

    def common_commands(self) -> None:
        ctl = self.ctl
        snapshot = self.work / "snapshot"
        self.time("get", LEVEL, lambda _: ctl("get", self.key()))
        self.time("get --prefix", LINEAR, lambda _: ctl("get", "--prefix", PREFIX))
        self.time("get --prefix -w json", LINEAR, lambda _: ctl("get", "--prefix", PREFIX, "-w", "json"))
        self.time("put", LEVEL, lambda turn: ctl("put", f"/new/{turn}", self.value()))
        self.time("del", LEVEL, lambda turn: ctl("del", f"/new/{turn}"))
        self.time("txn", LEVEL, lambda _: ctl("txn", stdin=f'mod("{self.key()}") > "0"\n\nput {self.key()} {self.value()}\n\n\n'))
        self.time("lock", LEVEL, lambda _: ctl("lock", "/lock", "true"))
        self.time("member list", LEVEL, lambda _: ctl("member", "list"))
        self.time("endpoint status", LEVEL, lambda _: ctl("endpoint", "status"))
        self.time("endpoint hashkv", LINEAR, lambda _: ctl("endpoint", "hashkv"))
        self.time("snapshot save", LINEAR, lambda _: ctl("snapshot", "save", snapshot))
        self.time("snapshot restore", LINEAR, lambda turn: ctl("snapshot", "restore", snapshot, "--data-dir", f"{snapshot}-{turn}"))

    def own_commands(self) -> None:
        ctl = self.ctl
        time = partial(self.time, has_peer=False)
        revision = json.loads(ctl("put", "/first", "1", "-w", "json"))["header"]["revision"]
        time("undelete", LEVEL, lambda turn: ctl("undelete", f"/new/{turn}"))
        time("history", LEVEL, lambda _: ctl("history", self.key()))
        time("diff", LEVEL, lambda _: ctl("diff", revision))
        time("top --once", LINEAR, lambda _: ctl("top", "--once", "--interval=100ms"))
        time("backup verify", LINEAR, lambda _: ctl("backup", "verify", self.backups))
        time("backup restore", LINEAR, lambda turn: ctl("backup", "restore", self.backups, "--data-dir", self.work / f"restored-{turn}"))

    def mirror(self) -> None:
        """The figure leaves out the CPU of the destination, for which these are ordinary writes."""
        url = "http://127.0.0.1:12379"
        flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", "--listen-peer-urls=http://127.0.0.1:12380"]
        with subprocess.Popen([own("pintle"), f"--data-dir={self.work / 'mirror'}", *flags], stdout=sys.stderr) as destination:
            try:
                until("the destination listens", lambda: destination.poll() is not None or is_listening(12379))
                copy = partial(self.ctl, "mirror", "--from=http://127.0.0.1:2379", f"--to={url}", "--cut-over")
                self.report(("`mirror --cut-over`", "`pintlectl`", "CPU of it and the server, ms"), LINEAR, self.meter.total_ms(copy), False)
            finally:
                destination.kill()

    def with_password(self) -> None:
        password = self.value()[:20]
        self.ctl("user", "add", f"root:{password}")
        self.ctl("auth", "enable")
        self.time("get --user", LEVEL, lambda _: self.ctl("get", self.key(), "--user", f"root:{password}"))

    def call(self, path: str, body: object = None) -> None:
        self.http.request("POST" if body else "GET", path, json.dumps(body) if body else None)
        response = self.http.getresponse()
        text = response.read()
        if response.status != 200:
            sys.exit(f"{path}: {response.status} {text[:500]!r}")

    def each_ms(self, count: int, request: Callable[[], None]) -> float:
        def requests() -> None:
            for _ in range(count):
                request()

        # The server would close the connection if it stayed idle. It opens again at the next request.
        with closing(self.http):
            return self.meter.total_ms(requests) / count

    def gateway(self) -> None:
        everything = {"key": encode(PREFIX), "range_end": encode(f"{PREFIX}~")}
        for feature, growth, request in (
            ("a get", LEVEL, lambda: self.call("/v3/kv/range", {"key": encode(self.key())})),
            ("a put", LEVEL, lambda: self.call("/v3/kv/put", {"key": encode(self.key()), "value": encode(self.value())})),
            ("a range of all keys", LINEAR, lambda: self.call("/v3/kv/range", everything)),
        ):
            milliseconds = self.each_ms(REQUESTS if growth == LEVEL else 3, request)
            self.report((feature, "the JSON gateway", "server CPU, ms"), growth, milliseconds, True)

    def console(self) -> None:
        for page, growth, path in ("Cluster", LEVEL, "overview"), ("Sizes", LINEAR, "prefixes"):
            milliseconds = self.each_ms(20, partial(self.call, f"/console/api/{path}"))
            self.report((f"the page {page}", "Pintle's console", "server CPU, ms"), growth, milliseconds, False)

"""The requests of script/long-run machine-loss. Each is made once, on a new connection, by a thread of its own.

A thread has a network namespace, and passes it on to those that it starts. So one process can be all the clients.
"""
import ctypes
import http.client
import os
import secrets
import select
import socket
import struct
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)
TIMEOUT = 30.0
STALL = 1.0
SITE = "web.example.com"
HEADLESS_NAME = "replicas.default.svc.cluster.local"


class Failure(Exception):
    """The run cannot go on."""


def enter_network(process: Path) -> None:
    """Moves this thread into the network of a process, which is given as its directory in a /proc."""
    with open(process / "ns/net") as namespace:
        if LIBC.setns(namespace.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def in_network(process: Path, action: Callable[[], T]) -> T:
    def enter_and_act() -> T:
        enter_network(process)
        return action()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter_and_act).result()


def get(address: tuple[str, int], path: str, timeout: float) -> list[str]:
    """Returns the name of the pod that has answered."""
    connection = http.client.HTTPConnection(*address, timeout=timeout)
    try:
        connection.request("GET", path, headers={"Host": SITE})
        response = connection.getresponse()
        body = response.read()
    finally:
        connection.close()
    if response.status != 200 or not body.startswith(b"web-"):
        raise http.client.HTTPException(f"{response.status} {body[:100]!r}")
    return [body.decode()]


def look_up(server: tuple[str, int]) -> list[str]:
    """Returns the addresses of the headless Service."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in [*HEADLESS_NAME.split("."), ""])
    query = secrets.token_bytes(2) + struct.pack("!5H", 0x100, 1, 0, 0, 0) + name + struct.pack("!2H", 1, 1)
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.connect(server)
        udp.settimeout(STALL)
        # Like any resolver, it sends an unanswered datagram again. The lookup then counts as stalled.
        for _ in range(int(TIMEOUT / STALL)):
            udp.send(query)
            try:
                answer = udp.recv(512)
                break
            except TimeoutError:
                continue
        else:
            raise TimeoutError("no answer")
    flags, _, count = struct.unpack_from("!3H", answer, 2)
    if flags & 15 or not count:
        raise OSError(f"response code {flags & 15} with {count} records")
    addresses, at = [], len(query)
    for _ in range(count):
        while 0 < answer[at] < 0xC0:
            at += answer[at] + 1
        # The name ends with a pointer or an empty label. Type, class, TTL and length follow.
        at += (2 if answer[at] else 1) + 10
        addresses.append(socket.inet_ntoa(answer[at:at + 4]))
        at += 4
    return addresses


@dataclass(frozen=True)
class Entry:
    """A way to the site. `node` is where its requests enter the cluster, unless that can change."""

    kind: str
    node: int | None
    client: Path
    address: tuple[str, int]

    def __str__(self) -> str:
        return f"{self.kind} at h{self.node}" if self.node else self.kind

    def ask(self) -> list[str]:
        return look_up(self.address) if self.kind == "DNS" else get(self.address, "/", TIMEOUT)

    def is_open(self) -> bool:
        try:
            in_network(self.client, lambda: socket.create_connection(self.address, STALL)).close()
        except OSError:
            return False
        return True


class Request:
    """Starts at once, in the network of the calling thread."""

    def __init__(self, entry: Entry, action: Callable[[], list[str]]) -> None:
        self.entry = entry
        self.began = time.monotonic()
        self.ended: float | None = None
        self.answer: list[str] = []
        self.error = ""
        threading.Thread(target=self._make, args=[action], daemon=True).start()

    def _make(self, action: Callable[[], list[str]]) -> None:
        try:
            self.answer = action()
        except (OSError, http.client.HTTPException, struct.error, IndexError) as error:
            self.error = repr(error)
        self.ended = time.monotonic()

    def seconds(self) -> float:
        return (self.ended or time.monotonic()) - self.began

    def is_bad(self) -> bool:
        return bool(self.error) or self.seconds() > STALL


class Load:
    """Starts requests at a steady rate, whether or not the earlier ones have ended."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.streams: dict[Entry, tuple[threading.Event, threading.Thread]] = {}

    def start(self, entry: Entry, per_second: float) -> None:
        stopped = threading.Event()

        def repeat() -> None:
            while not stopped.wait(1 / per_second):
                self.requests.append(Request(entry, entry.ask))

        thread = threading.Thread(target=repeat, daemon=True)
        in_network(entry.client, thread.start)
        self.streams[entry] = stopped, thread

    def stop(self, node: int) -> None:
        for entry in [entry for entry in self.streams if entry.node == node]:
            stopped, thread = self.streams.pop(entry)
            stopped.set()
            thread.join()

    def take(self) -> list[Request]:
        """Removes and returns the requests that have begun since the last call."""
        taken = self.requests[:]
        del self.requests[:len(taken)]
        return taken


class LongRequests:
    """Requests that the pods have accepted, and answer only on `release`. Nothing is sent on their connections meanwhile.

    A pod's nginx passes them to a port on its loopback address, and answers by itself once that closes. So a request
    that a proxy repeats at another pod ends at once, and its time is the time for which it hung.
    """

    def __init__(self, pods: dict[int, Path]) -> None:
        self.listeners = {in_network(pod, lambda: socket.create_server(("127.0.0.1", 81))): node for node, pod in pods.items()}
        self.held: list[tuple[int, Request, socket.socket]] = []

    def send(self, entry: Entry, nodes: set[int]) -> None:
        """Adds requests until the pod on each of these nodes has one, since the entry chooses the pod."""
        missing, deadline = set(nodes), time.monotonic() + TIMEOUT
        while missing:
            request = in_network(entry.client, lambda: Request(entry, lambda: get(entry.address, "/long", 3600)))
            ready = select.select(list(self.listeners), [], [], TIMEOUT)[0]
            if not ready or time.monotonic() > deadline:
                raise Failure(f"no long request through the {entry} has reached the pods on {missing} {request.error}")
            node = self.listeners[ready[0]]
            self.held.append((node, request, ready[0].accept()[0]))
            missing.discard(node)
            time.sleep(0.03)

    def release(self) -> None:
        for listener in self.listeners:
            listener.close()
        for _, _, connection in self.held:
            connection.close()

"""A client of the database that commits without pause, and remembers what was acknowledged."""

import itertools
import socket
import struct
import threading
import time
import uuid

ADDRESS = ("10.90.0.54", 5432)


class Session:
    """As much of PostgreSQL's protocol as a simple query needs."""

    def __init__(self, seconds: float) -> None:
        self.socket = socket.create_connection(ADDRESS, timeout=1)
        self.socket.settimeout(seconds)
        self.input = self.socket.makefile("rb")
        start = struct.pack("!I", 3 << 16) + b"user\0postgres\0\0"
        self.socket.sendall(struct.pack("!I", len(start) + 4) + start)
        self.results()

    def results(self) -> list[str]:
        """The first column of each row, once the server is ready again."""
        rows = []
        while True:
            head = self.input.read(5)
            if len(head) < 5:
                raise OSError("the connection was closed")
            body = self.input.read(struct.unpack("!I", head[1:])[0] - 4)
            if head[:1] == b"E":
                raise OSError(body.decode(errors="replace"))
            if head[:1] == b"D":
                rows.append(body[6:].decode())
            if head[:1] == b"Z":
                return rows

    def query(self, text: str) -> list[str]:
        self.socket.sendall(b"Q" + struct.pack("!I", len(text) + 5) + text.encode() + b"\0")
        return self.results()


class Customer:
    def __init__(self) -> None:
        self.acknowledged: list[tuple[float, str]] = []
        threading.Thread(target=self.order, daemon=True).start()

    def order(self) -> None:
        while True:
            try:
                session = Session(seconds=5)
                while True:
                    name = str(uuid.uuid4())
                    session.query(f"insert into orders values ('{name}')")
                    self.acknowledged.append((time.monotonic(), name))
                    time.sleep(0.1)
            except OSError:
                time.sleep(0.2)

    def has_committed(self, since: float) -> bool:
        return bool(self.acknowledged) and self.acknowledged[-1][0] > since

    def longest_pause(self, since: float) -> float:
        times = [since, *(at for at, _ in self.acknowledged if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

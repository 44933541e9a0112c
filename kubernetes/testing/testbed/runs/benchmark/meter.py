"""Measures the CPU that servers and commands use for an action."""

import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import suppress

from processes import cpu_seconds

Action = Callable[[], object]
# Servers that use more than this share of a core still have a backlog.
BUSY_SHARE = 0.5


def command(*words: object, stdin: str = "", codes: tuple[int, ...] = (0,)) -> str:
    """Returns the output. Exit codes other than `codes` fail the part."""
    ended = subprocess.run(list(map(str, words)), input=stdin, capture_output=True, text=True, errors="replace", check=False)
    if ended.returncode not in codes:
        sys.exit(f"{ended.args} has ended with {ended.returncode}:\n{ended.stdout[-2000:]}{ended.stderr[-2000:]}")
    return ended.stdout


def until(what: str, is_done: Callable[[], object], pause: float = 0.1) -> None:
    """Polls, because other processes do not announce their state."""
    end = time.monotonic() + 300
    while not is_done():
        if time.monotonic() > end:
            sys.exit(f"not in time: {what}")
        time.sleep(pause)


class Meter:
    """The CPU of the servers, less what `measure_rest` has found. With `counts_commands`, also that of the commands that end."""

    def __init__(self, servers: Callable[[], Iterable[int]], counts_commands: bool = False) -> None:
        self.servers = servers
        self.counts_commands = counts_commands
        # The share of a core at rest.
        self.rest = 0.0

    def seconds(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        total = (commands.ru_utime + commands.ru_stime) * self.counts_commands
        for pid in self.servers():
            # A server's short-lived child may have ended since it was listed. Its time is then among the server's.
            with suppress(OSError):
                total += cpu_seconds(pid)
        return total

    def spent(self, action: Action) -> tuple[float, float]:
        """The CPU and the time, in seconds."""
        before = self.seconds()
        began = time.monotonic()
        action()
        return self.seconds() - before, time.monotonic() - began

    def share(self, seconds: float) -> float:
        # What the servers do meanwhile is what is measured.
        cpu, elapsed = self.spent(lambda: time.sleep(seconds))
        return cpu / elapsed

    def settle(self) -> None:
        """Waits until the servers' use has stopped falling. They do not announce the end of their work."""
        shares = [self.share(1)]

        def has_settled() -> bool:
            shares.append(self.share(1))
            return 0.7 * shares[-2] <= shares[-1] < BUSY_SHARE

        until("the servers come to rest", has_settled, 0)

    def measure_rest(self, seconds: float) -> None:
        self.settle()
        self.rest = self.share(seconds)

    def total_ms(self, action: Action) -> float:
        """For an action that lasts seconds."""
        cpu, elapsed = self.spent(action)
        return max(0, cpu - self.rest * elapsed) * 1000

    def median_ms(self, actions: Iterable[Action]) -> float:
        """For short actions. A mean would mostly show which of them met the servers' periodic work."""
        costs, times = zip(*map(self.spent, actions), strict=True)
        # That work comes in bursts, so its median is comparable only in windows of the same length.
        window = statistics.median(times)
        rest = statistics.median(self.share(window) * window for _ in times) if self.rest else 0
        return max(0, statistics.median(costs) - rest) * 1000

"""Runs a part, and keeps its results: NAME.samples, which grows while it runs, NAME.log, and at its end NAME.outcome."""

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import samples
import table

PASSED = "passed"
TIMEOUT_SECONDS = 1200


@dataclass
class Results:
    directory: Path

    def path(self, part: str, kind: str) -> Path:
        return self.directory / f"{part}.{kind}"

    def begin(self, part: str) -> None:
        """Discards the earlier results, which may be those of another build."""
        self.directory.mkdir(parents=True, exist_ok=True)
        self.path(part, "outcome").unlink(missing_ok=True)
        self.path(part, "samples").write_text("")

    def end(self, part: str, outcome: str) -> None:
        self.path(part, "outcome").write_text(outcome)

    def measure(self, part: str, command: list[str], environment: Mapping[str, str]) -> str:
        """Returns the outcome. The command runs in a temporary directory on a disk."""
        with (
            tempfile.TemporaryDirectory(dir="/var/tmp", prefix="benchmark.") as work,
            self.path(part, "samples").open("w") as output,
            self.path(part, "log").open("w") as log,
            subprocess.Popen(
                command, cwd=work, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=log, process_group=0
            ) as process,
        ):
            try:
                code = process.wait(TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                return f"not finished after {TIMEOUT_SECONDS} s: see {part}.log"
            finally:
                # Its servers and hosts end on this signal too, and the part waits for that.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGTERM)
                process.wait()
        return f"failed: see {part}.log" if code else PASSED

    def read(self, part: str) -> tuple[list[table.Row], str]:
        """The rows so far, and the outcome."""
        if not self.path(part, "samples").exists():
            return [], "not run"
        # A last line without its end was cut off.
        lines = self.path(part, "samples").read_text().split("\n")[:-1]
        try:
            rows = table.rows_of(map(samples.parse, lines))
        except (ValueError, TypeError, KeyError):
            return [], f"{part}.samples is unreadable"
        path = self.path(part, "outcome")
        outcome = (path.read_text() if path.exists() else "") or "interrupted"
        if outcome == PASSED and not (rows and all(row.is_complete() for row in rows)):
            return rows, "lacks figures"
        return rows, outcome

    def report(self, parts: list[str]) -> tuple[str, bool]:
        """The tables, and whether all parts have passed."""
        rows = []
        problems = {}
        for part in parts:
            own_rows, outcome = self.read(part)
            rows += own_rows
            if outcome != PASSED:
                problems[part] = outcome
        return table.render(rows, problems), not problems

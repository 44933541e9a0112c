"""Runs the other benchmarks, and reads their figures."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import samples

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[4]


def variable(program: str) -> str:
    return program.upper().replace("-", "_")


def own(program: str) -> str:
    return os.environ[variable(program)]


def programs() -> Path:
    return Path(os.environ["PROGRAMS"])


def shell_function(*call: object) -> list[str]:
    """The command that calls a function of programs.sh."""
    return ["bash", "-c", '. "$0"; "$@"', str(HERE.parents[1] / "machines/programs.sh"), *map(str, call)]


def python_function(function: str, *arguments: str) -> list[str]:
    """The command that calls MODULE.FUNCTION. SIGTERM unwinds it, so that it waits for its children."""
    code = f"""
import signal, sys
sys.path.insert(0, {str(HERE)!r})
signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
import {function.partition(".")[0]}
{function}(*sys.argv[1:])"""
    return [sys.executable, "-B", "-c", code, *arguments]


def forward(*command: object) -> None:
    """Runs a command that prints samples."""
    with subprocess.Popen(list(map(str, command))) as process:
        if process.wait():
            sys.exit(f"{command[0]} has failed")


def run(*command: object) -> str:
    """Returns the output, which also goes to the log. Unlike `subprocess.run`, it never kills a command that cleans up."""
    words = list(map(str, command))
    print(f"$ {shlex.join(words)}", file=sys.stderr)
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as process:
        output = process.communicate()[0]
    print(output, file=sys.stderr)
    if process.returncode:
        sys.exit(f"{words[0]} has failed")
    return output


def long_run(name: str, *arguments: object) -> str:
    return run(HERE.parent / name / "run", *arguments)


def pintle_bench(*arguments: object) -> str:
    return run(*shell_function("isolated", own("pintle-bench"), *arguments, "--seed", samples.seed()))


def columns(markdown: str, name: str) -> tuple[float, float]:
    """The first two figures of the row with this name. A cell may go on with the figure's spread."""
    rows = [[cell.strip() for cell in line.split("|")[1:]] for line in markdown.splitlines()]
    found = [row for row in rows if row[:1] == [name]]
    if len(found) != 1:
        sys.exit(f"{len(found)} rows are named {name!r}")
    first, second = (float(cell.partition(" ")[0]) for cell in found[0][1:3])
    return first, second


def json_line(output: str, label: str) -> dict[str, float]:
    """The figures that follow the label."""
    found = [line.removeprefix(label) for line in output.splitlines() if line.startswith(f"{label} {{")]
    if len(found) != 1:
        sys.exit(f"{len(found)} lines begin with {label!r}")
    figures: dict[str, float] = json.loads(found[0])
    return figures

"""What an adapter needs in order to answer like a test program of Go."""
import os
import re
import sys
from collections.abc import Callable
from pathlib import Path
from xml.etree import ElementTree


def selected_test() -> str | None:
    """The top-level test to run, or None if the tests are to be listed."""
    return next((argument.removeprefix("-test.run=").strip("^$") for argument in sys.argv if argument.startswith("-test.run=")), None)


def excluded_subtests(test: str) -> list[str]:
    """The subtests that the suite's list excludes. A name may end with a *."""
    prefix = f"{Path(sys.argv[1]).stem}/{test}/"
    return [name.removeprefix(prefix) for name in os.environ["EXCLUDED"].splitlines() if name.startswith(prefix)]


def print_result(name: str, result: str) -> None:
    print(f"--- {result}: {name} (0s)", flush=True)


def print_subtests(test: str, junit_report: Path, name_of: Callable[[ElementTree.Element], str | None]) -> None:
    for case in ElementTree.parse(junit_report).iter("testcase"):
        if name := name_of(case):
            tags = {child.tag for child in case}
            result = "FAIL" if tags & {"failure", "error"} else "SKIP" if "skipped" in tags else "PASS"
            print_result(test + "/" + re.sub(r"\s", "_", name), result)

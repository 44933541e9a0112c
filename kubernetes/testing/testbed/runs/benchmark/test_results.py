"""That no part vanishes from the table, however it ends."""

import os
import sys
import tempfile
import unittest
from pathlib import Path

import main
from results import Results

OURS = "samples.Metric('get', 'gRPC', 'ms', '5 keys', None, 'etcd').report(1, 3)"
BOTH = "samples.Metric('get', 'gRPC', 'ms', '5 keys', None, 'etcd').report_both(1, 3, 6)"


class Parts(unittest.TestCase):
    def setUp(self) -> None:
        self.results = Results(Path(self.enterContext(tempfile.TemporaryDirectory())))

    def measure(self, part: str, code: str) -> None:
        environment = os.environ | {"PYTHONPATH": str(Path(__file__).resolve().parent)}
        self.results.begin(part)
        self.results.end(part, self.results.measure(part, [sys.executable, "-B", "-c", f"import samples; {code}"], environment))

    def assert_report(self, parts: list[str], has_passed: bool, *texts: str) -> None:
        report = self.results.report(parts)
        self.assertEqual(report[1], has_passed, report[0])
        for text in texts:
            self.assertIn(text, report[0])

    def test_a_part_that_was_never_run_fails_the_table(self) -> None:
        self.measure("a", BOTH)
        self.assert_report(["a"], True, "| 3.00 | etcd: 6.00 | 0.50 |")
        self.assert_report(["a", "b"], False, "| 0.50 |", "`b`** | **not run**")

    def test_a_failed_part_keeps_its_rows_and_its_log(self) -> None:
        self.measure("a", f"{BOTH}; raise SystemExit('the cause')")
        self.assert_report(["a"], False, "| 0.50 |", "failed: see a.log")
        self.assertEqual(self.results.path("a", "log").read_text(), "the cause\n")

    def test_a_part_without_the_peers_figure_or_without_any_has_not_passed(self) -> None:
        for code in OURS, "pass":
            self.measure("a", code)
            self.assert_report(["a"], False, "lacks figures")

    def test_a_repeated_part_replaces_only_its_own_rows(self) -> None:
        self.measure("a", BOTH)
        self.measure("b", BOTH.replace("get", "put"))
        self.measure("a", BOTH.replace("3, 6", "3, 4"))
        self.assert_report(["a", "b"], True, "etcd: 4.00", "| put |")
        self.assertEqual(self.results.report(["a", "b"])[0].count("| get |"), 1)

    def test_an_interrupted_part_does_not_show_its_earlier_outcome(self) -> None:
        self.measure("a", BOTH)
        written = self.results.path("a", "samples").read_text()
        self.results.begin("a")
        self.results.path("a", "samples").write_text(written[:-5])
        self.assert_report(["a"], False, "**interrupted**", "etcd: **missing**")

    def test_stray_output_is_not_skipped(self) -> None:
        self.measure("a", f"print('ready'); {BOTH}")
        self.assert_report(["a"], False, "a.samples is unreadable")

    def test_a_missing_peer_is_named(self) -> None:
        outcome = main.measure(self.results, "store", self.results.directory, "1")
        self.assertEqual(outcome, "not run, for lack of PROGRAMS/etcd")

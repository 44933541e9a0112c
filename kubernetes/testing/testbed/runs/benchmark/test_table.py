"""The table's ratios, growth and order."""

import random
import unittest

from samples import LEVEL, LINEAR, SCALES, Metric, Sample
from table import WHOLE_NODE, Row, render, rows_of


def row(feature: str, job: int | None, ours: list[float], peers: list[float] | None = None) -> Row:
    metric = Metric(feature, "gRPC", "CPU, ms", "5 keys", job, None if peers is None else "etcd")
    return Row(metric, dict(zip(SCALES, ours, strict=False)), dict(zip(SCALES, peers or [], strict=False)))


def features(text: str) -> list[str]:
    return [line.split("|")[1].strip() for line in text.splitlines()[2:]]


class Cells(unittest.TestCase):
    def test_a_row_has_both_sides_both_ratios_and_the_growth(self) -> None:
        cells = row("get", LINEAR, [2, 1234.5], [8, 1000]).cells()
        self.assertEqual(cells[4:], ["2.00; 1,234", "etcd: 8.00; 1,000", "0.25", "**1.23**", "**617**", "10"])

    def test_a_feature_without_a_peer_has_no_ratio(self) -> None:
        self.assertEqual(row("why", LEVEL, [0.05, 0.055]).cells()[4:], ["0.0500; 0.0550", "", "", "", "1.10", "1"])

    def test_a_feature_with_one_size_has_no_growth(self) -> None:
        self.assertEqual(row("proxy", None, [3], [100]).cells()[4:], ["3.00", "etcd: 100", "0.03", "", "", ""])

    def test_a_missing_figure_is_named(self) -> None:
        self.assertEqual(row("get", LEVEL, [1, 1], [2]).cells()[5:8], ["etcd: 2.00; **missing**", "0.50", ""])

    def test_a_cost_that_was_too_small_to_measure_gives_no_good_ratio(self) -> None:
        self.assertEqual(row("get", LEVEL, [0, 1], [5, 0]).cells()[6:9], ["", "**∞**", "**∞**"])


class Tables(unittest.TestCase):
    def test_the_worst_row_is_first_whatever_the_order_of_measurement(self) -> None:
        worst_first = [
            row("incomplete", LEVEL, [1], [100]),
            row("grows three times as fast as its job", LINEAR, [1, 30]),
            row("slower at the usual size", LINEAR, [2, 2], [1, 20]),
            row("cheap, but not level", LEVEL, [1, 1.8], [100, 100]),
            row("slower at ten times that", LINEAR, [1, 6], [2, 4]),
            row("one size", None, [9], [10]),
            row("level within the scatter", LEVEL, [1, 1.15], [10, 10]),
            row("no peer, and linear", LINEAR, [1, 10]),
            row("no peer, and level", LINEAR, [1, 1]),
        ]
        for seed in range(20):
            shuffled = random.Random(seed).sample(worst_first, len(worst_first))
            self.assertEqual(features(render(shuffled, {})), [each.metric.feature for each in worst_first])

    def test_samples_of_one_metric_make_one_row(self) -> None:
        expected = row("get", LEVEL, [1, 2], [3, 4])
        places = [(1, False), (10, False), (1, True), (10, True)]
        self.assertEqual(rows_of(Sample(expected.metric, *place, value) for value, place in enumerate(places, 1)), [expected])

    def test_a_part_with_a_problem_comes_before_all_rows(self) -> None:
        lines = render([row("get", LEVEL, [9, 9], [1, 1])], {"dns": "not run"}).splitlines()
        self.assertTrue(lines[2].startswith("| **the part `dns`** | **not run** |"))
        self.assertEqual({line.count("|") for line in lines}, {11})

    def test_the_memory_of_a_node_has_its_own_table(self) -> None:
        memory = Row(Metric(WHOLE_NODE, "containerd", "MiB", "20 pods", None, "upstream"), {1: 30}, {1: 60})
        first, second = render([memory, row("get", LEVEL, [1, 1])], {}).split("\n\n")
        self.assertEqual(features(first), ["get"])
        self.assertEqual(second.splitlines()[2], "| containerd | 30.0 | 60.0 | 0.50 |")

"""Turns samples into the table, worst row first, and into the table of a node's memory."""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field

from samples import SCALES, Metric, Sample

# Repeated runs differ by this much, so less growth than this beyond the job's is not marked.
GROWTH_TOLERANCE = 1.2
# The samples of this feature make the second table.
WHOLE_NODE = "a whole node"
HEADER = """\
| feature | interface | measure | usual size | ours, at 1× and 10× | the peer's | ratio | at 10× | growth | its job's |
|---|---|---|---|---:|---:|---:|---:|---:|---:|"""


def quotient(dividend: float, divisor: float) -> float | None:
    """A cost of 0 was lost in the scatter of the CPU at rest, and must not look like a good result."""
    if dividend == 0:
        return None
    return dividend / divisor if divisor else math.inf


def number(value: float) -> str:
    """Three significant digits, and no exponent."""
    if value == 0 or math.isinf(value):
        return "∞" if value else "0"
    return f"{value:,.{max(0, 2 - math.floor(math.log10(value)))}f}"


def marked(value: float | None, limit: float) -> str:
    if value is None:
        return ""
    text = f"{value:.2g}" if value < 0.1 else f"{value:.2f}" if value < 10 else number(value)
    return f"**{text}**" if value > limit else text


@dataclass
class Row:
    metric: Metric
    # The values by scale.
    ours: dict[int, float] = field(default_factory=dict)
    peers: dict[int, float] = field(default_factory=dict)

    def scales(self) -> tuple[int, ...]:
        return SCALES if self.metric.job_growth else SCALES[:1]

    def is_complete(self) -> bool:
        sides = [self.ours, self.peers] if self.metric.peer else [self.ours]
        return all(scale in side for side in sides for scale in self.scales())

    def ratio(self, scale: int) -> float | None:
        if scale not in self.ours or scale not in self.peers:
            return None
        return quotient(self.ours[scale], self.peers[scale])

    def growth(self) -> float | None:
        small, large = SCALES
        if small not in self.ours or large not in self.ours:
            return None
        return quotient(self.ours[large], self.ours[small])

    def badness(self) -> tuple[bool, float, float]:
        """Growth competes with the ratios only where it is marked. Otherwise its scatter around 1 would set the order."""
        excess = (self.growth() or 0) / (self.metric.job_growth or 1)
        ratios = [self.ratio(scale) or 0 for scale in SCALES]
        return not self.is_complete(), max(*ratios, excess if excess > GROWTH_TOLERANCE else 0), excess

    def values(self, side: dict[int, float]) -> str:
        return "; ".join(number(side[scale]) if scale in side else "**missing**" for scale in self.scales())

    def cells(self) -> list[str]:
        metric = self.metric
        peers = f"{metric.peer}: {self.values(self.peers)}" if metric.peer else ""
        ratios = [marked(self.ratio(scale), 1) for scale in SCALES]
        growth = marked(self.growth(), (metric.job_growth or 1) * GROWTH_TOLERANCE)
        names = [metric.feature, metric.interface, metric.measure, metric.usual_size]
        return [*names, self.values(self.ours), peers, *ratios, growth, str(metric.job_growth or "")]


def rows_of(samples: Iterable[Sample]) -> list[Row]:
    rows: dict[Metric, Row] = {}
    for sample in samples:
        row = rows.setdefault(sample.metric, Row(sample.metric))
        (row.peers if sample.is_peer else row.ours)[sample.scale] = sample.value
    return list(rows.values())


def line(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def render(rows: list[Row], problems: dict[str, str]) -> str:
    """`problems` says, for each part that has not passed, why. Those parts come first."""
    lines = [HEADER]
    lines += [line([f"**the part `{part}`**", f"**{problem}**", *[""] * 8]) for part, problem in problems.items()]
    features = [row for row in rows if row.metric.feature != WHOLE_NODE]
    lines += [line(row.cells()) for row in sorted(features, key=Row.badness, reverse=True)]
    if node := [row for row in rows if row.metric.feature == WHOLE_NODE]:
        title = f"{WHOLE_NODE} with {node[0].metric.usual_size}: {node[0].metric.measure}"
        lines += ["", line([title, "Rudder", "upstream", "ratio"]), "|---|---:|---:|---:|"]
        for row in node:
            lines.append(line([row.metric.interface, row.values(row.ours), row.values(row.peers), marked(row.ratio(1), 1)]))
    return "\n".join(lines)

"""What a part measures. It prints each sample as a line of JSON, and a row of the table is made of up to four."""

import json
import os
from dataclasses import asdict, dataclass

# The sizes, as multiples of the usual one.
SCALES = (1, 10)
# By how much a job grows from the usual size to ten times that.
LEVEL = 1
LINEAR = 10


@dataclass(frozen=True)
class Metric:
    """A cost, so less is always better."""

    feature: str
    interface: str
    # With its unit.
    measure: str
    usual_size: str
    # None if there is only the usual size.
    job_growth: int | None
    peer: str | None = None

    def report(self, scale: int, value: float, is_peer: bool = False) -> None:
        print(json.dumps(asdict(Sample(self, scale, is_peer, value))), flush=True)

    def report_both(self, scale: int, ours: float, peers: float) -> None:
        self.report(scale, ours)
        self.report(scale, peers, is_peer=True)


@dataclass(frozen=True)
class Sample:
    metric: Metric
    scale: int
    is_peer: bool
    value: float


def parse(line: str) -> Sample:
    fields = json.loads(line)
    return Sample(**fields | {"metric": Metric(**fields["metric"])})


def seed() -> str:
    return os.environ["BENCHMARK_SEED"]


def factor() -> float:
    return float(os.environ.get("BENCHMARK_FACTOR", "1"))


def usual(size: int) -> int:
    return max(1, round(size * factor()))

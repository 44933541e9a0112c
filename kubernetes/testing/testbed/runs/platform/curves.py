"""Draws the samples of a soak, and fails if a curve still rises: curves.py CHART SAMPLES…

A curve rises if its median in the last sixth is above its upper quartile in the two sixths before, by 5 % and one unit.
The unit allows for the pods' small logs, which grow throughout.
"""
import json
import statistics
import sys
from pathlib import Path

from matplotlib import pyplot

# These two grow by design for longer than a soak, and then shrink. Their medians must stay below a limit instead: for the
# store, 4 segments of the log and 16 tables that are not merged yet; for the backups, backup-max-size in machines.sh.
LIMITS = {"store, MiB": 4 * 64 + 16 * 16, "backups, MiB": 112}
# These follow the pods, which move among the nodes. So their sum over the nodes is judged, without the 5 %.
OF_PODS = {"cgroups", "mounts", "pod directories", "container snapshots"}

hosts: dict[str, list[dict[str, float]]] = {
    Path(file).name.split("-")[0]: [json.loads(line) for line in Path(file).read_text().splitlines()] for file in sys.argv[2:]
}
first = next(iter(hosts.values()))[0]
names = [name for name in first if name != "time"]
pyplot.rcParams["svg.fonttype"] = "none"
figure, charts = pyplot.subplots(4, 3, figsize=(11, 9), sharex=True, layout="constrained")
rising: list[str] = []
for name, chart in zip(names, charts.flat, strict=True):
    curves = {host: [sample.get(name, 0) for sample in samples] for host, samples in hosts.items()}
    for host, samples in hosts.items():
        chart.plot([(sample["time"] - first["time"]) / 60 for sample in samples], curves[host], label=host, linewidth=1)
    if name in OF_PODS:
        curves = {"all nodes": [sum(moment) for moment in zip(*curves.values(), strict=False)]}
    for host, values in curves.items():
        sixth = max(len(values) // 6, 1)
        before, last = statistics.quantiles(values[-3 * sixth : -sixth])[2], statistics.median(values[-sixth:])
        print(f"{host}, {name}: {before:.1f}, then {last:.1f}")
        if last > LIMITS.get(name, before * (1 if name in OF_PODS else 1.05) + 1):
            rising.append(f"{host}, {name}")
    chart.set_title(name)
    chart.set_ylim(bottom=0)
charts.flat[0].legend()
figure.supxlabel("minutes")
figure.savefig(sys.argv[1])
if rising:
    sys.exit("still rising: " + "; ".join(rising))

"""Draws docs/benchmarks.svg from the ratios in the tables of docs/benchmarks.md: python3 benches/chart.py"""
import sys
from pathlib import Path

from matplotlib import pyplot

PAGE = Path(__file__).resolve().parent.parent / "docs/benchmarks.md"
# For each panel, a bar's label and the text that names its row on the page.
PANELS: dict[str, dict[str, str]] = {
    "Rate: higher is better": {
        "Rudder: pod starts, 100 simulated nodes": "100 nodes, 3,000 pods: created, bound and running",
        "Rudder: API creates": "API server on etcd: creates",
        "Rudder: Ingress with TLS, beside nginx": "HTTP/1.1 with TLS",
        "Pintle: gets, 1,000 clients": "linearizable get, 1,000 clients",
        "Pintle: puts, 1,000 clients": "put, 1,000 clients",
        "Pintle: the same on three members": "three members: put, 1,000 clients",
        "Pintle: sending a snapshot": "a snapshot of 1 GiB is sent",
    },
    "Cost: lower is better": {
        "Rudder: memory, 100 simulated nodes": "peak memory of the control plane",
        "Rudder: memory, one idle node": "one node without pods: memory",
        "Rudder: CPU for a pod": "CPU for each pod",
        "Pintle: memory, a million keys": "memory after the load",
        "Pintle: latency of one client's put": "put, 1 client: p50",
        "Pintle: disk writes for values of 1 MB": "bytes written to disk for each byte",
    },
}


def ratio_cell(name: str) -> str:
    """The ratio as the page writes it, which is in bold if the peer is better."""
    # The table of all features has other columns.
    text = PAGE.read_text(encoding="utf-8").partition("\n## Pintle\n")[2]
    rows = [[cell.strip() for cell in line.split("|")] for line in text.splitlines()]
    cells = [row[5] for row in rows if len(row) > 5 and name in row[1:3]]
    if len(cells) != 1:
        sys.exit(f"{PAGE} has {len(cells)} rows named {name!r}, and the chart needs one")
    return cells[0]


# With a fixed salt and no date, the same figures give the same file.
pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "chart"})
figure, charts = pyplot.subplots(len(PANELS), figsize=(8, 6), layout="constrained")
for chart, (title, names) in zip(charts, PANELS.items(), strict=True):
    cells = [ratio_cell(name) for name in names.values()]
    ratios = [cell.strip("*") for cell in cells]
    colors = ["tab:orange" if cell.startswith("**") else "tab:blue" for cell in cells]
    bars = chart.barh(list(names), [float(ratio) for ratio in ratios], color=colors)
    chart.bar_label(bars, ratios, padding=4, bbox={"color": "white", "pad": 0})
    chart.axvline(1, color="black", linestyle="--", linewidth=1)
    chart.invert_yaxis()
    chart.margins(x=0.1)
    chart.set_title(title, loc="left")
    chart.spines[["top", "right"]].set_visible(False)
charts[-1].set_xlabel("ratio to the peer, which is the dashed line")
figure.savefig(PAGE.with_suffix(".svg"), metadata={"Date": None})

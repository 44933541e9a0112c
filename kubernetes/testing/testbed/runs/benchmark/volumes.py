"""The backups of volumes beside restic, and a sized volume beside a directory."""

import re

from pieces import long_run, own, programs, run
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual

STEPS = {
    "first backup": "a volume's first backup",
    "one file changed": "a volume's backup after one file has changed",
    "restore": "a volume's restore",
}


def backups() -> None:
    mib = usual(50)
    files = usual(5000)
    for scale in SCALES:
        output = run(own("bench-restic"), "--directory=.", "--seed", seed(), "--mib", mib * scale, "--files", files * scale)
        volumes = {f"{mib * scale} MiB": f"{mib} MiB in large files", f"{files * scale} files": f"{files:,} small files"}
        for volume, size in volumes.items():
            for step, feature in STEPS.items():
                (figures,) = re.findall(rf"^{volume}, {step} (.*)", output, re.MULTILINE)
                _, our_cpu, our_mib, _, peers_cpu, peers_mib = map(float, figures.split()[:6])
                Metric(feature, "a node's worker", "CPU, s", size, LINEAR, "restic").report_both(scale, our_cpu, peers_cpu)
                if step == "first backup":
                    memory = Metric(feature, "a node's worker", "peak memory, MiB", size, LINEAR, "restic")
                    memory.report_both(scale, our_mib, peers_mib)


def pgbench() -> None:
    output = long_run("replicated-volumes", programs(), "pgbench")
    for clients in SCALES:
        ((directory, disk),) = re.findall(rf"^{clients} clients: directory (\d+), disk (\d+)", output, re.MULTILINE)
        metric = Metric("a transaction on the class `disk`", "pgbench", "time for each, µs", "1 client", LEVEL, "a directory")
        metric.report_both(clients, 1e6 / int(disk), 1e6 / int(directory))

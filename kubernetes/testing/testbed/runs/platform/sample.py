"""Prints what Rudder uses on this host, as one line of JSON every 30 seconds."""
import collections
import contextlib
import json
import os
import time
from pathlib import Path

MIB = 2**20
DIRECTORIES = {
    "store": "/var/lib/rudder/store",
    "backups": "/var/lib/rudder/backups",
    "rest of the data directory": "/var/lib/rudder",
    "pod logs": "/var/log/pods",
}
# The claims' data is the pods' own, and Prometheus keeps adding to it.
NOT_IN_THE_REST = {"store", "backups", "volumes"}


def disk_use(directory: str) -> float:
    blocks = 0
    for parent, directories, files in os.walk(directory):
        if parent == "/var/lib/rudder":
            directories[:] = set(directories) - NOT_IN_THE_REST
        for name in files:
            with contextlib.suppress(FileNotFoundError):
                blocks += os.lstat(os.path.join(parent, name)).st_blocks
    return blocks * 512 / MIB


def descriptors(process: Path) -> int:
    """The store's tables are left out, because their number rises and falls with its size."""
    count = 0
    for descriptor in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            count += descriptor.readlink().suffix != ".sst"
    return count


def sample() -> dict[str, float]:
    values: dict[str, float] = collections.defaultdict(float, time=time.time())
    for process in Path("/proc").glob("[0-9]*"):
        # The process may have ended, and a zombie has no memory.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, KeyError):
            status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
            name = status["Name"].strip()
            if name.startswith("rudder"):
                memory = "memory of DNS and Ingress, MiB" if name in ("rudder-dns", "rudder-ingress") else "memory, MiB"
                values[memory] += int(status["RssAnon"].split()[0]) / 1024
                values["threads"] += int(status["Threads"])
                values["descriptors"] += descriptors(process)
    values["cgroups"] = sum(1 for _ in os.walk("/sys/fs/cgroup/memory"))
    values["mounts"] = len(Path("/proc/mounts").read_text().splitlines())
    values["pod directories"] = len(os.listdir("/var/lib/kubelet/pods"))
    values["container snapshots"] = len(os.listdir("/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots"))
    return values | {f"{name}, MiB": disk_use(path) for name, path in DIRECTORIES.items()}


while True:
    print(json.dumps(sample()), flush=True)
    time.sleep(30)

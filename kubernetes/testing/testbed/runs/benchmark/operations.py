"""What an administrator does now and then: joins, keys, images, certificates, and the commands for volumes."""

import io
import json
import os
import random
import subprocess
import sys
import tarfile
from functools import partial
from hashlib import sha256
from pathlib import Path

import host
import pieces
from commands import rudder
from host import CONTAINERD, SERVERS, kubectl
from meter import Meter, command, until
from samples import LEVEL, LINEAR, SCALES, Metric, seed, usual

CPU = "CPU of it and the server, ms"
WORK = Path("/var/lib/benchmark")


def joins() -> None:
    count = usual(1000)
    for scale in SCALES:
        output = pieces.run(pieces.HERE / "joins", count * scale)
        for role in "worker", "server":
            metric = Metric(f"`join` of a {role}", "`rudder`", "time until it is ready, s", f"{count:,} ConfigMaps of 1 KiB", LEVEL)
            metric.report(scale, pieces.json_line(output, role)["seconds"])


def start() -> None:
    # Without it, volumes have no backups.
    os.environ["SERVER_FLAG"] = "--backup-dir=/var/lib/backups"
    host.start("rudder", "operations.measure")


def measure() -> None:
    WORK.mkdir()
    os.chdir(WORK)
    with start_authority() as authority:
        try:
            for scale in SCALES:
                operations = Operations(scale)
                operations.certificates()
                operations.images()
                operations.volumes()
                operations.keys()
        finally:
            authority.terminate()


def start_authority() -> subprocess.Popen[bytes]:
    """An ACME server that accepts every challenge, so that the names need no DNS."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "acme.key", "-out", "acme.crt"]
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    command("openssl", "req", "-x509", "-subj", "/CN=acme", *key, *extensions)
    settings = {"listenAddress": "127.0.0.1:14000", "certificate": "acme.crt", "privateKey": "acme.key"}
    Path("acme.json").write_text(json.dumps({"pebble": settings}))
    keys = ["--from-literal=acme-email=a@example.com", "--from-literal=acme-directory=https://127.0.0.1:14000/dir"]
    kubectl("-n", "kube-system", "create", "configmap", "rudder-ingress", *keys, "--from-file=acme-ca=acme.crt")
    behaviour = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_VA_ALWAYS_VALID": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    return subprocess.Popen(["pebble", "-config", "acme.json"], env=os.environ | behaviour, stdout=sys.stderr)


def create(items: list[object]) -> None:
    kubectl("create", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))


def item(version: str, kind: str, name: str, **fields: object) -> object:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def archive(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


class Operations:
    def __init__(self, scale: int) -> None:
        self.scale = scale
        self.random = random.Random(f"{seed()}-{scale}")
        self.meter = Meter(host.servers, counts_commands=True)
        self.meter.measure_rest(2)

    def added(self, count: int) -> range:
        """The numbers of the objects that this size has beyond the usual one."""
        return range(count if self.scale > 1 else 0, count * self.scale)

    def time(self, name: str, size: str, growth: int, *arguments: str) -> None:
        milliseconds = self.meter.total_ms(partial(rudder, *name.split(), *arguments))
        Metric(f"`{name}`", "`rudder`", CPU, size, growth).report(self.scale, milliseconds)

    def certificates(self) -> None:
        sites = usual(4)
        added = self.added(sites)
        backend = {"service": {"name": "absent", "port": {"number": 80}}}
        http = {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}

        def ingress(number: int) -> object:
            rule = {"host": f"site-{number}.example.com", "http": http}
            return item("networking.k8s.io/v1", "Ingress", f"site-{number}", spec={"rules": [rule]})

        def are_issued() -> bool:
            issued = ["--selector=rudder.io/acme", "--field-selector=type=kubernetes.io/tls"]
            return kubectl("-n", "kube-system", "get", "secrets", *issued, "-o", "name").count("\n") == added.stop

        def obtain() -> None:
            create([ingress(number) for number in added])
            until("the certificates are issued", are_issued, 1)

        servers = Meter(host.servers)
        servers.measure_rest(2)
        metric = Metric("a new site with its certificate", "ACME", "server CPU, ms", f"{sites} sites", LEVEL)
        metric.report(self.scale, servers.total_ms(obtain) / len(added))

    def images(self) -> None:
        mib = usual(10)
        metric = Metric("`image import`", "`rudder`", "CPU of it and containerd, ms", f"{mib} MiB", LINEAR, "ctr")
        meter = Meter(partial(host.processes, SERVERS, CONTAINERD), counts_commands=True)
        meter.measure_rest(1)
        for is_peer, program in (False, partial(rudder, "image")), (True, partial(command, "ctr", "-n", "k8s.io", "images")):
            layer = archive({f"file-{number}": self.random.randbytes(1 << 20) for number in range(mib * self.scale)})
            rootfs = {"type": "layers", "diff_ids": [f"sha256:{sha256(layer).hexdigest()}"]}
            config = {"architecture": command("dpkg", "--print-architecture").strip(), "os": "linux", "rootfs": rootfs}
            manifest = [{"Config": "config.json", "RepoTags": [f"example.test/image:{self.scale}-{is_peer}"], "Layers": ["layer.tar"]}]
            files = {"layer.tar": layer, "config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
            Path("image.tar").write_bytes(archive(files))
            metric.report(self.scale, meter.total_ms(partial(program, "import", "image.tar")), is_peer)

    def volumes(self) -> None:
        files = usual(1000)
        name = f"files-{self.scale}"
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        mounts = [{"name": "data", "mountPath": "/data"}]
        container = {"name": "app", "image": "busybox", "imagePullPolicy": "Never", "command": ["sleep", "9999"], "volumeMounts": mounts}
        pod = {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}
        create([item("v1", "PersistentVolumeClaim", name, spec=claim), item("v1", "Pod", name, spec=pod)])
        kubectl("wait", "--for=condition=Ready", "--timeout=5m", f"pod/{name}")
        # A claim's first backup also creates its repository, and the scheduled one may be under way.
        rudder("volume", "backup", name)
        content = {f"{number % 50}/{number}": self.random.randbytes(self.random.randrange(8192)) for number in range(files * self.scale)}
        subprocess.run(["kubectl", "exec", "-i", name, "--", "tar", "-xC", "/data"], input=archive(content), check=True)
        size = f"{files:,} small files"
        self.time("volume backup", size, LINEAR, name)
        self.time("volume backups", size, LEVEL, name)
        self.time("volume restore", size, LINEAR, name, f"--into={name}-restored", "--yes")

    def keys(self) -> None:
        secrets = usual(100)
        create([item("v1", "Secret", f"secret-{number}", stringData={"key": self.random.randbytes(512).hex()}) for number in self.added(secrets)])
        self.meter.settle()
        size = f"{secrets} Secrets"
        self.time("kubeconfig", size, LEVEL, "--user=someone")
        self.time("rotate encryption-key", size, LINEAR)
        self.time("rotate service-account-key", size, LEVEL, "--grace=0s")
        self.time("rotate authority", size, LEVEL)

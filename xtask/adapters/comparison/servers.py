"""kube-apiserver on etcd and Rudder's API server on Pintle, configured alike and without controllers.

Nothing stops them: they end with the test's namespace of processes.
"""
import http.client
import json
import os
import secrets
import ssl
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Object = dict[str, Any]

PATIENCE_SECONDS = 300
DRY_RUN = "?dryRun=All"


@dataclass
class Answer:
    code: int  # 0 if the server did not answer
    body: Object
    warnings: list[str]

    @property
    def is_success(self) -> bool:
        return 200 <= self.code < 300


class Server:
    def __init__(self, name: str, store: str, apiserver: list[str], port: int) -> None:
        self.name = name
        self.token = secrets.token_hex()
        self.directory = Path(os.environ["TMPDIR"], name)
        self.directory.mkdir()
        (self.directory / "tokens").write_text(f"{self.token},tester,tester,system:masters\n")
        key = subprocess.check_output(["openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout"])
        (self.directory / "key").write_bytes(key)
        store_url = f"http://127.0.0.1:{port + 1}"
        store_flags = [
            "--data-dir=store",
            "--unsafe-no-fsync",
            "--heartbeat-interval=1000",
            "--election-timeout=5000",
            "--backend-batch-interval=10s",
            f"--listen-client-urls={store_url}",
            f"--advertise-client-urls={store_url}",
            f"--listen-peer-urls=http://127.0.0.1:{port + 2}",
        ]
        flags = [
            f"--etcd-servers={store_url}",
            f"--secure-port={port}",
            "--bind-address=127.0.0.1",
            # Without it, kube-apiserver looks for a default route.
            "--advertise-address=192.0.2.1",
            "--cert-dir=certificates",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://issuer.invalid",
            "--service-account-key-file=key",
            "--service-account-signing-key-file=key",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--allow-privileged",
            # It needs a controller, and gives random names to volumes.
            "--disable-admission-plugins=ServiceAccount",
        ]
        with (self.directory / "log").open("w") as log:
            commands = [[store, *store_flags], [*apiserver, *flags]]
            self.processes = [subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log) for command in commands]
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=tls, timeout=PATIENCE_SECONDS)

    def send(self, method: str, path: str, body: object = None) -> Answer:
        content_type = "application/json-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type, "User-Agent": "comparison"}
        try:
            self.connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
            response = self.connection.getresponse()
            text = response.read().decode(errors="replace")
        except ConnectionError as error:
            self.connection.close()
            if any(process.poll() is not None for process in self.processes):
                log = (self.directory / "log").read_text(errors="replace")
                raise RuntimeError(f"{self.name} or its store has ended:\n{log[-4000:]}") from error
            return Answer(0, {"message": str(error)}, [])
        parsed = json.loads(text) if text.startswith("{") else {"message": text}
        return Answer(response.status, parsed, response.headers.get_all("Warning", []))


class Servers:
    def __init__(self) -> None:
        folder = os.environ["PROGRAMS"]
        # These flags only save work.
        upstream = [f"{folder}/kube-apiserver", "--watch-cache=false", "--enable-priority-and-fairness=false"]
        self.judge = Server("kube-apiserver", f"{folder}/etcd", upstream, 6440)
        self.rudder = Server("rudder", os.environ["PINTLE"], [os.environ["RUDDER"], "apiserver"], 6450)
        self.resources: dict[tuple[str, str], Object] = {}
        self.namespaces = {"default", "kube-system", "kube-public", "kube-node-lease"}
        for path in ["/readyz", *(f"/api/v1/namespaces/{name}" for name in self.namespaces)]:
            self.wait("GET", path)

    def send(self, method: str, path: str, body: object = None) -> tuple[Answer, Answer]:
        return self.judge.send(method, path, body), self.rudder.send(method, path, body)

    def require(self, method: str, path: str, body: object = None) -> None:
        """For a request that prepares cases or cleans up."""
        for server in (self.judge, self.rudder):
            if not (answer := server.send(method, path, body)).is_success:
                raise RuntimeError(f"{server.name} refuses {method} {path}: {answer}")

    def wait(self, method: str, path: str, body: object = None, until: Callable[[Answer], bool] = lambda answer: answer.is_success) -> None:
        for server in (self.judge, self.rudder):
            deadline = time.monotonic() + PATIENCE_SECONDS
            while not until(answer := server.send(method, path, body)):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"{server.name} still answers {method} {path} with {answer}")
                time.sleep(0.2)

    def resource(self, manifest: Object) -> Object | None:
        """The entry of the manifest's kind in the judge's discovery, or None if the kind is not served."""
        version = manifest["apiVersion"]
        if (version, manifest["kind"]) not in self.resources:
            found = self.judge.send("GET", version_path(version)).body.get("resources", [])
            self.resources |= {(version, entry["kind"]): entry for entry in found if "/" not in entry["name"]}
        return self.resources.get((version, manifest["kind"]))

    def collection(self, manifest: Object) -> str:
        """The path to which the manifest is posted. Its namespace is created if it is missing."""
        if (resource := self.resource(manifest)) is None:
            raise LookupError(f"{manifest['kind']} of {manifest['apiVersion']} is not served")
        if not resource["namespaced"]:
            return f"{version_path(manifest['apiVersion'])}/{resource['name']}"
        namespace = manifest["metadata"].get("namespace") or "default"
        if namespace not in self.namespaces:
            self.namespaces.add(namespace)
            self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})
        return f"{version_path(manifest['apiVersion'])}/namespaces/{namespace}/{resource['name']}"

    def path(self, manifest: Object) -> str:
        return f"{self.collection(manifest)}/{manifest['metadata']['name']}"

    def create(self, manifest: Object) -> None:
        self.require("POST", self.collection(manifest), manifest)
        if manifest["kind"] == "CustomResourceDefinition":
            self.wait_until_served(manifest["spec"])

    def delete(self, manifest: Object) -> None:
        self.require("DELETE", self.path(manifest))

    def wait_until_served(self, definition: Object) -> None:
        plural = definition["names"]["plural"]
        for version in definition["versions"]:
            if version["served"]:
                path = version_path(f"{definition['group']}/{version['name']}")
                self.wait("GET", path, until=lambda answer: any(entry["name"] == plural for entry in answer.body.get("resources", [])))
                self.wait("GET", f"{path}/{plural}")


def version_path(api_version: str) -> str:
    return f"/apis/{api_version}" if "/" in api_version else f"/api/{api_version}"

"""A stand-in for an API server, for programs that are measured or compared on objects that a script decides.

It serves lists and watches without selectors. It accepts all writes, and stores none of them.
"""
import http.server
import json
import re
import sys
import threading
import urllib.parse
from collections import defaultdict
from io import BufferedIOBase
from socket import socket
from typing import Any

Object = dict[str, Any]
DOCUMENTS: dict[str, Object] = {
    "/version": {"major": "1", "minor": "36"},
    "/apis/discovery.k8s.io/v1": {"kind": "APIResourceList", "resources": [{"name": "endpointslices", "kind": "EndpointSlice"}]},
}


def plural_of(kind: str) -> str:
    return re.sub("ys$", "ies", re.sub("ss$", "sse", kind.lower()) + "s")


class Api(http.server.ThreadingHTTPServer):
    """Objects may change only while all watches are open, because a watch does not replay history."""

    request_queue_size = 128

    def __init__(self, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        # The JSON of each object, by plural and then by namespace and name.
        self.objects: dict[str, dict[tuple[str, str], str]] = defaultdict(dict)
        self.watches: dict[str, list[BufferedIOBase]] = defaultdict(list)
        self.revision = 1
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def store(self, item: Object) -> None:
        """Adds or replaces an object, and sends it to the watches of its kind."""
        plural = plural_of(item["kind"])
        metadata = item["metadata"]
        text = json.dumps(item)
        self.objects[plural][metadata.get("namespace", ""), metadata["name"]] = text
        for watch in self.watches[plural]:
            event = f'{{"type":"MODIFIED","object":{text}}}\n'.encode()
            watch.write(b"%x\r\n%s\r\n" % (len(event), event))

    def handle_error(self, request: socket | tuple[bytes, socket], client_address: object) -> None:
        # A program that is killed resets its connections.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Api

    def reply(self, code: int, text: str) -> None:
        body = text.encode()
        self.wfile.write(b"HTTP/1.1 %d -\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s" % (code, len(body), body))

    def do_GET(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        query = urllib.parse.parse_qs(url.query)
        parent, _, last = url.path.rpartition("/")
        if url.path in DOCUMENTS:
            self.reply(200, json.dumps(DOCUMENTS[url.path]))
        elif parent == "/api/v1/nodes" and ("", last) in self.server.objects["nodes"]:
            self.reply(200, self.server.objects["nodes"]["", last])
        elif "sendInitialEvents" in query or not re.fullmatch(r"(/api|/apis/[^/]+)/v\w+(/namespaces/[^/]+)?", parent):
            self.reply(404, "{}")
        elif "watch" in query:
            self.watch(last)
        else:
            items = ",".join(self.server.objects[last].values())
            self.reply(200, f'{{"metadata":{{"resourceVersion":"{self.server.revision}"}},"items":[{items}]}}')

    def watch(self, plural: str) -> None:
        self.wfile.write(b"HTTP/1.1 200 -\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n\r\n")
        self.server.watches[plural].append(self.wfile)
        try:
            self.rfile.read()
        finally:
            self.server.watches[plural].remove(self.wfile)

    def accept_write(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        # With a newer version than its informer shows, a scheduler keeps waiting for the volumes that it has reserved.
        updated = body.replace('"resourceVersion":"1"', '"resourceVersion":"2"')
        self.reply(200, updated if self.command == "PUT" else "{}")

    do_POST = do_PUT = do_PATCH = do_DELETE = accept_write

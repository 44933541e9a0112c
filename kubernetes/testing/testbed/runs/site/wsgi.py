"""Answers an upload with its cksum. Like any plain WSGI application, it reads only as much as CONTENT_LENGTH says."""

import subprocess
from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIEnvironment


def application(environment: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    left = int(environment.get("CONTENT_LENGTH") or 0)
    with subprocess.Popen("cksum", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as cksum:
        assert cksum.stdin
        while data := environment["wsgi.input"].read(min(left, 1 << 20)):
            left -= cksum.stdin.write(data)
        start_response("201 Created", [])
        return [cksum.communicate()[0].strip()]


make_server("10.88.0.2", 8080, application).serve_forever()

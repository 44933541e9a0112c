"""Visits the site until SIGTERM, and repeats no request: visit.py AUTHORITY VIRTUAL_IP NODE_IP…

The virtual IP gets a new connection for each request. Those to the nodes are kept, as a load balancer keeps them.
"""
import http.client
import itertools
import select
import signal
import socket
import ssl
import sys
import time

HOST = "shop.example.com"
context = ssl.create_default_context(cafile=sys.argv[1])
virtual_ip, nodes = sys.argv[2], sys.argv[3:]
connections = {address: http.client.HTTPConnection(HOST) for address in sys.argv[2:]}
certificates: set[bytes | None] = set()


def visit(address: str) -> None:
    connection = connections[address]
    # An idle connection is readable when the server has closed it.
    if connection.sock and (address == virtual_ip or select.select([connection.sock], [], [], 0)[0]):
        connection.close()
    if not connection.sock:
        connection.sock = context.wrap_socket(socket.create_connection((address, 443), 10), server_hostname=HOST)
        certificates.add(connection.sock.getpeercert(binary_form=True))
    connection.request("GET", "/")
    response = connection.getresponse()
    body = response.read()
    if response.status != 200 or not body.startswith(b"edition "):
        raise http.client.HTTPException(f"{response.status} {body[:100]!r}")


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
requests, failures, slowest = 0, 0, 0.0
for address in itertools.cycle([virtual_ip, *nodes]):
    began = time.monotonic()
    try:
        visit(address)
    except (OSError, http.client.HTTPException) as error:
        print(time.strftime("%T"), address, repr(error), flush=True)
        connections[address].close()
        failures += 1
    requests += 1
    slowest = max(slowest, time.monotonic() - began)
    if signal.sigtimedwait([signal.SIGTERM], 0.2):
        break
print(f"{requests} requests, {failures} failed, the slowest took {slowest:.1f} s, {len(certificates)} certificates")

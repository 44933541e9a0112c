"""Runs a command, and meanwhile visits the site at each address: visit.py ADDRESS… -- COMMAND…"""

import http.client
import subprocess
import sys
import threading
import time

ended = threading.Event()
outcomes: list[str] = []


def visit(address: str) -> None:
    while not ended.wait(0.05):
        connection = http.client.HTTPConnection(address, timeout=10)
        try:
            connection.request("GET", "/", headers={"Host": "site.test"})
            response = connection.getresponse()
            outcome = "" if response.read() == b"site\n" else f"status {response.status}"
        except (OSError, http.client.HTTPException) as error:
            outcome = repr(error)
        connection.close()
        outcomes.append(outcome and f"{time.strftime('%T')} {address}: {outcome}")


def main() -> None:
    separator = sys.argv.index("--")
    visitors = [threading.Thread(target=visit, args=[address], daemon=True) for address in sys.argv[1:separator]]
    for visitor in visitors:
        visitor.start()
    status = subprocess.run(sys.argv[separator + 1 :], check=False, timeout=3600).returncode
    ended.set()
    for visitor in visitors:
        visitor.join()
    failures = [outcome for outcome in outcomes if outcome]
    print(f"The site got {len(outcomes)} requests, and {len(failures)} have failed", *failures[:20], sep="\n")
    sys.exit(status or bool(failures))


main()

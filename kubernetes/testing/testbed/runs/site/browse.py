"""Signs in, and works in JupyterLab until its certificate has been renewed. The argument is the run's directory."""

import os
import shutil
import socket
import ssl
import sys
import time
from pathlib import Path

from playwright.sync_api import Page, sync_playwright

OUT = Path(sys.argv[1])


def certificate() -> bytes | None:
    """Returns the origin's certificate, which must be a valid one of pebble."""
    context = ssl.create_default_context(cafile=OUT / "root.pem")
    with context.wrap_socket(socket.create_connection(("10.88.0.1", 443)), server_hostname="lab.example.com") as tls:
        return tls.getpeercert(binary_form=True)


def run_cell(page: Page, code: str, output: str) -> None:
    page.locator(".jp-Cell .cm-content").last.fill(code)
    page.keyboard.press("Shift+Enter")
    page.locator(".jp-OutputArea-output", has_text=output).wait_for()
    print(f"{code} gave {output}", flush=True)


def work(page: Page) -> None:
    websockets = []
    page.on("websocket", lambda websocket: websockets.append(websocket))
    page.goto("http://lab.example.com/lab", wait_until="domcontentloaded")
    assert page.url.startswith("https://login.example.com/"), page.url
    page.fill("[name=username]", "ada")
    page.fill("[name=password]", "secret")
    with page.expect_response("https://lab.example.com/lab") as response:
        page.keyboard.press("Enter")
    assert response.value.headers["content-encoding"] == "gzip"
    print("signed in", flush=True)

    page.locator(".jp-LauncherCard[data-category=Notebook]").first.click()
    page.get_by_text("| Idle").wait_for()
    first = certificate()
    run_cell(page, "answer = 6 * 7; answer", "42")
    kernels = [it for it in websockets if "/channels" in it.url and not it.is_closed()]

    (OUT / "upload.bin").write_bytes(os.urandom(3 << 20))
    with page.expect_file_chooser() as chooser:
        page.get_by_title("Upload Files").first.click()
    chooser.value.set_files(OUT / "upload.bin")
    page.locator(".jp-DirListing-item", has_text="upload.bin").wait_for()

    end = time.monotonic() + 120
    while certificate() == first:
        assert time.monotonic() < end, "the certificate is not renewed"
        # A renewal has no event for a client.
        page.wait_for_timeout(1000)
    run_cell(page, "answer * 100", "4200")
    assert kernels and not kernels[0].is_closed(), "the kernel's WebSocket has not outlasted the renewal"


with sync_playwright() as playwright:
    names = "--host-resolver-rules=MAP *.example.com 10.88.0.2, MAP * ~NOTFOUND"
    # The CDN's own certificate is self-signed.
    flags = [names, "--ignore-certificate-errors", "--disable-gpu"]
    tab = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags).new_page()
    tab.set_default_timeout(120_000)
    try:
        work(tab)
    finally:
        tab.screenshot(path=OUT / "lab.png")

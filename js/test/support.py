"""What the tests in Chromium share: a site with the package, a demo cluster, and screenshots."""

import base64
import contextlib
import functools
import http.server
import itertools
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time

from playwright.sync_api import expect

TIMEOUT_MS = 60_000
PAGE_NUMBERS = itertools.count()
# The date pins all that a test installs.
NPM_SETTINGS = {"npm_config_before": "2026-12-31", "npm_config_audit": "false", "npm_config_fund": "false", "npm_config_loglevel": "error"}

expect.set_options(timeout=TIMEOUT_MS)


class Package(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/":
            return super().do_GET()
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(b"<textarea id=one></textarea><textarea id=two></textarea>")

    def log_message(self, *_):
        pass


def serve_package():
    """Returns the address of a page that can import `/index.js`."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Package, directory="dist"))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/"


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def wait_for_port(port):
    for _ in range(TIMEOUT_MS // 100):
        with contextlib.suppress(OSError), socket.create_connection(("localhost", port)):
            return
        time.sleep(0.1)
    raise TimeoutError(f"nothing listens on port {port}")


def launch(playwright):
    return playwright.chromium.launch(executable_path=shutil.which("chromium"))


def prepare(page):
    """Gives a new page long timeouts, and actors from DOTTED_SEED. With the async API, await the result."""
    page.set_default_timeout(TIMEOUT_MS)
    seed = f"{os.environ.get('DOTTED_SEED', '0')} {next(PAGE_NUMBERS)}"
    script = pathlib.Path(__file__).with_name("seed.js").read_text()
    return page.add_init_script(f"globalThis.DOTTED_PAGE_SEED = {seed!r};\n{script}")


class Demo:
    def __init__(self, port, process=None):
        self.port = port
        self.process = process

    def redis(self, node, *words):
        command = ["redis-cli", "-p", str(self.port + node), *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    def kill(self, node):
        os.kill(int(re.search(r"process_id:(\d+)", self.redis(node, "INFO", "server")).group(1)), signal.SIGKILL)


@contextlib.contextmanager
def running(command, **options):
    process = subprocess.Popen(command, text=True, **options)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


@contextlib.contextmanager
def demo_with_site(dotted, port, script):
    """Runs the demo and a script that serves an app for it. Yields the demo, and the address of the app."""
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as data,
        running([dotted, "demo", "--port", str(port), "--data", data], stdout=subprocess.DEVNULL) as nodes,
    ):
        demo = Demo(port, nodes)
        while demo.redis(2, "DOT.LAYOUT", "SHOW").count("serving\n1024") < 3:
            assert nodes.poll() is None
            time.sleep(0.1)
        with running(["node", script, "0", str(port + 1000)], stdout=subprocess.PIPE) as site:
            yield demo, re.search(r"http://\S+/", site.stdout.readline()).group()


def side_by_side(browser, pages, path):
    size = pages[0].viewport_size
    sheet = browser.new_page(viewport={"width": len(pages) * (size["width"] + 16), "height": size["height"] + 16})
    frame = "border:1px solid #c5ccd6;border-radius:8px;margin:7px"
    shots = (base64.b64encode(page.screenshot()).decode() for page in pages)
    images = "".join(f'<img style="{frame}" src="data:image/png;base64,{shot}">' for shot in shots)
    sheet.set_content(f'<body style="margin:0;display:flex">{images}')
    sheet.screenshot(path=path)

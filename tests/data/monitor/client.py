"""Helpers for the tests of the web monitor at $MOS_DASHBOARD."""

import http.client
import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path
from urllib.parse import urlsplit

URL = os.environ["MOS_DASHBOARD"]


def get(path, url=URL):
    connection = http.client.HTTPConnection(urlsplit(url).netloc)
    connection.request("GET", path)
    response = connection.getresponse()
    assert response.status == 200, (path, response.status)
    return response.read().decode()


def api(name, url=URL):
    return json.loads(get(f"/api/{name}", url))


def metrics():
    lines = [line.rsplit(" ", 1) for line in get("/metrics").splitlines() if line[0] != "#"]
    return {series: float(value) for series, value in lines}


def until(what, condition):
    deadline = time.monotonic() + 120
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited for: {what}"
        time.sleep(0.2)
    return result


def run(*command):
    return subprocess.check_output([str(word) for word in command], text=True)


def printed_view(pid):
    """One job's part of mosmon --jobs, which shows all jobs on the machine."""
    parts = re.split(r"^(?=Job \d)", run("mosmon", "--jobs"), flags=re.MULTILINE)
    return "".join(it for it in parts if it.startswith(f"Job {pid} "))


def etc(node):
    return Path(run("mos", "at", node, "printenv", "MOSIX_ROOT").strip(), "etc/mosix")


def disable_encryption():
    for node in 1, 2, 3:
        (etc(node) / "encryption").write_text("off\n")
        run("mos", "at", node, "mossetpe")
    until("gossip", lambda: get("/api/cluster").count('"encryption":"off"') == 3)


def start_monitor(*options):
    """Returns the process and the URL of another monitor."""
    process = subprocess.Popen(["mosmon", "--web", "0", *options], stdout=subprocess.PIPE)
    return process, process.stdout.readline().decode().split()[-1]


def stop_mosd(node):
    """Stops the daemon of one node of the playground."""
    os.kill(int((etc(node) / "var/mosd.pid").read_text()), signal.SIGTERM)

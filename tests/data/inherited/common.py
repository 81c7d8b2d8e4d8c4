"""Helpers for programs that run under mosrun on node 1 of a playground."""
import os
import re
import socket
import struct
import subprocess
import time


def migrate(pids, node):
    """Migrates the processes at the same time, and returns the bytes of memory that were sent."""
    commands = [["mosmigrate", "--wait", str(pid), str(node)] for pid in pids]
    sent = 0
    for mover in [subprocess.Popen(it, stdout=subprocess.PIPE, text=True) for it in commands]:
        report = mover.communicate()[0]
        assert mover.returncode == 0, report
        sent += float(re.search(r"([\d.]+) MB", report)[1]) * 1e6
    return sent


def read(pid, name):
    try:
        with open(f"/proc/{pid}/{name}", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def processes(node):
    """The descendants of a node's mosd."""
    def descendants(pid):
        for child in read(pid, f"task/{pid}/children").split():
            yield int(child)
            yield from descendants(child)

    with socket.socket(socket.AF_UNIX) as mosd:
        mosd.connect(f"{os.path.dirname(os.environ['MOSIX_ROOT'])}/node-{node}/etc/mosix/var/mosd.sock")
        pid = struct.unpack("3i", mosd.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
    return list(descendants(pid))


def fork_servers(node):
    return [pid for pid in processes(node) if read(pid, "comm") == "mos-forkserver\n"]


def resident(node, kinds="Anon"):
    """The summed proportional set size of a node's guests, hosts and fork servers, in bytes."""
    text = "".join(read(pid, "smaps_rollup") for pid in processes(node))
    return sum(map(int, re.findall(rf"Pss_(?:{kinds}): +(\d+)", text))) * 1024


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)

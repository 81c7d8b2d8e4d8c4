"""A job for --report FILE.json, which it reads to learn what has been recorded.

One child computes on node 2 and then waits for its parent. Another sleeps on node 3 until it is lost.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time


def fork_to(node, work):
    if not (pid := os.fork()):
        os.open("/proc/self/migrate", os.O_CREAT | os.O_WRONLY, node)
        assert os.open("/proc/self/whereami", os.O_CREAT) == node
        work()
        os._exit(0)
    return pid


def compute_and_wait():
    data, end = b"x" * (30 << 20), time.process_time() + 0.4
    while time.process_time() < end:
        sum(range(10000))
    with open("result", "wb") as file:
        file.write(os.urandom(5_000_000))
    os.read(reader, 1)
    del data


def recorded(node, what):
    with contextlib.suppress(OSError, ValueError), open(sys.argv[1]) as file:
        it = json.load(file)
        assert it["state"] == "running"
        hosts = [host for host in it["hosts"] if host["node"] == node]
        return sum(sum(host[what]) for host in hosts) * it["interval_seconds"]
    return 0


reader, writer = os.pipe()
waiter, sleeper = fork_to(2, compute_and_wait), fork_to(3, lambda: time.sleep(1000))
while recorded("2", "waiting_for_home") < 2 or recorded("3", "workers") < 3:
    time.sleep(0.2)
listing = subprocess.check_output(
    ["mosnative", "mos", "at", "3", "mosps", "-A", "--json"]
)
(guest,) = [it["pid"] for it in json.loads(listing) if it["origpid"] == sleeper]
os.kill(guest, signal.SIGKILL)
os.write(writer, b"x")
assert os.waitpid(sleeper, 0)[1] != 0 and os.waitpid(waiter, 0)[1] == 0
sys.exit(3)

"""resized.py SIZE OUTCOME resizes loky's pool of two before its manager has noticed a loss on node 2.

OUTCOME is "replaced" or "broken".
"""

import os
import signal
import subprocess
import sys
import threading
import time

sys.modules["numpy"] = None  # joblib starts faster without it.
from joblib.externals import loky

SIZE, OUTCOME = int(sys.argv[1]), sys.argv[2]


def wait_until(condition):
    while not condition():
        time.sleep(0.02)


def leave_home():
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    return os.getpid()


def delay_manager(_):
    """loky cannot make its pool smaller without the manager."""
    is_delayed.set()
    wait_until(lambda: executor._max_workers == SIZE)
    if SIZE > 2:
        is_resized.wait()


def outcome():
    try:
        assert executor.submit(abs, -1).result() == 1
    except loky.BrokenProcessPool:
        return "broken"
    wait_until(lambda: len(executor._processes) == SIZE)
    return "replaced"


is_delayed, is_resized = threading.Event(), threading.Event()
executor = loky.get_reusable_executor(2, timeout=None)
guest = executor.submit(leave_home).result()
go = f"go-{os.getpid()}"
executor.submit(wait_until, lambda: os.path.exists(go)).add_done_callback(delay_manager)
os.mkdir(go)
is_delayed.wait()
listing = subprocess.check_output(["mosnative", "mos", "at", "2", "mosps"])
os.kill(int(listing.splitlines()[1].split()[0]), signal.SIGKILL)
os.waitid(os.P_PID, guest, os.WEXITED | os.WNOWAIT)
assert loky.get_reusable_executor(SIZE, timeout=None) is executor
is_resized.set()
assert outcome() == OUTCOME
print("ok")

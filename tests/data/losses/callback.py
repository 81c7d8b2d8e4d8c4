"""callback.py CASE: a Pool is terminated during a callback, which must finish and be the last.

In the case "large", the next result fills the pipe. In "lost", the worker is lost on node 2.
"""

import os
import signal
import sys
import threading
import time
from multiprocessing import get_context
from multiprocessing.pool import TERMINATE

# Longer than the hook takes to give up a thread or a message.
CALLBACK_SECONDS = 1.5
IS_LARGE = sys.argv[1] == "large"


def wait_until(condition):
    while not condition():
        time.sleep(0.02)


def outlast_sigterm():
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    signal.signal(signal.SIGTERM, lambda *_: os.mkdir("waiting"))
    os.mkdir("started")
    wait_until(lambda: False)


def callback(_):
    called.set()
    wait_until(lambda: pool._result_handler._state == TERMINATE)
    wait_until(lambda: IS_LARGE or not os.path.exists(f"/proc/{worker}"))
    time.sleep(CALLBACK_SECONDS)
    print("called", flush=True)


called = threading.Event()
with get_context("fork").Pool(1) as pool:
    worker = pool.apply(os.getpid)
    pool.apply_async(int, callback=callback)
    called.wait()
    if IS_LARGE:
        pool.apply_async(bytes, [8 << 20], callback=callback)
        wait_until(pool._outqueue._reader.poll)
    else:
        pool.apply_async(outlast_sigterm)
        wait_until(lambda: os.path.exists("started"))
print("terminated")

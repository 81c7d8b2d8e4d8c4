"""A Pool notices the loss of its only worker, on node 2, just after terminate() has begun."""

import os
import signal
import threading
import time
from multiprocessing import get_context
from multiprocessing.pool import TERMINATE, Pool


def task():
    os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
    os.mkdir("waiting")
    signal.pause()


def reap_and_wait(workers):
    has_reaped = reap(workers)
    if has_reaped:
        reaped.set()
        while pool._worker_handler._state != TERMINATE:
            time.sleep(0.02)
    return has_reaped


with get_context("fork").Pool(1) as pool:
    reap, reaped = Pool._join_exited_workers, threading.Event()
    Pool._join_exited_workers = staticmethod(reap_and_wait)
    pool.apply_async(task)
    reaped.wait()
print("terminated")

"""The process of an executor dies while a task is queued. Its worker does not ignore SIGPIPE."""

import os
import select
import signal
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context


def kill_parent(tasks):
    parent = os.getppid()
    assert select.select([tasks], [], [], 60)[0], "no other task is queued"
    os.kill(parent, signal.SIGKILL)
    while os.getppid() == parent:
        time.sleep(0.02)


signal.signal(signal.SIGPIPE, signal.SIG_DFL)
pool = ProcessPoolExecutor(1, get_context("fork"))
pool.submit(kill_parent, pool._call_queue._reader.fileno())
pool.submit(os.mkdir, "second").result()

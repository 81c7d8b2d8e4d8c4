"""The process of an executor closes its task queue, as its exit handlers can, and stays alive."""

import os
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

POLL = 7


def close_write_end():
    os.close(pool._call_queue._writer.fileno())


def waits_in_poll(pid):
    return Path(f"/proc/{pid}/syscall").read_text().startswith(f"{POLL} ")


pool = ProcessPoolExecutor(1, get_context("fork"), close_write_end)
worker = pool.submit(os.getpid).result()
pool._call_queue.close()
while not waits_in_poll(worker):
    assert not pool._broken, "the worker has taken that for a shutdown"
    time.sleep(0.02)
os._exit(0)

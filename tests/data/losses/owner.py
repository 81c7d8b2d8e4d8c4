"""owner.py METHOD: the process of an executor is lost on node 2. Its two workers are at home.

One is idle. The other's task reads the FIFO "input" through a command, and then writes "result".
"""

import multiprocessing
import os
import signal
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path


def initialize(started):
    signal.signal(signal.SIGTERM, print)
    started.wait()


def task():
    Path("result").write_bytes(subprocess.check_output(["cat", "input"]))


def own_pool():
    context = multiprocessing.get_context(sys.argv[1])
    started = context.Barrier(3)
    with ProcessPoolExecutor(2, context, initialize, [started]) as pool:
        futures = [pool.submit(task), pool.submit(int)]
        started.wait()
        futures[1].result()
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
        os.mkdir("waiting")
        signal.pause()


if __name__ == "__main__":
    owner = multiprocessing.get_context("fork").Process(target=own_pool)
    owner.start()
    owner.join()
    sys.exit(3 if owner.exitcode == -signal.SIGKILL else 1)

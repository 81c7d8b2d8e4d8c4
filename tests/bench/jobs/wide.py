"""Usage: wide.py WORKERS TASKS

Prints a line when each worker of a Pool has done that many short tasks, and ends with its input.
"""

import multiprocessing
import os
import sys
import time
from collections import Counter


def task(_):
    time.sleep(0.25)
    return os.getpid()


workers, tasks, done = int(sys.argv[1]), int(sys.argv[2]), Counter()
with multiprocessing.get_context("fork").Pool(workers) as pool:
    while len(done) < workers or min(done.values()) < tasks:
        done.update(pool.map(task, range(workers), 1))
    print(len(done), flush=True)
    sys.stdin.read()

"""Eight workers wait on node 2, each with a file of its own, until the file "lost" exists."""

import multiprocessing
import os
import signal


def task(number):
    if not os.path.exists("lost"):
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, 2)
        with open(f"part{number}", "w"):
            os.mkdir(f"waiting/{number}")
            signal.pause()
    return number


os.mkdir("waiting")
with multiprocessing.get_context("fork").Pool(8) as pool:
    print("sum", sum(pool.map(task, range(8), 1)))

"""any_cluster.py NODE prints "waiting" from a task on that node, and the sum 3 once that is repeated."""

import multiprocessing
import os
import signal
import sys
import tempfile


def task(number):
    marker = directory + "/lost"
    if number == 2 and not os.path.exists(marker):
        os.open("/proc/self/migrate", os.O_WRONLY | os.O_CREAT, int(sys.argv[1]))
        os.mkdir(marker)
        print("waiting", flush=True)
        signal.pause()
    return number


with tempfile.TemporaryDirectory() as directory:  # noqa: SIM117
    with multiprocessing.get_context("fork").Pool(1) as pool:
        print("sum", sum(pool.map(task, range(3), 1)))

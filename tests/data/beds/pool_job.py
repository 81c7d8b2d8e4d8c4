"""Usage: pool_job.py NAME

Starts a pool of the default size, and writes its workers' PIDs to NAME.pids. The tasks return when
NAME.end exists. Prints their sum, and each SIGINT and SIGUSR1 that arrives.
"""

import multiprocessing
import os
import signal
import sys
import time
from pathlib import Path


def task(number):
    while not Path(f"{sys.argv[1]}.end").exists():
        time.sleep(0.05)
    return number * number


def report(number, _):
    os.write(1, f"{signal.Signals(number).name}\n".encode())


signal.signal(signal.SIGINT, signal.SIG_IGN)
with multiprocessing.get_context("fork").Pool() as pool:
    signal.signal(signal.SIGINT, report)
    signal.signal(signal.SIGUSR1, report)
    result = pool.map_async(task, range(20))
    Path(f"{sys.argv[1]}.root").write_text(os.environ["MOSIX_ROOT"])
    Path(f"{sys.argv[1]}.up").write_text(str(os.getppid()))
    pids = [f"{it.pid}\n" for it in multiprocessing.active_children()]
    Path(f"{sys.argv[1]}.pids").write_text("".join(pids))
    while not result.ready():
        result.wait(0.05)
    print("sum", sum(result.get()))
